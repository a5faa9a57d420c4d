"""Replication quotas (KIP-73), which limit how fast out-of-sync replicas are copied.

    time ──▶ earned ─┐                            a portion    a portion    a large batch
                     ├─▶ earned ≥ spent? ──▶  ────█────────────█────────────█████───────────────█──▶
    bytes ─▶ spent ──┘   the next portion          ╰─ 20 ms ─╯                   ╰─ paid off ─╯

A broker has one quota as a leader and another as a follower. Bytes are charged after they are sent,
so even a batch larger than the quota gets through. Kafka averages the rate over eleven seconds and
sends responses of up to 10 MB. Klamm sends small portions instead, so other replication traffic
waits for at most one portion or one batch.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Generic, NamedTuple, TypeVar

PORTION_MS = 20
"""A portion is the number of bytes that the rate allows in this time."""

BURST_MS = 200
"""Unused quota accumulates for up to this long, so that a slow link or a busy broker can catch up
after a delay."""

_MILLIBYTES_PER_BYTE = 1_000
"""Quotas count in thousandths of a byte: a rate times milliseconds."""

Key = TypeVar("Key", bound=Hashable)


class Reservation(NamedTuple):
    """A place in the queue for a quota."""

    rate_changes: int
    """How often the rate had changed at the time. A reservation made at an earlier rate is free,
    and due immediately."""
    due_at_earned: int
    """How much the quota must have earned before the reservation is due."""
    size_bytes: int


class ReplicationQuota:
    """One rate, shared by all of a broker's throttled leaders, or by all its throttled
    followers."""

    def __init__(self) -> None:
        self.rate: int | None = None
        """Bytes per second, at least 1, or None for no limit."""
        self._rate_changes = 0
        self._earned = 0
        self._spent = 0
        """Never decreases, so that every reservation becomes due."""
        self._earned_at_ms = 0

    def set_rate(self, rate: int | None, now_ms: int) -> None:
        """Switch to a new rate. Whatever was sent at the old rate is forgiven, because it could
        take hours to pay off at a much lower one."""
        rate = None if rate is None else max(1, rate)
        if rate != self.rate:
            self.rate = rate
            self._rate_changes += 1
            self._earned = self._spent
            self._earned_at_ms = now_ms

    def wait_ms(self, now_ms: int, reservation: Reservation | None = None) -> int:
        """The time until a reservation is due; without one, until all bytes are paid for."""
        if self.rate is None or (reservation and reservation.rate_changes != self._rate_changes):
            return 0
        self._earn(self.rate, now_ms)
        deficit = (self._spent if reservation is None else reservation.due_at_earned) - self._earned
        return max(0, -(-deficit // self.rate))

    def portion_bytes(self, max_bytes: int, now_ms: int) -> int:
        """Return how much to send next: one portion, plus any unused quota. The result is at least
        1, unless that exceeds `max_bytes`."""
        if self.rate is None:
            return max_bytes
        self._earn(self.rate, now_ms)
        portion = self.rate * PORTION_MS + max(0, self._earned - self._spent)
        return min(max(1, portion // _MILLIBYTES_PER_BYTE), max_bytes)

    def spend(self, size_bytes: int, now_ms: int) -> None:
        if self.rate is not None:
            self._earn(self.rate, now_ms)
            self._spent += size_bytes * _MILLIBYTES_PER_BYTE

    def reserve(self, size_bytes: int, now_ms: int) -> Reservation:
        """Reserve bytes to fetch once all earlier reservations are paid for. This makes a broker's
        fetchers take turns, without any of them depending on another's leader."""
        reservation = Reservation(self._rate_changes, self._spent, size_bytes)
        self.spend(size_bytes, now_ms)
        return reservation

    def settle(self, reservation: Reservation, size_bytes: int, now_ms: int) -> None:
        """Correct a reservation to the number of bytes that were actually fetched."""
        if reservation.rate_changes == self._rate_changes:
            self.spend(max(0, size_bytes - reservation.size_bytes), now_ms)
            self._earned += max(0, reservation.size_bytes - size_bytes) * _MILLIBYTES_PER_BYTE

    def _earn(self, rate: int, now_ms: int) -> None:
        earned = self._earned + rate * max(0, now_ms - self._earned_at_ms)
        self._earned = min(earned, self._spent + rate * BURST_MS)
        self._earned_at_ms = max(self._earned_at_ms, now_ms)


@dataclass(frozen=True, slots=True)
class _Turn(Generic[Key]):
    key: Key
    max_bytes: int


class ThrottledPartitions(Generic[Key]):
    """The throttled partitions of one fetcher. They take turns: one requests a portion, while all
    others request zero bytes."""

    def __init__(self, quota: ReplicationQuota, max_bytes: int) -> None:
        """`max_bytes` is the most that a partition may ask for, however high the rate is."""
        self._quota = quota
        self._max_bytes = max_bytes
        self._queue: dict[Key, None] = {}
        self._reservation: Reservation | None = None
        self._turn: _Turn[Key] | None = None
        self._last_bytes = 0
        """How many bytes the last turn fetched. Batches can be much larger than a portion."""

    def __bool__(self) -> bool:
        return bool(self._queue)

    def max_bytes(self, key: Key) -> int:
        """What a throttled partition may ask for now. It is queued if it is new."""
        self._queue[key] = None
        return self._turn.max_bytes if self._turn is not None and self._turn.key == key else 0

    def remove(self, key: Key, now_ms: int) -> None:
        """Remove a partition that is no longer throttled, or is not being fetched for now."""
        self._queue.pop(key, None)
        if not self._queue or (self._turn is not None and self._turn.key == key):
            self._end_turn(0, now_ms)

    def clear(self, now_ms: int) -> None:
        self._queue.clear()
        self._end_turn(0, now_ms)

    def wait_ms(self, now_ms: int) -> int | None:
        """Reserve the next turn, and return the time until it starts. Returns None if no partition
        is throttled, or a turn is in progress."""
        if not self._queue or self._turn is not None:
            return None
        if self._reservation is None:
            portion_bytes = self._quota.portion_bytes(self._max_bytes, now_ms)
            expected_bytes = max(portion_bytes, self._last_bytes)
            self._reservation = self._quota.reserve(expected_bytes, now_ms)
        return self._quota.wait_ms(now_ms, self._reservation)

    def begin_turn(self, now_ms: int) -> Key | None:
        """The partition whose turn begins now, if any."""
        max_bytes = self._quota.portion_bytes(self._max_bytes, now_ms)
        if self.wait_ms(now_ms) != 0:
            return None
        self._turn = _Turn(next(iter(self._queue)), max_bytes)
        return self._turn.key

    def on_records(self, key: Key, size_bytes: int, now_ms: int) -> bool:
        """Record that records have arrived. Returns whether they belong to the current turn, which
        they end. Other records are free, because a leader sends them only when writes are waiting
        for this follower."""
        if self._turn is None or self._turn.key != key:
            return False
        self._queue[key] = self._queue.pop(key)
        self._last_bytes = size_bytes
        self._end_turn(size_bytes, now_ms)
        return True

    def _end_turn(self, size_bytes: int, now_ms: int) -> None:
        if self._reservation is not None:
            self._quota.settle(self._reservation, size_bytes, now_ms)
        self._reservation = None
        self._turn = None
