"""Decides whether a cluster kept its records, and combines all results into the verdict.

The records of each partition are numbered 0, 1, 2, and so on. A `History` holds what the clients
observed during the run, and an `Audit` compares it with one read of the whole partition.
"""

from collections import defaultdict
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from klamm_tools.verify.metadata_history import MetadataFindings, NotChecked
from klamm_tools.verify.number_set import NumberSet
from klamm_tools.verify.replicas import Replica


class Acks(StrEnum):
    """The producer's `acks` setting. Only ALL uses idempotence."""

    ALL = "all"
    LEADER = "1"


class Verdict(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    """A violation was proven in a partition, in one of its replicas, or in the metadata."""
    INCONCLUSIVE = "inconclusive"
    """No violation was proven, but something could not be judged, or acknowledged nothing."""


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
    """The number of extra copies within one producer epoch."""
    resent: int
    """The number of extra copies from another epoch. The client is responsible for these: once it
    has bumped its epoch, no broker can recognize its retries (KIP-360)."""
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
    replicas: Sequence[Replica]
    longest_pause_ms: int


class Audit:
    """Compares one read of a partition with its history, which must no longer change."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._present = NumberSet()
        self._by_epoch: defaultdict[Hashable, NumberSet] = defaultdict(NumberSet)
        self._duplicated = 0
        self._resent = 0
        self._reordered = 0
        self._highest_acknowledged = 0

    def read(self, numbers: Iterable[int], producer_epoch: Hashable) -> None:
        """Process the numbers of the next records, in log order. `producer_epoch` stands for the
        producer id and epoch of their batch."""
        epoch_numbers = self._by_epoch[producer_epoch]
        for number in numbers:
            if number in epoch_numbers:
                self._duplicated += 1
                continue
            epoch_numbers.add(number)
            if number in self._present:
                self._resent += 1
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
            resent=self._resent,
            reordered=self._reordered,
        )


def judge_records(result: PartitionResult, acks: Acks) -> Verdict:
    """The verdict on the log of one partition's leader."""
    if isinstance(result.outcome, NotJudged):
        return Verdict.INCONCLUSIVE
    if result.outcome.violates(acks):
        return Verdict.FAILED
    return Verdict.PASSED if result.history.acknowledged else Verdict.INCONCLUSIVE


def judge_replica(replica: Replica) -> Verdict:
    """The verdict on one replica. One that is down or out of sync promises nothing, and passes."""
    if replica.violates:
        return Verdict.FAILED
    return Verdict.PASSED if replica.is_settled else Verdict.INCONCLUSIVE


def judge_metadata(metadata: MetadataFindings | NotChecked) -> Verdict:
    """The verdict on the metadata. If it was not checked, the records decide alone."""
    if isinstance(metadata, NotChecked):
        return Verdict.PASSED
    if metadata.violates:
        return Verdict.FAILED
    if metadata.not_judged is not None or not metadata.acknowledged:
        return Verdict.INCONCLUSIVE
    return Verdict.PASSED


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """Combine verdicts. One proven violation outweighs everything else."""
    order = (Verdict.PASSED, Verdict.INCONCLUSIVE, Verdict.FAILED)
    return max(verdicts, key=order.index, default=Verdict.PASSED)
