"""Decides whether a cluster kept its records.

The records of each partition are numbered 0, 1, 2, and so on. A `History` holds what the clients
observed during the run, and an `Audit` compares it with one read of the whole partition.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import StrEnum

from klamm.verify.number_set import NumberSet


class Acks(StrEnum):
    """The producer's `acks` setting. Only ALL uses idempotence."""

    ALL = "all"
    LEADER = "1"


class Verdict(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    """A violation was proven in at least one partition."""
    INCONCLUSIVE = "inconclusive"
    """No violation was proven, but a partition was not judged, or acknowledged no record."""


@dataclass(slots=True)
class History:
    """What the clients observed in one partition."""

    sent: int = 0
    """How many records were sent, which is also the number of the next record."""
    acknowledged: NumberSet = field(default_factory=NumberSet)
    consumed: NumberSet = field(default_factory=NumberSet)


@dataclass(frozen=True, slots=True, kw_only=True)
class Findings:
    """What the final read of one partition showed."""

    lost: NumberSet
    """The records that were acknowledged or consumed, and are now absent."""
    lost_after_consumed: int
    """How many of the lost records had been consumed."""
    duplicated: int
    """The number of extra copies."""
    reordered: int
    """How many acknowledged records came after an acknowledged record that was sent later."""

    def violates(self, acks: Acks) -> bool:
        """Whether the check fails. Without idempotence, retries can duplicate and reorder records
        on a correct cluster, so only a loss counts."""
        if acks is Acks.ALL:
            return bool(self.lost or self.duplicated or self.reordered)
        return bool(self.lost)


@dataclass(frozen=True, slots=True)
class NotJudged:
    """The final marker was not written and read back, so an absent record proves nothing."""

    reason: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionResult:
    partition: int
    history: History
    outcome: Findings | NotJudged
    longest_pause_ms: int


class Audit:
    """Compares one read of a partition with its history, which must no longer change."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._present = NumberSet()
        self._duplicated = 0
        self._reordered = 0
        self._highest_acknowledged = 0

    def read(self, numbers: Iterable[int]) -> None:
        """Process the numbers of the next records, in log order."""
        for number in numbers:
            if number in self._present:
                self._duplicated += 1
                continue
            self._present.add(number)
            # A write that its producer gave up on may arrive at any time, even after the writes of
            # the next producer. So order is promised only for acknowledged records.
            if number in self._history.acknowledged:
                if number < self._highest_acknowledged:
                    self._reordered += 1
                self._highest_acknowledged = max(self._highest_acknowledged, number)

    def findings(self) -> Findings:
        """The result, assuming that the whole partition has been read."""
        history = self._history
        return Findings(
            lost=(history.acknowledged | history.consumed) - self._present,
            lost_after_consumed=len(history.consumed - self._present),
            duplicated=self._duplicated,
            reordered=self._reordered,
        )


def decide(results: Iterable[PartitionResult], acks: Acks) -> Verdict:
    """Combine the results of all partitions. One proven violation outweighs everything else."""
    verdict = Verdict.PASSED
    for result in results:
        if isinstance(result.outcome, Findings) and result.outcome.violates(acks):
            return Verdict.FAILED
        if isinstance(result.outcome, NotJudged) or not result.history.acknowledged:
            verdict = Verdict.INCONCLUSIVE
    return verdict
