"""What replication promises about one partition, as predicates that know none of its mechanisms.

The sentences are in docs/development/replication-promise.md. The search of short histories
(`tests.sim.replication`) and the simulator of brokers (`tests.sim.brokers`) both tell a `Ledger`
what an observer can see, and it says which records a leader may not lack.

Every committed record is owed at once, and a power failure excuses nothing. The exceptions need a
person's election, a replaced disk, or a disk that *forgets*: one that lies about fsync, or was last
written by the released version (commit 6beb3b15), which acknowledged records from memory.

The search sees every step, so it also knows which complete replicas the faults have `Spared`. While
there is one, there is no exception.

All values here are immutable, so that a search can compare them.
"""

from collections.abc import Collection, Container, Mapping, Sequence
from enum import Enum
from typing import NamedTuple, Self

from klamm.common.ids import Epoch, NodeId

Record = tuple[int, Epoch]
"""Its offset and its leader epoch, which identify it and all records before it."""
Records = Container[Record]


class Promise(Enum):
    """The parts of the promise. Each value says how that part is broken."""

    RECORDS = "a committed record is lost"
    RECOVERY = "a record that a disk has forgotten is lost, although an active broker had it"
    REBOOTS = "a power failure that has taken no flushed record is reported as a loss"
    SPARED_RECORDS = "a committed record is lost although a complete replica was spared"
    JOINING = "a replica joins the ISR without a committed record"
    OLD_DISKS = "an older or emptied disk leads without a person, and lacks another's records"
    ELECTIONS = "a person's election passes over a running log that contains all others"
    AGREEMENT = "replicas that are in sync have different committed records"
    DELETIONS = "records that were deleted are back"
    SETTLING = "all brokers are back, but the partition does not settle"
    ADVICE = "the reason that a partition has no leader is not true"


class BrokenPromiseError(AssertionError):
    """A history that users were promised would not happen."""

    def __init__(self, promise: Promise, details: str = "") -> None:
        super().__init__(f"{promise.value}: {details}" if details else promise.value)
        self.promise = promise


class Debt(NamedTuple):
    """A committed record, and what has happened to it since."""

    record: Record
    is_forgotten: bool = False
    """A disk has forgotten it, so that it may depend on an unclean recovery."""
    is_excused: bool = False
    """A fault has come at a moment that the promise names as an exception."""


class Ledger(NamedTuple):
    """The committed records of one partition. Each method returns the ledger after an event."""

    debts: tuple[Debt, ...] = ()
    replaced: frozenset[NodeId] = frozenset()
    """The brokers that have got an older or emptied disk, and have not caught up since."""
    lost: frozenset[Record] = frozenset()
    """The committed records that a leader has lacked, as an exception allows."""

    def on_committed(self, records: Sequence[Record]) -> Self:
        """These records are below the leader's high watermark."""
        known = {debt.record for debt in self.debts}
        new = (Debt(record) for record in records if record not in known)
        return self._replace(debts=(*self.debts, *new))

    def on_forgotten(self, taken: Records, rescued: Records) -> Self:
        """Disks forget records in a power failure.

        Args:
            taken: The records that any of these disks has lost.
            rescued: Those that are still on the disk of a broker that ran and was not fenced. The
                others may be lost, which includes the exception "a broker that was down".
        """
        debts: list[Debt] = []
        for debt in self.debts:
            if debt.record in taken:
                is_excused = debt.is_excused or debt.record not in rescued
                debts.append(Debt(debt.record, is_forgotten=True, is_excused=is_excused))
            else:
                debts.append(debt)
        return self._replace(debts=tuple(debts))

    def on_exception(self, records: Records) -> Self:
        """These records may be lost, until a leader is seen to have them. The observers use this
        for two exceptions:

        - "A deposed leader that has just returned", if there is an unclean recovery: the committed
          records that follow a place where another log has an uncommitted record with a later
          leader epoch, if its broker is not fenced, or was not when a complete replica failed.
        - "A recovered leader that is still flushing": the records that a leader from outside the
          ISR has had no time to flush before a power failure.
        """
        debts = (
            debt._replace(is_excused=True) if debt.record in records else debt
            for debt in self.debts
        )
        return self._replace(debts=tuple(debts))

    def on_replicas_dropped(self) -> Self:
        """A move or its cancellation has removed replicas. That is the exception "fewer replicas":
        they may have had the only copies of what another disk has just lost."""
        at_risk = {debt.record for debt in self.debts if debt.is_forgotten or self.replaced}
        return self.on_exception(at_risk)

    def on_disk_replaced(self, broker: NodeId, kept: Records) -> Self:
        """A broker gets an older or emptied disk. `kept` are the records that any disk or page
        cache still has afterwards; no replication can save the others. This disk may also have
        been the one that rescued a forgotten record."""
        debts = tuple(debt for debt in self.debts if debt.record in kept)
        ledger = self._replace(debts=debts, replaced=self.replaced | {broker})
        return ledger.on_exception({debt.record for debt in debts if debt.is_forgotten})

    def on_caught_up(self, broker: NodeId) -> Self:
        """A follower has got in sync."""
        return self._replace(replaced=self.replaced - {broker})

    def on_chosen_by_person(self, leader: NodeId, log: Records) -> Self:
        """A person, or `unclean.leader.election.enable`, has accepted a leader with this log."""
        debts = (debt for debt in self.debts if debt.record in log)
        return self._replace(debts=tuple(debts), replaced=self.replaced - {leader})

    def on_leader(self, leader: NodeId, log: Records, elsewhere: Records) -> Self:
        """A broker runs, and leads with this log. That the cluster has marked its election as
        unclean excuses nothing.

        The exception "lost records that come back": if it has a record that was lost, it cannot
        have the records of earlier epochs which were committed in the place of that one.

        Args:
            log: Its records, including those before its log start offset.
            elsewhere: The records in the logs of the other replicas.

        Raises:
            BrokenPromiseError: The leader lacks a record that is owed.
        """
        debts: list[Debt] = []
        lost = self.lost
        for debt in self.debts:
            if debt.record in log:
                debts.append(debt._replace(is_excused=False) if debt.is_excused else debt)
                continue
            lost |= {debt.record}
            is_displaced = any(other in log and other[1] > debt.record[1] for other in self.lost)
            if debt.is_excused or is_displaced:
                continue
            details = f"broker {leader} leads without {debt.record}"
            if leader in self.replaced and debt.record in elsewhere:
                raise BrokenPromiseError(Promise.OLD_DISKS, details)
            broken = Promise.RECOVERY if debt.is_forgotten else Promise.RECORDS
            raise BrokenPromiseError(broken, details)
        return self._replace(debts=tuple(debts), replaced=self.replaced - {leader}, lost=lost)


class Spared(NamedTuple):
    """Which complete replicas no fault has harmed. A failed log, a replaced disk and a disk that
    forgets harm a replica; kills, stops, fencing, power failures and failed disks do not.

    It does not read the controllers' list of eligible replicas, which is among the things to check.
    """

    replicas: frozenset[NodeId] = frozenset()
    """The unharmed replicas that have been in the ISR since it last could commit records."""
    harmed: frozenset[NodeId] = frozenset()
    """The brokers that have not started and sent their reports since they were harmed."""

    def on_harmed(self, broker: NodeId) -> Self:
        return self._replace(replicas=self.replicas - {broker}, harmed=self.harmed | {broker})

    def on_back(self, broker: NodeId) -> Self:
        """A broker has started, and has reported what it has lost."""
        return self._replace(harmed=self.harmed - {broker})

    def on_isr(self, isr: Collection[NodeId], assigned: Collection[NodeId], minimum: int) -> Self:
        """These replicas are in sync, among the assigned ones, with this `min.insync.replicas`."""
        can_commit = len(isr) >= min(minimum, len(assigned))
        former = () if can_commit else self.replicas.intersection(assigned)
        return self._replace(replicas=frozenset((*former, *isr)) - self.harmed)

    def on_log_given_up(self) -> Self:
        """A person has elected a leader, or a follower is back with committed records that were
        lost. So the replicas that were in sync no longer count as complete."""
        return self._replace(replicas=frozenset())


def check_complete(broker: NodeId, log: Records, ledger: Ledger, promise: Promise) -> None:
    """Check a log that must have every committed record.

    Raises:
        BrokenPromiseError: It lacks one, which breaks `promise`.
    """
    for debt in ledger.debts:
        if debt.record not in log:
            raise BrokenPromiseError(promise, f"broker {broker} lacks {debt.record}")


def check_election(chosen: NodeId, running: Mapping[NodeId, Sequence[Record]]) -> None:
    """Check a person's election, after all running brokers have had the time to report their logs.

    Args:
        running: The whole logs of the replicas on these brokers.

    Raises:
        BrokenPromiseError: One log contains all others, and the chosen one is shorter.
    """
    longest = max(running.values(), key=len)
    contains_all = all(log == longest[: len(log)] for log in running.values())
    if contains_all and len(running[chosen]) < len(longest):
        raise BrokenPromiseError(Promise.ELECTIONS, f"it takes broker {chosen}")


def check_agreement(committed: Mapping[NodeId, Sequence[Record]]) -> None:
    """Check the records below the high watermarks of the replicas that are in sync.

    Raises:
        BrokenPromiseError: Two of them have different records at the same offset.
    """
    longest = max(committed.values(), key=len, default=())
    if any(log != longest[: len(log)] for log in committed.values()):
        raise BrokenPromiseError(Promise.AGREEMENT, f"brokers {sorted(committed)}")


def check_deletion(leader: NodeId, replaced: Collection[NodeId], record: Record) -> None:
    """Check a leader that serves a record for which DeleteRecords has succeeded, although there
    was no unclean election or recovery since.

    Args:
        replaced: The brokers that have got an older or emptied disk since.

    Raises:
        BrokenPromiseError: The leader is not one of these.
    """
    if leader not in replaced:
        raise BrokenPromiseError(Promise.DELETIONS, f"broker {leader} serves {record}")
