"""Log messages and metrics about changes of the Raft state. `recent_events` logs elections."""

from controller.quorum.explanations import advise_without_leader, explain_voters_mismatch
from controller.raft.state import Download, Follower, RaftState, SavedState
from klamm.common.clock import Clock
from klamm.common.errors import CorruptLogError, NoSpaceError
from klamm.common.ids import LOG_START, NO_NODE, OffsetAndEpoch
from klamm.storage.snapshot import CorruptSnapshotError
from klamm.telemetry import logs, metrics

_log = logs.logger("controller.quorum")


DISK_FULL_QUIET_MS = 10_000

LEADERLESS_MS = 10_000
"""How long a controller goes without a leader before logging a warning."""

LEADERLESS_LOG_INTERVAL_MS = 60_000


class StepLogger:
    """Logs what each step has changed in the Raft state."""

    def __init__(self, clock: Clock, *, has_static_voters: bool = False) -> None:
        self._has_static_voters = has_static_voters
        """Whether controller.quorum.voters is set."""
        self._clock = clock
        self._disk_full_ms = -DISK_FULL_QUIET_MS
        self._leaderless_since_ms: int | None = None
        self._next_leaderless_log_ms = clock.monotonic_ms() + LEADERLESS_MS
        self._is_new = False
        """Whether the disk was empty, which is normal at the first start of a cluster."""

    def log_start(self, state: RaftState) -> None:
        """Log the state after a restart."""
        _log.info(
            "quorum opened",
            node=state.config.me,
            role=state.role_name,
            epoch=state.epoch,
            log_end=state.log.end_offset,
            voters=", ".join(map(str, state.voters.ids)),
        )
        self._warn_of_voters_mismatch(state)
        self._is_new = state.epoch == SavedState().epoch and state.log.end_offset == LOG_START
        if state.recovering is not None and self._is_new:
            _log.info("the disk is new: not voting until the other voters have responded")
        elif state.recovering is not None:
            _log.error(
                "this voter's log may be incomplete: it will not vote until the log is complete",
                reason=state.recovering.reason,
            )
        self._set_metrics(state)

    def log_step(self, before: RaftState, after: RaftState) -> None:
        if before.refused_truncation is None and after.refused_truncation is not None:
            self._on_refused_truncation(after, after.refused_truncation)
        if after.high_watermark != before.high_watermark:
            metrics.RAFT_HIGH_WATERMARK.set(after.high_watermark)
        if after.log is not before.log:
            metrics.RAFT_LOG_END_OFFSET.set(after.log.end_offset)
        if before.recovering is not None and after.recovering is None:
            has_its_vote = (
                "and it can vote again" if after.is_voter else "but the log lists a different disk"
            )
            log, again = (_log.info, "") if self._is_new else (_log.warning, " again")
            log(
                f"this voter's log is complete{again}, {has_its_vote}",
                log_end=after.log.end_offset,
                epoch=after.epoch,
            )
            metrics.RAFT_RECOVERING.set(0)
        if before.leader == after.leader == NO_NODE:
            self._warn_leaderless(after)
        if after.voters is not before.voters:
            self._on_voters(after)
        has_other_leader = after.leader != before.leader or after.epoch != before.epoch
        if has_other_leader or type(after.role) is not type(before.role):
            self._set_metrics(after)
        if has_other_leader:
            self._on_leader(before, after)

    def _on_refused_truncation(self, after: RaftState, diverging: OffsetAndEpoch) -> None:
        _log.error(
            "ignoring a response from the leader that would truncate committed records",
            # Not `after.leader`, because this follower has just given up on that leader.
            leader=after.role.leader if isinstance(after.role, Follower) else NO_NODE,
            epoch=after.epoch,
            diverging_offset=diverging.offset,
            diverging_epoch=diverging.epoch,
            high_watermark=after.high_watermark,
        )

    def log_snapshot(self, before: RaftState, after: RaftState) -> None:
        """Log an installed snapshot, or the progress of a download."""
        if after.truncations == before.truncations:
            self._log_download(before.download, after.download)
        elif after.log.start != before.log.start:
            _log.info(
                "snapshot installed, the log continues from its end",
                snapshot=after.log.start.offset,
                snapshot_epoch=after.log.start.epoch,
                log_end_before=before.log.end_offset,
            )

    def log_damaged_download(self, snapshot_id: OffsetAndEpoch) -> None:
        _log.warning(
            "a downloaded snapshot is damaged; fetching it again",
            snapshot=snapshot_id.offset,
            snapshot_epoch=snapshot_id.epoch,
        )

    def _log_download(self, before: Download | None, after: Download | None) -> None:
        if after is None:
            if before is not None:
                _log.info("snapshot download abandoned", snapshot=before.snapshot_id.offset)
        elif before is None or before.snapshot_id != after.snapshot_id:
            _log.info(
                "snapshot download started: the leader's log starts after the end of the local log",
                snapshot=after.snapshot_id.offset,
                snapshot_epoch=after.snapshot_id.epoch,
            )
        elif after.complete and not before.complete:
            _log.info(
                "snapshot downloaded",
                snapshot=after.snapshot_id.offset,
                size_bytes=after.size_bytes,
            )

    def log_full_disk(self, error: NoSpaceError) -> None:
        """Log a full disk once per episode. An episode ends after ten seconds without a failure."""
        now_ms = self._clock.monotonic_ms()
        if now_ms >= self._disk_full_ms + DISK_FULL_QUIET_MS:
            _log.error(
                "the disk is full or too many files are open; nothing was written",
                reason=str(error),
            )
        self._disk_full_ms = now_ms

    def log_failure(self, error: BaseException) -> None:
        if isinstance(error, CorruptLogError):
            self.log_damaged_log(error)

    def log_damaged_log(self, error: CorruptLogError) -> None:
        metrics.RAFT_LOG_DAMAGE.inc()
        _log.error(
            "the metadata log is damaged; if there are other voters, the lost records will be "
            "fetched from them at the next start",
            path=error.path,
            position=error.position,
            reason=error.reason,
        )

    def log_damaged_snapshot(self, error: CorruptSnapshotError) -> None:
        """Log a damaged snapshot, which will be replaced using the intact state in memory."""
        metrics.RAFT_LOG_DAMAGE.inc()
        _log.error("a snapshot is damaged; a new one will replace it", reason=str(error))

    def _warn_leaderless(self, after: RaftState) -> None:
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._next_leaderless_log_ms:
            return
        self._next_leaderless_log_ms = now_ms + LEADERLESS_LOG_INTERVAL_MS
        _log.warning(
            f"no leader for a long time: {advise_without_leader(after)}",
            voters=", ".join(map(str, after.voters.ids)),
            epoch=after.epoch,
        )

    def _on_leader(self, before: RaftState, after: RaftState) -> None:
        metrics.RAFT_CURRENT_LEADER.set(after.leader)
        now_ms = self._clock.monotonic_ms()
        if after.leader == NO_NODE:
            if before.leader != NO_NODE:
                self._leaderless_since_ms = now_ms
                self._next_leaderless_log_ms = now_ms + LEADERLESS_MS
            return
        metrics.CONTROLLER_NEW_ACTIVE.inc()
        if self._leaderless_since_ms is not None:
            waited_ms = now_ms - self._leaderless_since_ms
            metrics.RAFT_ELECTION_LATENCY.observe(waited_ms / 1_000)
            self._leaderless_since_ms = None

    def _on_voters(self, after: RaftState) -> None:
        voters = ", ".join(map(str, after.voters.ids))
        _log.info("voters", voters=voters, offset=after.voter_history[-1][0])
        self._warn_of_voters_mismatch(after)

    def _warn_of_voters_mismatch(self, state: RaftState) -> None:
        if self._has_static_voters and (difference := explain_voters_mismatch(state)):
            _log.warning(difference)

    def _set_metrics(self, state: RaftState) -> None:
        metrics.set_raft_state(state.role_name)
        metrics.RAFT_RECOVERING.set(0 if state.recovering is None else 1)
        metrics.RAFT_CURRENT_EPOCH.set(state.epoch)
        voted = NO_NODE if state.voted_for is None else state.voted_for.node_id
        metrics.RAFT_CURRENT_VOTE.set(voted)
        metrics.RAFT_LOG_END_EPOCH.set(state.log.last_epoch)
