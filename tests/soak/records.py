"""What each record contains, and the checks of what is read. Nothing here touches a cluster.

The records of a partition have the numbers 0, 1, 2, … One idempotent producer writes them, and
never gives up on one. So each number must be at the offset of the same number: a record that is
lost or doubled shifts all that follow. And the content of a record follows from its number. That is
why no check has to remember the records, unlike that in `tests/process/workload.py`.
"""

import random
from collections.abc import Mapping
from dataclasses import dataclass, field

NUMBER_BYTES = 8
_NOISE = random.Random(0).randbytes(1 << 17)
RECORD_BYTES_MAX = len(_NOISE) // 2

KEYS = 500
"""In a compacted partition, each lasting key is written again after this many records."""
_CYCLE = 10
_TOMBSTONE_AFTER = 2_001
"""A passing key is deleted this many records later, when the cleaner has already seen it."""

UNCERTAIN_MAX = 100_000
"""A share group may deliver a record again until this many later ones are finished."""


class WrongRecordsError(AssertionError):
    """A record is lost, doubled or changed."""


def value_of(number: int, size: int) -> bytes:
    """The value of a record: its number, and bytes that do not compress; `size` bytes in all."""
    start = number * 7_919 % RECORD_BYTES_MAX
    return number.to_bytes(NUMBER_BYTES) + _NOISE[start : start + size - NUMBER_BYTES]


def number_in(value: bytes | None, size: int, where: str) -> int:
    """The number of a record that was read.

    Raises:
        WrongRecordsError: No record has this value.
    """
    number = int.from_bytes((value or b"")[:NUMBER_BYTES])
    if value != value_of(number, size):
        raise WrongRecordsError(f"{where}: no such value was written: {(value or b'')[:40]!r}")
    return number


def check_offset(number: int, offset: int, where: str) -> None:
    """Check that a record is at the offset of its number.

    Raises:
        WrongRecordsError: It is not.
    """
    if number != offset:
        what = "lost" if offset < number else "doubled"
        raise WrongRecordsError(f"{where}: records are {what}: {number} is at offset {offset}")


def key_of(number: int) -> bytes:
    """The key of a record of a compacted partition. Most keys last. Of ten records, one has a key
    that is used only once, and one deletes such a key."""
    if is_tombstone(number):
        return b"passing-%d" % (number - _TOMBSTONE_AFTER)
    if number % _CYCLE == _CYCLE - 2:
        return b"passing-%d" % number
    return b"lasting-%d" % (number % KEYS)


def is_tombstone(number: int) -> bool:
    """Whether this record of a compacted partition has no value."""
    return number % _CYCLE == _CYCLE - 1


def check_table(table: Mapping[bytes, int], end: int, where: str) -> None:
    """Check a compacted partition that was read up to the offset `end`.

    Args:
        table: The number of the latest record of each key that was not deleted.
        end: The offset after the last record that was read.
        where: For the message.

    Raises:
        WrongRecordsError: A key is missing, has an old value, or has come back after its deletion.
    """
    expected: dict[bytes, int] = {}
    for number in range(max(0, end - _TOMBSTONE_AFTER - KEYS), end):
        if is_tombstone(number):
            expected.pop(key_of(number), None)
        else:
            expected[key_of(number)] = number
    for key in sorted(expected.keys() | table.keys()):
        if table.get(key) != expected.get(key):
            raise WrongRecordsError(
                f"{where}: before offset {end}, the key {key.decode()} has the record "
                f"{table.get(key)}, and should have {expected.get(key)}"
            )


@dataclass(slots=True)
class Sequence:
    """How far a partition has been read."""

    where: str
    count: int = 0
    """All records with lower numbers have been read."""

    def read_once(self, number: int) -> None:
        """Note a record of a reader that must get each one exactly once.

        Raises:
            WrongRecordsError: It is not the next one.
        """
        if number < self.count:
            raise WrongRecordsError(f"{self.where}: {number} is doubled, after {self.count - 1}")
        self.read(number)

    def read(self, number: int) -> None:
        """Note a record of a group, which may read one again after a rebalance.

        Raises:
            WrongRecordsError: Records before it were skipped.
        """
        if number > self.count:
            raise WrongRecordsError(f"{self.where}: {self.count} to {number - 1} are lost")
        self.count = max(self.count, number + 1)


@dataclass(slots=True)
class Places:
    """Where each record of one reading was found, if its offset does not follow from its number."""

    where: str
    found: dict[int, tuple[int, int]] = field(default_factory=dict)
    """The partition and the offset of each number."""

    def read(self, number: int, place: tuple[int, int]) -> None:
        """Note a record, which may have been read at the same place before.

        Raises:
            WrongRecordsError: It is at another place, too.
        """
        first = self.found.setdefault(number, place)
        if first != place:
            raise WrongRecordsError(f"{self.where}: {number} is doubled, at {first} and {place}")

    def check_complete(self, numbers: range) -> None:
        """Check that each of these numbers was read.

        Raises:
            WrongRecordsError: One was not.
        """
        if lost := [number for number in numbers if number not in self.found]:
            raise WrongRecordsError(
                f"{self.where}: {len(lost)} records are lost, from {lost[0]} to {lost[-1]}"
            )


@dataclass(slots=True)
class Shares:
    """Which records of a partition a share group has finished. It takes them in any order."""

    where: str
    count: int = 0
    """All records with lower numbers are finished. It stops at a record that is lost."""
    _ahead: set[int] = field(default_factory=set)
    """The finished records with higher numbers."""
    _uncertain: set[int] = field(default_factory=set)
    """The finished records of which it is unknown whether the broker got the acknowledgement."""

    def delivered(self, number: int) -> None:
        """Note that a member got a record.

        Raises:
            WrongRecordsError: The broker has confirmed earlier that this record was accepted.
        """
        is_finished = number < self.count or number in self._ahead
        if is_finished and number not in self._uncertain:
            raise WrongRecordsError(f"{self.where}: {number} was accepted, and came again")

    def accepted(self, number: int, *, is_confirmed: bool) -> None:
        """Note that a member has accepted a record, and whether the broker has confirmed that."""
        if is_confirmed:
            self._uncertain.discard(number)
        else:
            self._uncertain.add(number)
        if number >= self.count:
            self._ahead.add(number)
        while self.count in self._ahead:
            self._ahead.remove(self.count)
            self._uncertain.discard(self.count - UNCERTAIN_MAX)
            self.count += 1
