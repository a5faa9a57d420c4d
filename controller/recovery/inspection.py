"""Reads the data directory of a surviving controller, without changing it.

All batches are verified. The first damaged batch and everything after it are ignored.
"""

from collections.abc import Iterator, MutableSequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from uuid import UUID

from google.protobuf.message import DecodeError, Message

from controller.quorum.control_records import describe_batches
from controller.quorum.disk.bounds import Bounds, read_bounds
from controller.quorum.disk.installs import voters_of
from controller.quorum.disk.quorum_state import QUORUM_STATE, parse_state
from controller.quorum.disk.startup_recovery import METADATA_LOG, check_data_format
from controller.raft.voters import VoterSet
from klamm.common.errors import StartError
from klamm.common.ids import Epoch, Offset, format_uuid
from klamm.config import combined_mode
from klamm.directory import META_PROPERTIES, MetaProperties, parse_meta
from klamm.storage.checkpoint import CorruptCheckpointError, read_whole
from klamm.storage.damaged_batch import whole_batch_in
from klamm.storage.files import Files
from klamm.storage.lost_sectors import was_not_written
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import ControlType, CorruptBatchError, control_type
from klamm.storage.snapshot import CorruptSnapshotError, SnapshotFiles
from klamm.storage.verify import find_damage
from klamm.v1 import records_pb2 as pb

UUID_BYTES = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    base_offset: Offset
    next_offset: Offset
    epoch: Epoch
    segment: Path
    position: int
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Survivor:
    """The contents of a surviving controller's data directory."""

    path: Path
    meta: MetaProperties
    epoch: Epoch
    """The highest epoch in quorum-state, quorum-bounds or the log, or -1 if there is none."""
    voters: VoterSet | None
    """The voters of the last Voters record; None if there is none."""
    start: Offset
    """The offset at which the log begins. Earlier records are only in a snapshot."""
    start_epoch: Epoch
    batches: tuple[Batch, ...]
    notices: tuple[str, ...]
    """Descriptions of damage, for the operator."""
    can_vote: bool
    """Whether this voter may vote, which requires that it still has every acknowledged record."""
    intact: bool
    """Whether a node can start with this directory: it has no damage, except for a torn tail."""

    @property
    def end_offset(self) -> Offset:
        return self.batches[-1].next_offset if self.batches else self.start

    @property
    def last_epoch(self) -> Epoch:
        return self.batches[-1].epoch if self.batches else self.start_epoch


def locate(path: Path) -> Path:
    """Find a controller's data directory at `path`, `path/data` or `path/controller`.

    Raises:
        StartError: None of these is a controller's data directory.
    """
    for directory in (path, path / "data", path / "controller"):
        if (directory / META_PROPERTIES).is_file() and not combined_mode.is_marked(directory):
            return directory
    if combined_mode.is_marked(path):
        path /= "controller"
    raise StartError(f"{path} is not a controller's data directory: it has no {META_PROPERTIES}.")


def read_meta(files: Files, path: Path) -> MetaProperties:
    """Read meta.properties.

    Raises:
        StartError: The file is missing or damaged, or the directory uses a different data format.
    """
    check_data_format(files, path)
    try:
        data = read_whole(files, path / META_PROPERTIES)
    except (OSError, CorruptCheckpointError) as error:
        raise StartError(f"{path / META_PROPERTIES} cannot be read: {error}.") from error
    if data is None:
        raise StartError(f"{path} has no {META_PROPERTIES}.")
    return parse_meta(path / META_PROPERTIES, data)


def inspect(files: Files, path: Path) -> Survivor:
    """Read and verify a data directory.

    Raises:
        StartError: The directory does not belong to a controller, or cannot be read.
    """
    try:
        return _Inspection(files, path).run()
    except OSError as error:
        raise StartError(f"{path} cannot be read: {error}.") from error


class _Inspection:
    def __init__(self, files: Files, path: Path) -> None:
        self._files = files
        self._path = path
        self._log = path / METADATA_LOG
        self._notices: list[str] = []
        self._voters: VoterSet | None = None
        self._can_vote = True
        self._intact = True
        self._bounds: Bounds | None = None

    def run(self) -> Survivor:
        meta = read_meta(self._files, self._path)
        if not self._files.exists(self._log):
            raise StartError(f"{self._path} has no {METADATA_LOG}: no controller has run there.")
        self._bounds = self._read_bounds()
        start, start_epoch = self._snapshot()
        batches = self._batches(start)
        if batches and batches[-1].next_offset < start:
            batches = ()  # The snapshot supersedes this log, which had not been deleted yet.
        first = batches[0] if batches else None
        if first is not None and first.base_offset > start:
            self._mark_damaged(
                f"the log starts at offset {first.base_offset}, but there is no intact snapshot "
                "of the state before it"
            )
        if first is not None and first.base_offset != start:
            start = first.base_offset
            start_epoch = Epoch(-1)
        self._compare_bounds(batches[-1].next_offset if batches else start)
        epoch = max(self._known_epoch(), start_epoch, batches[-1].epoch if batches else Epoch(-1))
        return Survivor(
            path=self._path,
            meta=meta,
            epoch=epoch,
            voters=self._voters,
            start=start,
            start_epoch=start_epoch,
            batches=batches,
            notices=tuple(self._notices),
            can_vote=self._can_vote,
            intact=self._intact,
        )

    def _known_epoch(self) -> Epoch:
        epoch = Epoch(-1)
        try:
            data = read_whole(self._files, self._log / QUORUM_STATE)
            if data is not None:
                epoch = parse_state(data).epoch
        except (CorruptCheckpointError, ValueError) as error:
            self._notices.append(f"{self._log / QUORUM_STATE} cannot be used: {error}")
        bounds = self._bounds
        if bounds is not None:
            epoch = max(epoch, bounds.epoch)
            if bounds.recovery_reason:
                self._mark_unable_to_vote(f"the node cannot vote: {bounds.recovery_reason}")
        return epoch

    def _read_bounds(self) -> Bounds | None:
        try:
            return read_bounds(self._files, self._path)
        except (CorruptCheckpointError, ValueError) as error:
            self._mark_unable_to_vote(f"quorum-bounds cannot be used: {error}")
            return None

    def _compare_bounds(self, end: Offset) -> None:
        bounds = self._bounds
        if bounds is not None and end < bounds.end_offset:
            self._mark_damaged(f"the log ends at {end}, but was durable up to {bounds.end_offset}")

    def _mark_damaged(self, what: str) -> None:
        self._intact = False
        self._mark_unable_to_vote(what)

    def _mark_unable_to_vote(self, what: str) -> None:
        self._can_vote = False
        self._notices.append(what)

    def _snapshot(self) -> tuple[Offset, Epoch]:
        """Find the latest intact snapshot, remember its voters, and return its id."""
        snapshots = SnapshotFiles(self._files, self._log)
        for snapshot_id in reversed(snapshots.list()):
            try:
                snapshots.verify(snapshot_id)
                self._voters = voters_of(partial(snapshots.read, snapshot_id))
            except (CorruptSnapshotError, CorruptBatchError, ValueError) as error:
                self._notices.append(str(error))
                continue
            return snapshot_id.offset, snapshot_id.epoch
        return Offset(0), Epoch(-1)

    def _batches(self, snapshot_end: Offset) -> tuple[Batch, ...]:
        found: list[Batch] = []
        names = sorted(name for name in self._files.list(self._log) if name.endswith(".log"))
        for name in names:
            data = self._read(name)
            begin = Offset(int(name.removesuffix(".log")))
            if found and found[-1].next_offset != begin:
                self._mark_damaged(f"{name} does not start where the previous segment ends")
                break
            damage = find_damage(data, begin, epochs_checksummed=True)
            intact = data if damage is None else data[: damage[0]]
            found += self._describe(self._log / name, intact, snapshot_end)
            if damage is not None:
                where = f"{self._log / name}, byte {damage[0]}"
                expected = found[-1].next_offset if found else begin
                if name == names[-1] and self._is_torn(data, damage[0], expected):
                    self._notices.append(f"ignored a torn write at the end of the log: {where}")
                else:
                    self._mark_damaged(f"ignored everything after the damage: {where}: {damage[1]}")
                break
        return tuple(found)

    def _is_torn(self, data: bytes, position: int, expected: Offset) -> bool:
        """Whether the damage is a torn tail, by the rules of `klamm/storage/recovery.py`."""
        next_batch = whole_batch_in(data[position:], expected)
        if next_batch is None:
            return True
        damaged = data[position : position + next_batch[0]]
        if self._bounds is None or expected < self._bounds.end_offset:
            return False
        return was_not_written(damaged, position, expected)

    def _read(self, name: str) -> bytes:
        file = self._files.open(self._log / name)
        try:
            return file.read_at(0, file.size)
        finally:
            file.close()

    def _describe(self, segment: Path, data: bytes, snapshot_end: Offset) -> Iterator[Batch]:
        position = 0
        for header, batch in iter_batches(data):
            for described in describe_batches(batch) if header.is_control else ():
                for offset, voters in described.voters:
                    if offset >= snapshot_end:
                        self._voters = voters
            yield Batch(
                base_offset=Offset(header.base_offset),
                next_offset=Offset(header.next_offset),
                epoch=Epoch(header.leader_epoch),
                segment=segment,
                position=position,
                size_bytes=header.size_bytes,
            )
            position += header.size_bytes


def records_from(files: Files, survivor: Survivor, offset: Offset, count_max: int) -> list[str]:
    """Describe the first records from `offset` on, one line for each."""
    lines: list[str] = []
    for batch in survivor.batches:
        if batch.next_offset <= offset:
            continue
        file = files.open(batch.segment)
        try:
            data = file.read_at(batch.position, batch.size_bytes)
        finally:
            file.close()
        for record in read_records(data):
            if record.offset < offset:
                continue
            if len(lines) >= count_max:
                return lines
            kind = control_type(record.key) if record.key else None
            what = _format_record(record.value or b"") if kind is None else _format_control(kind)
            lines.append(f"{record.offset} epoch {batch.epoch} {what}")
    return lines


def _format_record(value: bytes) -> str:
    try:
        record = pb.MetadataRecord.FromString(value)
    except DecodeError:
        return "an unreadable record"
    text = _format_fields(record)
    return text if len(text) <= 160 else text[:160] + "…"


def _format_control(kind: int) -> str:
    known = kind in {member.value for member in ControlType}
    return ControlType(kind).name.lower() if known else f"control record {kind}"


def _format_fields(message: Message) -> str:
    """Format the fields that are set, for example `topic(topic_id=…, name=orders)`."""
    fields: list[str] = []
    for field, value in message.ListFields():
        values = list(value) if isinstance(value, MutableSequence) else [value]
        for entry in values:
            if isinstance(entry, Message):
                fields.append(f"{field.name}({_format_fields(entry)})")
            else:
                fields.append(f"{field.name}={_format_scalar(entry)}")
    return ", ".join(fields)


def _format_scalar(value: object) -> object:
    if not isinstance(value, bytes):
        return value
    return format_uuid(UUID(bytes=value)) if len(value) == UUID_BYTES else value.hex()
