"""What replication promises about one partition, as predicates that know none of its mechanisms.

The sentences are in docs/development/replication-promise.md. The search of short histories
(`tests.sim.replication`) and the simulator of brokers (`tests.sim.brokers`) both tell a `Ledger`
what an observer can see, and it says which records a leader may not lack:

    committed ──an in-sync replica flushes it──▶ flushed ──a flush interval passes──▶ old
    may be lost                                  owed, with two exceptions            owed

With `log.flush.interval.messages=1` the flush interval is zero, so a record is old at once.

The search sees every step, so it also knows which complete replicas the faults have `Spared`. While
there is one, every committed record is owed, however young, and there is no exception.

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

    OLD_RECORDS = "a committed record is lost that was older than one flush interval"
    FLUSHED_RECORDS = "a committed record is lost that an in-sync replica had flushed"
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
    flushed_by: frozenset[NodeId] = frozenset()
    """The brokers that have had it on their disks while they were in sync."""
    is_old: bool = False
    """It was committed more than one flush interval ago."""
    is_excused: bool = False
    """A fault has come at a moment that the promise names as an exception."""


class Ledger(NamedTuple):
    """The committed records of one partition. Each method returns the ledger after an event."""

    debts: tuple[Debt, ...] = ()
    replaced: frozenset[NodeId] = frozenset()
    """The brokers that have got an older or emptied disk, and have not caught up since."""
    lost: frozenset[Record] = frozenset()
    """The committed records that a leader has lacked, as an exception or a young age allows."""

    def on_committed(self, records: Sequence[Record]) -> Self:
        """These records are below the leader's high watermark."""
        known = {debt.record for debt in self.debts}
        new = (Debt(record) for record in records if record not in known)
        return self._replace(debts=(*self.debts, *new))

    def on_flushed(self, broker: NodeId, records: Records) -> Self:
        """This broker is in sync, and has these records on its disk."""
        debts = (
            debt._replace(flushed_by=debt.flushed_by | {broker})
            if broker not in debt.flushed_by and debt.record in records
            else debt
            for debt in self.debts
        )
        return self._replace(debts=tuple(debts))

    def on_aged(self, records: Records) -> Self:
        """These records were committed more than one flush interval ago, and no power has failed
        since a leader was last seen to have them."""
        debts = (
            debt._replace(is_old=True) if debt.record in records else debt for debt in self.debts
        )
        return self._replace(debts=tuple(debts))

    def on_replicas_dropped(self, dropped: Collection[NodeId]) -> Self:
        """A move to fewer replicas, or a cancellation, has removed replicas while no other one got
        in sync. That is the exception "fewer replicas": what only they had flushed is not owed.
        It may be of any age if a remaining broker has just lost its disk."""
        debts: list[Debt] = []
        for debt in self.debts:
            others = debt.flushed_by - set(dropped)
            is_excused = debt.is_excused or bool(self.replaced and not others)
            debts.append(debt._replace(flushed_by=others, is_excused=is_excused))
        return self._replace(debts=tuple(debts))

    def on_moved(self, dropped: Collection[NodeId], later: Records) -> Self:
        """A move has removed replicas, because a new one has got in sync. That is the exception
        "the last moment of a move": the `later` records came after the new replica's backlog, so
        it does not count that the removed replicas had flushed them."""
        debts = (
            debt._replace(flushed_by=debt.flushed_by - set(dropped))
            if debt.record in later
            else debt
            for debt in self.debts
        )
        return self._replace(debts=tuple(debts))

    def on_power_failure(
        self, serving: Collection[NodeId], contradicted: Records = (), backlog: Records = ()
    ) -> Self:
        """One or more machines lose power. This excuses some losses, until a leader is seen.

        Args:
            serving: The brokers that run and are not fenced. If the processes of all complete
                replicas have been killed, only those that were so already then. The exception "a
                broker that was down": a young record is not owed if only others had flushed it.
            contradicted: The exception "a deposed leader that has just returned": the committed
                records that follow a place where another log has an uncommitted record with a
                later leader epoch, if its broker is not fenced, or was not when a complete replica
                failed.
            backlog: The exception "a recovered leader that is still flushing": the records that a
                leader from outside the ISR has had no time to flush yet. They count as young.
        """
        debts = (
            debt._replace(is_excused=True)
            if debt.record in contradicted
            or ((not debt.is_old or debt.record in backlog) and debt.flushed_by.isdisjoint(serving))
            else debt
            for debt in self.debts
        )
        return self._replace(debts=tuple(debts))

    def on_disk_replaced(self, broker: NodeId, kept: Records) -> Self:
        """A broker gets an older or emptied disk. `kept` are the records that any disk or page
        cache still has afterwards; no replication can save the others."""
        debts: list[Debt] = []
        for debt in self.debts:
            if debt.record in kept:
                others = debt.flushed_by - {broker}
                debts.append(debt._replace(flushed_by=others, is_old=debt.is_old and bool(others)))
        return self._replace(debts=tuple(debts), replaced=self.replaced | {broker})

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
            if debt.is_old:
                raise BrokenPromiseError(Promise.OLD_RECORDS, details)
            if debt.flushed_by:
                raise BrokenPromiseError(Promise.FLUSHED_RECORDS, details)
        return self._replace(debts=tuple(debts), replaced=self.replaced - {leader}, lost=lost)


class Spared(NamedTuple):
    """Which complete replicas no fault has harmed. A power failure, a failed log, and a failed or
    replaced disk harm a replica; kills, stops and fencing do not.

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


def check_deletion(leader: NodeId, saved_by: Collection[NodeId], record: Record) -> None:
    """Check a leader that serves a record for which DeleteRecords has succeeded.

    Args:
        saved_by: The leader that has responded, and the replicas that have been in sync for a
            moment since, with their present disks. Any other one may bring the record back: that
            is the exception "a replica that has missed a deletion".

    Raises:
        BrokenPromiseError: The leader is one of these.
    """
    if leader in saved_by:
        raise BrokenPromiseError(Promise.DELETIONS, f"broker {leader} serves {record}")
