"""Checks whether a history of operations is linearizable.

agree_with_positions   uses the position of each operation in the log: sorts them once, for
                       histories of any size
linearizable           uses only values that were written and read: a search (Wing and Gong 1993,
                       with the cache of Lowe 2017) for few operations on one register

The first finds more errors, but relies on the positions that the system under test reports.
"""

import math
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass

OPEN = math.inf
"""Return time of an operation without a response. It may have taken effect at any time since, or
not at all."""

STEPS_MAX = 2_000_000
"""Maximum steps of a search. Beyond it, too many operations are concurrent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Operation:
    """A write of a value to a key, or a read of its value."""

    key: Hashable = ""
    is_write: bool
    value: Hashable
    """None for a read if nothing was written before."""
    called: float
    returned: float
    """Both times are from the same clock."""
    position: int = 0
    """For a write, its offset in the log; for a read, the offset below which it saw all writes."""

    @property
    def rank(self) -> int:
        """Sort key of the position: a read comes after all writes below its position."""
        return 2 * self.position + 1 if self.is_write else 2 * self.position


def agree_with_positions(operations: Iterable[Operation]) -> str | None:
    """Check that no operation comes after another in time, but before it in the log. Returns a
    description of the error, or None."""
    operations = list(operations)
    by_return = sorted(operations, key=lambda operation: operation.returned)
    furthest: Operation | None = None
    place = 0
    for operation in sorted(operations, key=lambda operation: operation.called):
        while place < len(by_return) and by_return[place].returned < operation.called:
            done = by_return[place]
            furthest = done if furthest is None or done.rank > furthest.rank else furthest
            place += 1
        if furthest is not None and operation.rank < furthest.rank:
            return f"{operation} came after {furthest}"
    return None


def linearizable_by_key(operations: Iterable[Operation]) -> str | None:
    """Check the operations on each key. Returns a description of the error, or None."""
    keys: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        keys.setdefault(operation.key, []).append(operation)
    for key, ours in keys.items():
        if not linearizable(ours):
            return f"the operations on {key!r} are not linearizable"
    return None


class _Event:
    """A call or a return in a linked list, from which operations are removed and put back."""

    __slots__ = ("after", "before", "call", "operation", "place", "returns")

    def __init__(self, place: int, operation: Operation, call: "_Event | None") -> None:
        self.place = place
        self.operation = operation
        self.call = call
        """For a return, its call."""
        self.returns: _Event | None = None
        self.before: _Event | None = None
        self.after: _Event | None = None

    def lift(self) -> None:
        for event in (self, self.returns):
            if event is not None and event.before is not None:
                event.before.after = event.after
                if event.after is not None:
                    event.after.before = event.before

    def put_back(self) -> None:
        for event in (self.returns, self):
            if event is not None and event.before is not None:
                event.before.after = event
                if event.after is not None:
                    event.after.before = event


def linearizable(operations: Sequence[Operation], initial: Hashable = None) -> bool:
    """Whether some order of these operations on one register explains all values that were read.

    Args:
        operations: All on the same key.
        initial: The value before the first operation.

    Raises:
        OverflowError: Too many operations are concurrent, so that the search takes too long.
    """
    head = _link(operations)
    still = _StillToCome(operations)
    done = 0
    value = initial
    tried = {(done, value)}
    taken: list[tuple[_Event, Hashable]] = []
    event = head.after
    for _ in range(STEPS_MAX):
        if still.closed == 0:
            return True
        if event is None or event.call is not None:
            # The next event is a return, or the list is empty: undo the last choice.
            if not taken:
                return False
            event, value = taken.pop()
            done ^= 1 << event.place
            still.count(event.operation, 1)
            event.put_back()
            event = event.after
            continue
        operation = event.operation
        fits = still.may_leave(value) if operation.is_write else operation.value == value
        next_one = (done | 1 << event.place, operation.value)
        if fits and next_one not in tried:
            tried.add(next_one)
            taken.append((event, value))
            done, value = next_one
            still.count(operation, -1)
            event.lift()
            event = head.after
        else:
            event = event.after
    raise OverflowError(f"{len(operations)} operations are too many at once")


class _StillToCome:
    """Counts the operations that are not in the order yet."""

    def __init__(self, operations: Sequence[Operation]) -> None:
        self.closed = 0
        self._reads: dict[Hashable, int] = {}
        """Reads with a response, by the value that they saw."""
        self._writes: dict[Hashable, int] = {}
        for operation in operations:
            self.count(operation, 1)

    def count(self, operation: Operation, by: int) -> None:
        counts = self._writes if operation.is_write else self._reads
        is_closed = operation.returned != OPEN
        if is_closed or operation.is_write:
            counts[operation.value] = counts.get(operation.value, 0) + by
        self.closed += by if is_closed else 0

    def may_leave(self, value: Hashable) -> bool:
        """Whether this value may be overwritten: no remaining read needs it, or a remaining write
        has it."""
        return not self._reads.get(value) or bool(self._writes.get(value))


def _link(operations: Sequence[Operation]) -> _Event:
    events: list[tuple[float, bool, int, _Event]] = []
    for place, operation in enumerate(operations):
        call = _Event(place, operation, None)
        events.append((operation.called, False, place, call))
        if operation.returned != OPEN:
            call.returns = _Event(place, operation, call)
            events.append((operation.returned, True, place, call.returns))
    head = last = _Event(-1, Operation(is_write=False, value=None, called=0, returned=0), None)
    for *_, event in sorted(events, key=lambda timed_event: timed_event[:3]):
        last.after = event
        event.before = last
        last = event
    return head
