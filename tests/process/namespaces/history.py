"""The history of the clients' calls, and its check against the controllers' log.

The log also tells which writes with an unknown outcome have happened.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum

from tests.sim.linearizability import OPEN, Operation, agree_with_positions, linearizable_by_key


class Kind(Enum):
    WRITE = "write"
    LINEARIZABLE = "linearizable read"
    BOUNDED = "bounded read"
    LOCAL = "local read"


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
    """The minimum offset of a bounded read."""


@dataclass(frozen=True, slots=True)
class Written:
    """A write in the log."""

    offset: int
    key: str
    value: str


def judge(history: Sequence[Entry], log: Sequence[Written]) -> list[str]:
    """Returns descriptions of all errors."""
    wrong = [*_writes(history, log), *_reads(history, log), *_local_reads(history)]
    operations = _operations(history, log)
    if (disorder := agree_with_positions(operations)) is not None:
        wrong.append(f"not linearizable by position: {disorder}")
    try:
        strange = linearizable_by_key(operations)
    except OverflowError:
        strange = None  # Too many concurrent operations. Their positions were checked.
    return wrong if strange is None else [*wrong, strange]


def _writes(history: Iterable[Entry], log: Sequence[Written]) -> Iterator[str]:
    """Check that acknowledged writes are at their offsets, that refused ones are missing, and that
    none is there twice."""
    by_offset = {write.offset: write for write in log}
    values: dict[str, Written] = {}
    for write in log:
        if write.value in values:
            yield f"one value twice in the log: {write} and {values[write.value]}"
        values[write.value] = write
    for entry in history:
        if entry.kind is not Kind.WRITE or entry.value is None:
            continue
        if entry.outcome is Outcome.FAILED and entry.value in values:
            yield f"refused, and in the log at {values[entry.value].offset}: {entry}"
        if entry.outcome is Outcome.OK:
            there = by_offset.get(entry.offset - 1)
            if there != Written(entry.offset - 1, entry.key, entry.value):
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


def _local_reads(history: Iterable[Entry]) -> Iterator[str]:
    """Check that successive local reads of one process never go back."""
    lives: dict[tuple[int, int], list[Operation]] = defaultdict(list)
    for entry in history:
        if _is_read(entry):
            lives[entry.node, entry.life].append(_operation(entry, entry.offset, entry.returned))
    for (node, life), operations in lives.items():
        if (disorder := agree_with_positions(operations)) is not None:
            yield f"controller {node} went back in its life {life}: {disorder}"


def _operations(history: Sequence[Entry], log: Sequence[Written]) -> list[Operation]:
    """The writes that have happened, and the linearizable reads."""
    offsets: Mapping[str, int] = {write.value: write.offset for write in log}
    known: list[Operation] = []
    unknown: list[Operation] = []
    for entry in history:
        if entry.kind is Kind.LINEARIZABLE and entry.outcome is Outcome.OK:
            known.append(_operation(entry, entry.offset, entry.returned))
        elif entry.kind is Kind.WRITE and entry.value is not None and entry.value in offsets:
            position = offsets[entry.value]
            if entry.outcome is Outcome.OK:
                known.append(_operation(entry, position, entry.returned))
            else:
                unknown.append(_operation(entry, position, OPEN))
    return [*known, *_settled(unknown, known)]


def _settled(unknown: Iterable[Operation], known: Sequence[Operation]) -> Iterator[Operation]:
    """Give writes with an unknown outcome a return time: they had happened when a later write in
    the log was acknowledged."""
    behind = sorted(known, key=lambda operation: operation.rank, reverse=True)
    earliest, place = OPEN, 0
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
