"""Checks a voter's disk after a restart, and decides how much of it is valid.

    quorum-bounds ─▶ log, snapshots ─▶ vote ─▶ write again what is valid ─▶ RecoveredDisk

A torn write at the end of the log is truncated and reported, and the voter keeps its vote. The
operating system writes pages in any order, so a power failure can leave intact batches after
missing ones. Zeroed sectors beyond the end offset in quorum-bounds therefore also count as a torn
write. Otherwise, a cluster-wide power failure could leave no voter able to vote.

Any other damage, or a log that ends before the offset in quorum-bounds, means that acknowledged
records were lost. The voter first records that fact in quorum-bounds and then truncates the log. It
does not vote until it has refetched the records (see `controller/raft/log_recovery.py`).

If the quorum-state file is missing, damaged or stale, the voter skips ahead to an epoch in which it
cannot have voted. The node refuses to start if it cannot determine such an epoch, if no other voter
could supply its lost records, or if it lost quorum-state and is not a voter.

After a failed fsync, data can remain in the page cache only, and the next fsync can succeed without
writing it ("fsyncgate"). Recovery therefore rewrites the tail of the log, quorum-state and
quorum-bounds before relying on them.
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from controller.quorum.disk.bounds import QUORUM_BOUNDS, Bounds, BoundsFile, read_bounds
from controller.quorum.disk.installs import ReconciledLog, reconcile
from controller.quorum.disk.known_voters import HasPeers, IsVoter, always_voter, latest_voters
from controller.quorum.disk.quorum_state import QUORUM_STATE, format_state, parse_state
from controller.raft.state import SavedState
from klamm.common.errors import CorruptLogError, StartError, StorageError
from klamm.common.ids import EPOCH_MAX, LOG_START, Epoch, Offset
from klamm.directory import check_format
from klamm.metadata.snapshot_batches import check_file_format
from klamm.storage.checkpoint import CorruptCheckpointError, read_whole, write_atomically
from klamm.storage.checksummed_text import LaterVersionError
from klamm.storage.epochs import EpochChain
from klamm.storage.files import Files
from klamm.storage.log import Log, LogConfig
from klamm.storage.log_config import OnCorruption
from klamm.storage.snapshot import VERIFY_BYTES, SnapshotFiles, format_name

RESTORING = "restoring"
"""The name of a file that marks a restore in progress. While it exists, the node does not start."""

NEW_DISK = (
    "the disk is new and may have replaced a wiped one: this node will not vote until it has "
    "copied the leader's log, or all other voters have reported that their logs are empty too"
)
NO_VOTE_YET = Epoch(0)

METADATA_LOG = "__cluster_metadata-0"


@dataclass(frozen=True, slots=True, kw_only=True)
class RecoveredDisk:
    """What startup recovery found to be valid on a disk. All of it is durable."""

    log: Log
    saved: SavedState
    bounds: BoundsFile
    snapshots: SnapshotFiles
    reconciled: ReconciledLog
    """The log and snapshots that remain after `reconcile`."""
    notices: tuple[str, ...]
    """Messages about what was lost, truncated or replaced."""

    damaged: bool
    """Whether the log was damaged, or had lost records."""

    @property
    def recovery_reason(self) -> str | None:
        """Why this voter must recover its log before voting, or None if the log is complete."""
        return self.bounds.bounds.recovery_reason or None


def refuse_incomplete_restore(files: Files, metadata_log_dir: Path) -> None:
    """Raise StartError if a restore into this directory was interrupted."""
    if files.exists(metadata_log_dir / RESTORING):
        raise StartError(
            f"{metadata_log_dir / RESTORING} exists: a restore into this directory did not "
            "finish. Run it again."
        )


def check_data_format(files: Files, metadata_log_dir: Path) -> None:
    """Check that the directory uses a supported data format, without writing anything.

    Snapshots are checked individually, since one may have been copied in from elsewhere. Damaged
    files are left for `open_disk` to handle.

    Raises:
        StartError: See `check_format`.
    """
    check_format(files, metadata_log_dir)
    directory = metadata_log_dir / METADATA_LOG
    snapshots = SnapshotFiles(files, directory)
    with suppress(OSError):
        for snapshot_id in snapshots.list():
            start = snapshots.read(snapshot_id, 0, VERIFY_BYTES)
            check_file_format(directory / format_name(snapshot_id), start)


def mark_new_disk(files: Files, metadata_log_dir: Path) -> None:
    """Record that this disk is new, and so may have replaced a wiped one.

    Call this before writing anything else, so that a crash cannot leave the disk looking
    trustworthy.

    Raises:
        OSError: The disk failed.
    """
    files.make_directory(metadata_log_dir)
    write_atomically(
        files, metadata_log_dir / QUORUM_BOUNDS, Bounds(recovery_reason=NEW_DISK).encode()
    )


def open_disk(
    files: Files,
    metadata_log_dir: Path,
    config: LogConfig,
    *,
    has_peers: HasPeers,
    is_voter: IsVoter = always_voter,
) -> RecoveredDisk:
    """Open a voter's log, snapshots and vote, and recover from any damage.

    Args:
        files: The disk.
        metadata_log_dir: Contains quorum-bounds, and the log's own directory.
        config: The log's settings. Corruption handling and epoch checksums are overridden.
        has_peers: Whether other voters could supply lost records. Called only after damage.
        is_voter: Whether this disk belongs to a voter. Called only if its vote is lost.

    Raises:
        StartError: Data was lost that no other voter can supply, or the disk failed.
    """
    recovery = _StartupRecovery(
        files, metadata_log_dir, config, has_peers=has_peers, is_voter=is_voter
    )
    return recovery.run()


class _StartupRecovery:
    def __init__(
        self,
        files: Files,
        metadata_log_dir: Path,
        config: LogConfig,
        *,
        has_peers: HasPeers,
        is_voter: IsVoter,
    ) -> None:
        self._files = files
        self._root = metadata_log_dir
        self._directory = metadata_log_dir / METADATA_LOG
        self._config = replace(
            config, on_corruption=OnCorruption.REFUSE, epochs_checksummed=True, stays_loaded=True
        )
        self._has_peers_in = has_peers
        self._is_voter = is_voter
        self._notices: list[str] = []
        self._damaged = False
        self._stored_bounds: Bounds | None = None
        self._file: BoundsFile
        self._snapshots = SnapshotFiles(files, self._directory)
        self._reconciled: ReconciledLog

    def run(self) -> RecoveredDisk:
        try:
            self._files.make_directory(self._directory)
            self._file = BoundsFile(self._files, self._root, self._read_bounds())
            log = self._open_log()
            saved = self._read_vote(self._reconciled.log)
            self._make_durable(log, saved)
        except (OSError, StorageError) as error:
            raise StartError(
                f"the metadata log in {self._directory} cannot be opened: {error}."
            ) from error
        return RecoveredDisk(
            log=log,
            saved=saved,
            bounds=self._file,
            snapshots=self._snapshots,
            reconciled=self._reconciled,
            notices=tuple(self._notices),
            damaged=self._damaged,
        )

    def _read_bounds(self) -> Bounds:
        try:
            self._stored_bounds = read_bounds(self._files, self._root)
        except LaterVersionError as error:
            raise _later_version_error(self._root / QUORUM_BOUNDS, error) from error
        except (CorruptCheckpointError, ValueError) as error:
            damage = f"{self._root / QUORUM_BOUNDS} is damaged: {error}"
            self._notices.append(damage)
            # Assume the worst: the damaged file may have said that the log is incomplete.
            return Bounds(recovery_reason=damage if self._has_peers else "")
        return self._stored_bounds or Bounds()

    @cached_property
    def _has_peers(self) -> bool:
        """Whether other voters may have the records that this disk has lost."""
        return self._has_peers_in(latest_voters(self._files, self._directory))

    def _open_log(self) -> Log:
        durable_end = None if self._stored_bounds is None else self._stored_bounds.end_offset
        try:
            log = Log.open(self._files, self._directory, self._config, known_durable=durable_end)
        except CorruptLogError as error:
            log = self._open_damaged(error)
            self._reconciled = reconcile(self._snapshots, log, self._mark_damaged)
            self._notices += self._reconciled.notices
            return log
        self._notices += (
            f"truncated a torn write at the end of the metadata log: {cut}" for cut in _cuts(log)
        )
        # Reconcile first, because records that a snapshot covers are not lost even if the log lacks
        # them.
        self._reconciled = reconcile(self._snapshots, log, self._mark_damaged)
        self._notices += self._reconciled.notices
        if durable_end is not None and log.end_offset < durable_end:
            self._mark_damaged(
                f"the metadata log ends at offset {log.end_offset}, but was durable up to "
                f"{durable_end}"
            )
        return log

    def _open_damaged(self, error: CorruptLogError) -> Log:
        """Truncate the log at the damage. The records after it are fetched again."""
        self._mark_damaged(f"the metadata log was damaged: {error}")
        lenient = replace(self._config, on_corruption=OnCorruption.TRUNCATE)
        log = Log.open(self._files, self._directory, lenient)
        self._notices += (f"truncated, will be fetched again: {cut}" for cut in _cuts(log))
        log.flush()
        log.abandon()
        return Log.open(self._files, self._directory, self._config)

    def _mark_damaged(self, what: str) -> None:
        """Durably record that the log is incomplete, or raise StartError if it cannot be refetched.

        This must happen before truncating. Otherwise, a crash could leave a shortened log that
        looks intact.
        """
        if not self._has_peers:
            raise StartError(
                f"{what}. No other voter has it: restore {self._directory} from a copy, or "
                "load the latest intact snapshot into a new directory with "
                "`klamm metadata restore`. "
                f"To continue without the lost records, remove {self._root / QUORUM_BOUNDS} and "
                "everything after the damage."
            )
        first = not self._damaged
        self._damaged = True
        self._notices.append(
            f"{what}; this voter will not vote until it has fetched the records again"
        )
        if first:
            bounds = self._file.bounds
            self._file.write_now(replace(bounds, recovery_reason=bounds.recovery_reason or what))

    def _read_vote(self, chain: EpochChain) -> SavedState:
        path = self._directory / QUORUM_STATE
        bounds = self._file.bounds
        try:
            data = read_whole(self._files, path)
            never_voted = (
                self._stored_bounds is None or self._stored_bounds.epoch_ceiling == NO_VOTE_YET
            )
            if data is None and never_voted and chain.end_offset == LOG_START:
                return SavedState()
            if data is None:
                raise ValueError("it is missing, although this directory used to have one")
            saved = parse_state(data)
            if saved.epoch < max(chain.last_epoch, bounds.epoch):
                raise ValueError(
                    f"it is a stale copy from epoch {saved.epoch}, but epoch "
                    f"{max(chain.last_epoch, bounds.epoch)} has already started"
                )
        except LaterVersionError as error:
            raise _later_version_error(path, error) from error
        except (CorruptCheckpointError, ValueError) as error:
            return self._replace_vote(f"{path} cannot be used: {error}", chain)
        return saved

    def _replace_vote(self, what: str, chain: EpochChain) -> SavedState:
        ceiling = self._file.bounds.epoch_ceiling
        if not self._is_voter(latest_voters(self._files, self._directory)):
            raise StartError(
                f"{what}. This controller is not a voter and does not need its old data: empty "
                f"{self._root}, and it will fetch everything again."
            )
        if self._stored_bounds is None or chain.last_epoch > ceiling:
            raise StartError(
                f"{what}. This voter may have forgotten a vote, and there is no "
                f"{self._root / QUORUM_BOUNDS} to show which epochs are safe. Restore the file, "
                "or empty the directory: the node will then fetch everything again, and will not "
                "vote until it is added back."
            )
        epoch = Epoch(ceiling + 1)
        if epoch > EPOCH_MAX:
            raise StartError(f"{what}, and there is no epoch left in which it has never voted.")
        self._notices.append(
            f"{what}; this voter continues in epoch {epoch}, in which it has never voted"
        )
        self._file.write_now(self._file.bounds.with_ceiling_above(epoch))
        return SavedState(epoch=epoch)

    def _make_durable(self, log: Log, saved: SavedState) -> None:
        # Earlier segments were synced before the active one began.
        log.rewrite_unflushed(max(self._file.bounds.end_offset, log.active_segment.base_offset))
        end: Offset = log.flush()
        write_atomically(self._files, self._directory / QUORUM_STATE, format_state(saved))
        bounds = replace(self._file.bounds, end_offset=end, epoch=saved.epoch)
        if saved.epoch >= bounds.epoch_ceiling:
            bounds = bounds.with_ceiling_above(saved.epoch)
        self._file.write_now(bounds)


def _later_version_error(path: Path, error: LaterVersionError) -> StartError:
    return StartError(
        f"{path} was written by a newer version: {error}. Run the version that wrote it."
    )


def _cuts(log: Log) -> tuple[str, ...]:
    return tuple(str(cut) for cut in log.recovery.truncations)
