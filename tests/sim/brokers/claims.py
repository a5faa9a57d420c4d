"""Checks each claim that something is flushed, at the moment when a broker makes it.

A wrong claim loses records only if the power fails before the next flush, which few runs would
meet. But the simulated disk knows what is durable, so no power has to fail:

    a flush returns, or `Log.flushed_offset` is read    the records, their epochs, and the topic id
    a recovery point is noted                           also their index entries, but for the tail
    a log is noted for `flushed-logs`                   also the producers, but for the tail
    a leader commits, or a follower fetches             the records before that offset
    a write with acks=1 is acknowledged                 its records; see `acknowledgements`

The checks draw no random numbers and do no file operations, so they change no run.
"""

from collections import defaultdict
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from broker.replica.disk.checkpoint_files import CheckpointFiles
from broker.replica.disk.directory_files import DirectoryFiles
from broker.replica.disk.log_directory import LogDirectory, OpenedPartition
from broker.replica.fetch_plan import FetchPlan
from broker.replica.partition import Partition
from klamm.common.ids import LOG_START, Offset, TopicPartition
from klamm.storage.epoch_checkpoint import EpochCheckpoint
from klamm.storage.files import Files
from klamm.storage.log import Log, ValidityToken
from klamm.storage.recovery import Recoverer
from klamm.storage.segment_indexes import SegmentIndexes
from tests.sim.brokers.broker import DATA
from tests.sim.disk import SimFiles
from tests.sim.durability import check_epochs, check_indexes, check_producers, check_records
from tests.sim.planting import Patch, patched

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld

Check = Callable[[SimFiles, Log, Offset], None]


class FlushClaims:
    """Observes the brokers of one world. A false claim fails the run."""

    def __init__(self, world: "BrokersWorld") -> None:
        self._world = world
        self._logs: dict[tuple[object, Path], Log] = {}
        """The log that was opened last in each directory of each disk."""
        self._starts_when_opened: dict[tuple[object, Path], Offset] = {}
        """The log start offset that each of those logs had then."""
        self._checked: dict[ValidityToken, Offset] = {}
        """Up to where each log was found durable. Followers repeat their claim with each fetch."""
        self._rebuilt: defaultdict[SimFiles, set[Path]] = defaultdict(set)
        """The segments whose indexes were rebuilt. For membership only."""
        self._unrepaired: set[EpochCheckpoint] = set()
        """The checkpoints that recovery failed to rewrite. For membership only."""

    def installed(self) -> AbstractContextManager[None]:
        """Observe all brokers during a block, with any bug that is planted in them."""
        flushed_offset = vars(Log)["flushed_offset"].fget
        return patched(
            [
                _after(Log, "__init__", self._on_opened),
                _after(SegmentIndexes, "rebuild", self._on_rebuilt),
                _after(Recoverer, "_scan_from", self._on_scanned),
                (EpochCheckpoint, "replace", self._noting_failures(EpochCheckpoint.replace)),
                (Log, "flush", self._claiming(Log.flush)),
                (Log, "flushed_offset", property(self._claiming(flushed_offset))),
                _after(CheckpointFiles, "note_recovery_point", self._on_recovery_point),
                _after(LogDirectory, "record_flushed", self._on_noted),
                _after(Partition, "_on_high_watermark", self._on_committed),
                _after(FetchPlan, "add", self._on_fetch),
            ]
        )

    def _on_opened(self, log: Log, *_: object) -> None:
        place = _disk_of(log.files), log.directory
        self._logs[place] = log
        self._starts_when_opened[place] = log.log_start_offset

    def _on_rebuilt(self, indexes: SegmentIndexes) -> None:
        self._rebuilt[_disk_of(indexes._files)].add(indexes._log_file.path)

    def _on_scanned(self, recoverer: Recoverer, _first: int) -> None:
        """If a power cut has torn the epochs' checkpoint, recovery rebuilds all indexes."""
        if recoverer._known_epochs is None:
            for segment in recoverer._segments:
                if segment.base_offset < recoverer._recovery_point:
                    self._on_rebuilt(segment.indexes)

    def _noting_failures(self, replace: Callable[..., None]) -> Callable[..., None]:
        def observed(checkpoint: EpochCheckpoint, *arguments: Any) -> None:
            self._unrepaired.add(checkpoint)
            replace(checkpoint, *arguments)
            self._unrepaired.remove(checkpoint)

        return observed

    def _check_records(self, disk: SimFiles, log: Log, end: Offset) -> None:
        check_records(disk, log, end)
        check_epochs(disk, log, end, is_unrepaired=log._checkpoint in self._unrepaired)

    def _check_indexes(self, disk: SimFiles, log: Log, end: Offset) -> None:
        check_indexes(disk, log, end, self._rebuilt[disk])

    def _check_producers(self, disk: SimFiles, log: Log, end: Offset) -> None:
        check_producers(disk, log, end, self._starts_when_opened[disk, log.directory])

    def _claiming(self, method: Callable[[Log], Offset]) -> Callable[[Log], Offset]:
        def checked(log: Log) -> Offset:
            stamp = log.validity_token
            end = method(log)
            if stamp.is_current and end > self._checked.get(stamp, LOG_START):
                self._checked[stamp] = min(end, log.end_offset)
                self._check(log, "is called flushed", end, self._check_records)
            return end

        return checked

    def _on_recovery_point(self, files: CheckpointFiles, name: TopicPartition, end: Offset) -> None:
        log = self._logs[files._files, DATA / str(name)]
        self._check(log, "gets a recovery point", end, self._check_records, self._check_indexes)

    def _on_noted(
        self, directory: LogDirectory, name: TopicPartition, stored: OpenedPartition
    ) -> None:
        log = stored.log
        checks: list[Check] = [self._check_records, self._check_indexes]
        if stored.producers.has_state and directory.is_recorded_as_flushed(name, log):
            checks.append(self._check_producers)
        self._check(log, "is noted as flushed", log.end_offset, *checks)

    def _on_committed(self, partition: Partition, _state: object, end: Offset) -> None:
        self.check_flushed(partition.log, "is committed", end)

    def _on_fetch(
        self, _plan: object, _draft: object, _key: object, partition: Partition, _now_ms: int
    ) -> None:
        if (position := partition.fetch_position()) is not None:
            self.check_flushed(partition.log, "is called copied", position.fetch_offset)

    def check_flushed(self, log: Log, claim: str, end: Offset) -> None:
        """Fail the run unless the records before `end` are on the disk."""
        if log.flushed_offset < end:  # Reading it checks the disk.
            self._check(log, claim, end, self._check_records)

    def _check(self, log: Log, claim: str, end: Offset, *checks: Check) -> None:
        """Report a failed check to the world, and not to the broker, which might handle it."""
        disk = _disk_of(log.files)
        if log.directory in disk.damaged_directories:
            return  # Files may be missing or unreadable, and repairs need not be durable.
        try:
            for check in checks:
                check(disk, log, end)
        except AssertionError as error:
            when = f"at {self._world.loop.time():.3f} s"
            what = f"{log.directory.name} {claim} up to offset {end}"
            self._world.found(AssertionError(f"{when}, {what}, but {error}"))


def _disk_of(files: Files) -> SimFiles:
    disk = files._files if isinstance(files, DirectoryFiles) else files
    assert isinstance(disk, SimFiles)
    return disk


def _after(owner: type, name: str, observe: Callable[..., None]) -> Patch:
    """Call `observe` with the same arguments after each call of a method that returns nothing."""
    method = getattr(owner, name)

    def observed(*arguments: Any) -> None:
        method(*arguments)
        observe(*arguments)

    return owner, name, observed
