"""Checks a voter's disk after a restart, and decides how much of it is valid.

    quorum-bounds ─▶ log, snapshots ─▶ vote ─▶ write again what is valid ─▶ RecoveredDisk

A torn tail of the log is truncated, and reported. The system writes pages in any order, so after a
power failure there may be intact batches behind missing ones. After the bound in quorum-bounds,
sectors of zeros therefore count as a torn tail as well, and the voter keeps its vote. Otherwise no
voter might have a vote after a power failure of all.

With any other damage, or if the log ends before the bound, acknowledged records are lost. This is
first written to quorum-bounds. Then the log is truncated, and the voter fetches the rest again,
without a vote until it is complete (`controller/raft/log_recovery.py`).

A vote file that is lost, damaged or an old copy is replaced by the first epoch in which this voter
has certainly not voted. The node does not start if that epoch is unknown, if nobody has the lost
records, or if it has lost its vote file and is not a voter.

If an fsync fails, the data may be in the page cache only, and the next fsync succeeds without
writing them ("fsyncgate"). So the end of the log after the bound, and the small files, are written
again before they are used.
"""

from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

from controller.quorum.disk.bounds import QUORUM_BOUNDS, Bounds, BoundsFile, read_bounds
from controller.quorum.disk.installs import Found, reconcile
from controller.quorum.disk.known_voters import HasPeers, IsVoter, always_voter, latest_voters
from controller.quorum.disk.quorum_state import QUORUM_STATE, format_state, parse_state
from controller.raft.state import SavedState
from klamm.common.directory import check_format
from klamm.common.errors import CorruptLogError, StartError, StorageError
from klamm.common.ids import EPOCH_MAX, LOG_START, Epoch, Offset
from klamm.common.log.checkpoint import CorruptCheckpointError, read_whole, write_atomically
from klamm.common.log.checksummed_text import LaterVersionError
from klamm.common.log.epochs import EpochChain
from klamm.common.log.files import Files
from klamm.common.log.log import Log, LogConfig
from klamm.common.log.log_config import OnCorruption
from klamm.common.log.snapshot import VERIFY_BYTES, SnapshotFiles, format_name
from klamm.common.metadata.snapshot_batches import check_file_format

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
    """The valid content of a disk, all of it durable."""

    log: Log
    saved: SavedState
    bounds: BoundsFile
    snapshots: SnapshotFiles
    found: Found
    """Log and snapshots after `reconcile`."""
    notices: tuple[str, ...]
    """Messages about what was lost, truncated or replaced."""

    damaged: bool
    """Whether the log was damaged, or had lost records."""

    @property
    def recovery_reason(self) -> str | None:
        """Why this voter has no vote; None if it has one."""
        return self.bounds.bounds.recovery_reason or None


def refuse_incomplete_restore(files: Files, metadata_log_dir: Path) -> None:
    """Refuse to start, with a StartError, if a restore was interrupted."""
    if files.exists(metadata_log_dir / RESTORING):
        raise StartError(
            f"{metadata_log_dir / RESTORING} exists: a restore into this directory did not "
            "finish. Run it again."
        )


def check_data_format(files: Files, metadata_log_dir: Path) -> None:
    """Refuse data of another format, without writing anything. That includes a snapshot that was
    copied into the directory. Damage is left to `open_disk`.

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
    """Mark a new disk as one that may have replaced another. Must be done first, so that after a
    crash the disk does not look like an old one.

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
    """Recover log, snapshots and vote.

    Args:
        files: The disk.
        metadata_log_dir: Contains quorum-bounds, and the log's own directory.
        config: The log's settings; those for damage and epochs are replaced.
        has_peers: Whether other voters may have lost records. Called only if some are lost.
        is_voter: Whether this disk belongs to a voter. Called only if its vote is lost.

    Raises:
        StartError: Something is lost that no other voter has, or the disk failed.
    """
    opening = _StartupRecovery(
        files, metadata_log_dir, config, has_peers=has_peers, is_voter=is_voter
    )
    return opening.run()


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
        self._ask_peers = has_peers
        self._is_voter = is_voter
        self._notices: list[str] = []
        self._damaged = False
        self._known: Bounds | None = None
        self._file: BoundsFile
        self._snapshots = SnapshotFiles(files, self._directory)
        self._found: Found

    def run(self) -> RecoveredDisk:
        try:
            self._files.make_directory(self._directory)
            self._file = BoundsFile(self._files, self._root, self._read_bounds())
            log = self._open_log()
            saved = self._read_vote(self._found.log)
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
            found=self._found,
            notices=tuple(self._notices),
            damaged=self._damaged,
        )

    def _read_bounds(self) -> Bounds:
        try:
            self._known = read_bounds(self._files, self._root)
        except LaterVersionError as error:
            raise _of_a_later_version(self._root / QUORUM_BOUNDS, error) from error
        except (CorruptCheckpointError, ValueError) as error:
            damage = f"{self._root / QUORUM_BOUNDS} is damaged: {error}"
            self._notices.append(damage)
            # The lost file may have said that the log is not complete.
            return Bounds(recovery_reason=damage if self._has_peers else "")
        return self._known or Bounds()

    @cached_property
    def _has_peers(self) -> bool:
        """Whether other voters may have the records that this disk has lost."""
        return self._ask_peers(latest_voters(self._files, self._directory))

    def _open_log(self) -> Log:
        known = None if self._known is None else self._known.end_offset
        try:
            log = Log.open(self._files, self._directory, self._config, known_durable=known)
        except CorruptLogError as error:
            log = self._open_damaged(error)
            self._found = reconcile(self._snapshots, log, self._mark_damaged)
            self._notices += self._found.notices
            return log
        self._notices += (
            f"truncated a torn write at the end of the metadata log: {cut}" for cut in _cuts(log)
        )
        # Reconcile first: what a snapshot contains is not lost, even if the log lacks it.
        self._found = reconcile(self._snapshots, log, self._mark_damaged)
        self._notices += self._found.notices
        if known is not None and log.end_offset < known:
            self._mark_damaged(
                f"the metadata log ends at offset {log.end_offset}, but was durable up to {known}"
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
        """Record durably that the log is not complete. Must be done before anything is truncated,
        since after a crash the log might look complete."""
        if not self._has_peers:
            raise StartError(
                f"{what}. No other voter has it: restore {self._directory} from a copy, "
                "or give a new directory the latest intact snapshot with `klamm metadata restore`. "
                f"To continue without the lost records, remove {self._root / QUORUM_BOUNDS} and "
                "everything after the damage."
            )
        first = not self._damaged
        self._damaged = True
        self._notices.append(
            f"{what}; this voter will not vote until it has fetched the records again"
        )
        if first:
            known = self._file.bounds
            self._file.write_now(replace(known, recovery_reason=known.recovery_reason or what))

    def _read_vote(self, chain: EpochChain) -> SavedState:
        path = self._directory / QUORUM_STATE
        bounds = self._file.bounds
        try:
            data = read_whole(self._files, path)
            never_voted = self._known is None or self._known.epoch_ceiling == NO_VOTE_YET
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
            raise _of_a_later_version(path, error) from error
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
        if self._known is None or chain.last_epoch > ceiling:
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
        log.rewrite_end(max(self._file.bounds.end_offset, log.active_segment.base_offset))
        end: Offset = log.flush()
        write_atomically(self._files, self._directory / QUORUM_STATE, format_state(saved))
        bounds = replace(self._file.bounds, end_offset=end, epoch=saved.epoch)
        if saved.epoch >= bounds.epoch_ceiling:
            bounds = bounds.with_ceiling_above(saved.epoch)
        self._file.write_now(bounds)


def _of_a_later_version(path: Path, error: LaterVersionError) -> StartError:
    return StartError(
        f"{path} was written by a newer version: {error}. Run the version that wrote it."
    )


def _cuts(log: Log) -> tuple[str, ...]:
    return tuple(str(cut) for cut in log.recovery.cuts)
