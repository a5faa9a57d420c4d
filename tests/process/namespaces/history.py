"""The history of the clients' calls, and its check against the controllers' log.

The log also tells which writes with an unknown outcome have happened.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from klamm.v1 import metadata_pb2 as metadata
from tests.sim.linearizability import OPEN, Operation, agree_with_positions, linearizable_by_key

CONFIG = "retention.ms"
"""The config that clients write and read."""
FIRST_VALUE = 1_000_000
ANY_NODE = -1
"""Stands for the controller of a call through `klamm.client`, which chooses it."""


class Kind(Enum):
    WRITE = "write"
    LINEARIZABLE = "linearizable read"
    BOUNDED = "bounded read"
    LOCAL = "local read"
    EXACT = "exact read"


class Outcome(Enum):
    OK = "ok"
    FAILED = "failed"
    """It did not happen, and will not happen later."""
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One call of a client."""

    kind: Kind
    outcome: Outcome
    node: int
    """The controller that was called."""
    life: int
    """How often that controller had been started before."""
    key: str
    value: str | None
    """The value that was written or read; None if there was none."""
    called: float
    returned: float
    """Start and end in seconds, from one monotonic clock."""
    offset: int = -1
    """For successful calls, the end offset of the write, or of the state that was read."""
    min_offset: int = 0
    """The minimum offset of a bounded read, or the offset of an exact one."""
    request_id: str = ""
    """Identifies a write whose value is not unique."""

    @property
    def identity(self) -> str | None:
        return self.request_id or self.value


@dataclass(slots=True)
class History:
    """The calls of all clients, in the order in which they ended."""

    entries: list[Entry] = field(default_factory=list)
    next_value: int = FIRST_VALUE
    counts: dict[tuple[Kind, Outcome], int] = field(default_factory=dict)

    def value(self) -> str:
        """A value that was not written before."""
        self.next_value += 1
        return str(self.next_value)

    def add(self, entry: Entry) -> None:
        self.entries.append(entry)
        which = entry.kind, entry.outcome
        self.counts[which] = self.counts.get(which, 0) + 1

    def count(self, kind: Kind, outcome: Outcome = Outcome.OK) -> int:
        return self.counts.get((kind, outcome), 0)


@dataclass(frozen=True, slots=True)
class Written:
    """A write in the log."""

    offset: int
    """The offset of its last record."""
    key: str
    value: str
    request_id: str = ""

    @property
    def identity(self) -> str:
        return self.request_id or self.value


def writes_in(log: Iterable[metadata.WatchEvent]) -> list[Written]:
    """The decisions that set CONFIG."""
    decisions: list[list[metadata.WatchEvent]] = []
    for event in log:
        if _begins_decision(event):
            decisions.append([])
        decisions[-1].append(event)
    return [
        Written(events[-1].offset, config.resource_name, config.value, events[0].request_id)
        for events in decisions
        for config in (event.record.config for event in events)
        if config.key == CONFIG
    ]


def judge_watch(
    responses: Iterable[metadata.WatchResponse], log: Sequence[metadata.WatchEvent]
) -> list[str]:
    """Check that each response has exactly the records of the log since the previous one, and only
    whole decisions. Returns descriptions of all errors.

    Args:
        responses: Of a watch from offset 0. They are checked as far as `log` reaches.
        log: All records from offset 0 on.
    """
    wrong = []
    start = 0
    for response in responses:
        end = response.header.offset
        events = [event for event in response.events if event.offset < len(log)]
        if end < start or events != list(log[start:end]):
            offsets = [event.offset for event in events]
            wrong.append(f"a watch went from {start} to {end}, with the records at {offsets}")
        if end < len(log) and not _begins_decision(log[end]):
            wrong.append(f"a response of a watch ends within a decision, at {end}")
        start = end
    return wrong


def _begins_decision(event: metadata.WatchEvent) -> bool:
    return bool(event.request) or not event.HasField("record")


def judge(history: Sequence[Entry], log: Sequence[Written]) -> list[str]:
    """Returns descriptions of all errors."""
    history = _no_ops_as_reads(history, log)
    wrong = [*_writes(history, log), *_reads(history, log), *_local_reads(history)]
    operations = _operations(history, log)
    if (disorder := agree_with_positions(operations)) is not None:
        wrong.append(f"not linearizable by position: {disorder}")
    try:
        strange = linearizable_by_key(operations)
    except OverflowError:
        strange = None  # Too many concurrent operations. Their positions were checked.
    return wrong if strange is None else [*wrong, strange]


def _no_ops_as_reads(history: Iterable[Entry], log: Sequence[Written]) -> list[Entry]:
    """A write of a value that was set already is not in the log. If it was acknowledged, it has
    read that value at its offset."""
    in_log = {write.identity for write in log}

    def is_no_op(entry: Entry) -> bool:
        return bool(entry.request_id) and entry.identity not in in_log

    return [
        replace(entry, kind=Kind.LINEARIZABLE) if is_no_op(entry) else entry for entry in history
    ]


def _writes(history: Iterable[Entry], log: Sequence[Written]) -> Iterator[str]:
    """Check that acknowledged writes are at their offsets, that refused ones are missing, and that
    none is there twice."""
    by_offset = {write.offset: write for write in log}
    writes: dict[str | None, Written] = {}
    for write in log:
        if write.identity in writes:
            yield f"one write twice in the log: {write} and {writes[write.identity]}"
        writes[write.identity] = write
    for entry in history:
        if entry.kind is not Kind.WRITE or entry.value is None:
            continue
        if entry.outcome is Outcome.FAILED and entry.identity in writes:
            yield f"refused, and in the log at {writes[entry.identity].offset}: {entry}"
        if entry.outcome is Outcome.OK:
            there = by_offset.get(entry.offset - 1)
            if there != Written(entry.offset - 1, entry.key, entry.value, entry.request_id):
                yield f"acknowledged, and its place in the log holds {there}: {entry}"


def _reads(history: Iterable[Entry], log: Sequence[Written]) -> Iterator[str]:
    """Check that each read returned the value that the log has at its offset."""
    reads = [entry for entry in history if _is_read(entry)]
    now: dict[str, str] = {}
    place = 0
    for entry in sorted(reads, key=lambda read: read.offset):
        while place < len(log) and log[place].offset < entry.offset:
            now[log[place].key] = log[place].value
            place += 1
        if entry.value != now.get(entry.key):
            yield f"at this offset the log says {now.get(entry.key)}: {entry}"
        if entry.kind is Kind.BOUNDED and entry.offset < entry.min_offset:
            yield f"older than was asked for: {entry}"
        if entry.kind is Kind.EXACT and entry.offset != entry.min_offset:
            yield f"not at the offset of the write: {entry}"


def _local_reads(history: Iterable[Entry]) -> Iterator[str]:
    """Check that successive local reads of one process never go back."""
    lives: dict[tuple[int, int], list[Operation]] = defaultdict(list)
    for entry in history:
        if _is_read(entry) and entry.node != ANY_NODE:
            lives[entry.node, entry.life].append(_operation(entry, entry.offset, entry.returned))
    for (node, life), operations in lives.items():
        if (disorder := agree_with_positions(operations)) is not None:
            yield f"controller {node} went back in its life {life}: {disorder}"


def _operations(history: Sequence[Entry], log: Sequence[Written]) -> list[Operation]:
    """The writes that have happened, and the linearizable reads."""
    offsets: Mapping[str | None, int] = {write.identity: write.offset for write in log}
    known: list[Operation] = []
    unknown: list[Operation] = []
    for entry in history:
        if entry.kind is Kind.LINEARIZABLE and entry.outcome is Outcome.OK:
            known.append(_operation(entry, entry.offset, entry.returned))
        elif entry.kind is Kind.WRITE and entry.identity in offsets:
            position = offsets[entry.identity]
            if entry.outcome is Outcome.OK:
                known.append(_operation(entry, position, entry.returned))
            else:
                unknown.append(_operation(entry, position, OPEN))
    return [*known, *_settled(unknown, known)]


def _settled(unknown: Iterable[Operation], known: Sequence[Operation]) -> Iterator[Operation]:
    """Give writes with an unknown outcome a return time: they had happened when a later write in
    the log was acknowledged."""
    behind = sorted(known, key=lambda operation: operation.rank, reverse=True)
    earliest = OPEN
    place = 0
    for operation in sorted(unknown, key=lambda operation: operation.rank, reverse=True):
        while place < len(behind) and behind[place].rank > operation.rank:
            earliest = min(earliest, behind[place].returned)
            place += 1
        # It cannot be before its own call. If it is, the check of the positions reports that.
        yield replace(operation, returned=max(earliest, operation.called))


def _operation(entry: Entry, position: int, returned: float) -> Operation:
    return Operation(
        key=entry.key,
        is_write=entry.kind is Kind.WRITE,
        value=entry.value,
        called=entry.called,
        returned=returned,
        position=position,
    )


def _is_read(entry: Entry) -> bool:
    return entry.kind is not Kind.WRITE and entry.outcome is Outcome.OK
