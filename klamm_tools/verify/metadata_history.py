"""Decides whether the controller quorum kept its metadata, and answered reads with all of it.

The check makes changes 1, 2, 3, and so on. Each sets a config of its topic to the change's number.
With a single config, change 11 would hide the loss of changes 5 to 10. So odd and even changes go
to different configs, and a read after change 11 would show 11 and 4 instead of 11 and 10.

A read *misses* a change that was acknowledged or seen before the read began, but that it does not
contain. Any miss fails the check. What happens next only decides how it is reported. Each change is
conditional on the read before it, so if the change is accepted, that read showed the quorum's real
state, and the changes that it missed are *lost*. Any other read with a miss was *stale*.

During a failover, the next change is often stuck, so there is no new change to miss. But the log
keeps growing, and each response says up to which offset it includes the log. A read is therefore
also stale if its offset is lower than that of a read that had finished before it began.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import chain
from typing import NamedTuple

from klamm_tools.verify.number_set import NumberSet


class LatestChanges(NamedTuple):
    """The latest even and odd change, so that `number % 2` is an index. 0 stands for none."""

    even: int = 0
    odd: int = 0


class Expected(NamedTuple):
    """What a read must contain, given everything that had finished before it began."""

    numbers: LatestChanges
    offset: int


class ReadResult(NamedTuple):
    """The response to a linearizable read."""

    controller_id: int
    offset: int
    """The end offset of the metadata in the response."""
    numbers: LatestChanges | None
    """None if the read did not find the topic."""


class MissedChanges(NamedTuple):
    """The changes that one read should have contained, but did not."""

    even: range
    odd: range
    is_topic_missing: bool

    @property
    def has_any(self) -> bool:
        return bool(self.even or self.odd or self.is_topic_missing)


@dataclass(frozen=True, slots=True, kw_only=True)
class MetadataFindings:
    acknowledged: int
    """How many changes were acknowledged."""
    lost: NumberSet
    stale_reads: int
    is_topic_lost: bool
    not_judged: str | None
    """Why there was no final read, or None if there was one."""

    @property
    def violates(self) -> bool:
        return bool(self.lost or self.stale_reads or self.is_topic_lost)


@dataclass(frozen=True, slots=True)
class NotChecked:
    """No change was attempted, so the verdict covers only records."""

    reason: str


class MetadataHistory:
    """The changes and reads of one check. Reads may overlap with each other and with changes."""

    def __init__(self) -> None:
        self.acknowledged = 0
        """How many changes have been acknowledged."""
        self.stale_controller_ids: set[int] = set()
        """The controllers at which a read has missed something. If any has, the check will fail."""
        self._numbers = LatestChanges()
        self._offset = 0
        self._stale_offset_reads = 0
        """How many reads had too low an offset, although they missed none of the changes."""
        self._misses = Counter[MissedChanges]()
        self._lost: set[int] = set()
        self._is_topic_lost = False

    @property
    def next_number(self) -> int:
        """The change to make next. After an unknown outcome, it stays the same until it is seen."""
        return max(self._numbers) + 1

    @property
    def expected(self) -> Expected:
        """What a read that begins now must contain."""
        return Expected(self._numbers, self._offset)

    def on_read(self, expected: Expected, result: ReadResult) -> MissedChanges:
        """Judge a linearizable read.

        Args:
            expected: The value of `self.expected` before the read was sent.
            result: What the read returned.
        """
        even, odd = result.numbers or LatestChanges()
        missed = MissedChanges(
            even=range(expected.numbers.even, even, -2),
            odd=range(expected.numbers.odd, odd, -2),
            is_topic_missing=result.numbers is None,
        )
        if missed.has_any:
            self._misses[missed] += 1
            self.stale_controller_ids.add(result.controller_id)
        elif result.offset < expected.offset:
            self._stale_offset_reads += 1
            self.stale_controller_ids.add(result.controller_id)
        self._offset = max(self._offset, result.offset)
        if self.next_number in (even, odd):  # Its acknowledgement is late, or will never arrive.
            self._expect(self.next_number)
        return missed

    def on_acknowledged(self, number: int, missed: MissedChanges) -> None:
        """Record a change. `missed` is the result of the read that it was conditional on."""
        self.acknowledged += 1
        self._expect(number)
        self._lost.update(missed.even, missed.odd)
        if missed.has_any:
            # The log itself has become shorter, so the reads that follow are not stale.
            self._offset = 0

    def on_topic_lost(self) -> None:
        """Record that the final read did not find the topic. All changes were lost with it."""
        self._is_topic_lost = True
        self._lost.update(range(1, self.next_number))

    def findings(self, not_judged: str | None = None) -> MetadataFindings:
        """The result so far. Pass `not_judged`, a reason, unless there has been a final read."""
        stale_reads = sum(
            count for missed, count in self._misses.items() if not self._is_lost(missed)
        )
        return MetadataFindings(
            acknowledged=self.acknowledged,
            lost=NumberSet(range(number, number + 1) for number in self._lost),
            stale_reads=stale_reads + self._stale_offset_reads,
            is_topic_lost=self._is_topic_lost,
            not_judged=not_judged,
        )

    def _is_lost(self, missed: MissedChanges) -> bool:
        if missed.is_topic_missing and not self._is_topic_lost:
            return False
        return all(number in self._lost for number in chain(missed.even, missed.odd))

    def _expect(self, number: int) -> None:
        if number % 2:
            self._numbers = self._numbers._replace(odd=number)
        else:
            self._numbers = self._numbers._replace(even=number)
