"""Unclean recovery: electing the longest log after all complete replicas lost power (KIP-966).

A *complete* replica is one in the ISR or among the eligible leader replicas. Recovery works like
this:

- It starts when a complete replica reports a power failure. That replica, and every replica whose
  broker was running at the time, becomes *awaited*.
- Brokers report where their logs end. Once every awaited or active replica has reported, the
  longest log is elected.
- If a follower later turns out to have committed records that the new leader lacks, recovery runs
  again with that follower's log included.

A log's *length* is the leader epoch of its last batch, followed by its end offset. However, a
broker that was already down does not win on its epoch alone (see `_longest`). The election counts
as unclean if the winning log lacks records that are known to have been committed.

A complete or awaited replica is *unfit* if it comes back damaged or with a stale or different disk.
It may have had more records than any other, so recovery does not apply. `election` lists the rules
that are used instead, and `best_of` picks the replica for an explicit unclean election.

All the state is in the metadata (`PartitionImage.recovery`), so recovery needs no timers and
survives a controller failover. See docs/decisions/033-eligible-leader-replicas.md.
"""

from collections.abc import Callable, Collection, Iterable

from controller.plan.assignment import excluding
from klamm.common.ids import LOG_START, NO_EPOCH, NO_NODE, Epoch, NodeId, Offset
from klamm.common.persistent_map import Map
from klamm.metadata.image import BrokerImage, PartitionImage
from klamm.metadata.records import LogEnd, UncleanRecovery

Brokers = Map[NodeId, BrokerImage]

Length = tuple[Epoch, Offset]
"""The sort key for comparing logs: the last batch's leader epoch, then the log end offset."""

UNKNOWN_LENGTH: Length = NO_EPOCH, LOG_START
"""The length of a log whose end was not reported: it counts as empty."""

OUTDATED = Offset(-1)
"""A broker epoch that matches no registration, used to mark a reported log end as stale."""


# Updating the recovery state.


def with_awaited(recovery: UncleanRecovery, replicas: Iterable[NodeId]) -> UncleanRecovery:
    """Make unclean recovery wait for these replicas, starting a recovery if necessary."""
    return recovery._replace(awaited=tuple(sorted({*recovery.awaited, *replicas})))


def with_end(recovery: UncleanRecovery, end: LogEnd) -> UncleanRecovery:
    """Record a replica's log end, replacing its earlier report.

    Earlier damage and the highest high watermark are kept, because the broker may have forgotten
    them after another restart.
    """
    for former in recovery.ends:
        if former.replica == end.replica:
            end = end._replace(
                high_watermark=max(end.high_watermark, former.high_watermark),
                is_damaged=end.is_damaged or former.is_damaged,
            )
    others = (other for other in recovery.ends if other.replica != end.replica)
    return recovery._replace(ends=tuple(sorted((*others, end))))


def with_outdated_end(recovery: UncleanRecovery, replica: NodeId) -> UncleanRecovery:
    """Mark a replica's reported log end as stale, so that it must report again."""
    ends = (
        end._replace(broker_epoch=OUTDATED) if end.replica == replica else end
        for end in recovery.ends
    )
    return recovery._replace(ends=tuple(ends))


def with_unfit(recovery: UncleanRecovery, replica: NodeId) -> UncleanRecovery:
    """Record that a replica came back damaged, or with a stale or different disk."""
    return recovery._replace(
        awaited=excluding(recovery.awaited, (replica,)),
        unfit=tuple(sorted({*recovery.unfit, replica})),
    )


def without(recovery: UncleanRecovery, removed: Collection[NodeId]) -> UncleanRecovery:
    """Forget replicas that a reassignment has removed."""
    return recovery._replace(
        awaited=excluding(recovery.awaited, removed),
        unfit=excluding(recovery.unfit, removed),
        ends=tuple(end for end in recovery.ends if end.replica not in removed),
    )


# Decisions.


def is_in_progress(partition: PartitionImage) -> bool:
    """Whether unclean recovery applies: power failures alone have left no complete replica."""
    is_incomplete = not partition.isr and not partition.elr
    return is_incomplete and bool(partition.recovery.awaited) and not unfit(partition)


def unfit(partition: PartitionImage) -> tuple[NodeId, ...]:
    """Return the replicas that prevent recovery because their log is damaged or their disk changed.

    A replica that was neither running nor eligible at the time of the power failure does not count.
    """
    recovery = partition.recovery
    damaged = {end.replica for end in recovery.ends if end.is_damaged}
    return tuple(sorted({*damaged.intersection(recovery.awaited), *recovery.unfit}))


def is_trusted_last_leader(partition: PartitionImage, replica: NodeId) -> bool:
    """Whether this replica is the last known leader and nothing casts doubt on its log.

    Such a replica can be re-elected even if it is not eligible, so a power failure or stale disk
    must be recorded for it.
    """
    if replica != partition.last_known_leader or partition.awaits_unclean_election:
        return False
    doubted = (*partition.lost, *partition.recovery.awaited, *partition.recovery.unfit)
    return replica in partition.replicas and replica not in doubted


def unreported(recovery: UncleanRecovery) -> tuple[NodeId, ...]:
    """Return the replicas that recovery is waiting for and that have not reported a log end."""
    return excluding(recovery.awaited, [end.replica for end in recovery.ends])


def with_current_ends(recovery: UncleanRecovery, brokers: Brokers) -> UncleanRecovery:
    """Drop the reports of brokers that have re-registered, whose logs may now be shorter."""
    ends = (
        end
        for end in recovery.ends
        if end.replica in brokers and brokers[end.replica].broker_epoch == end.broker_epoch
    )
    return recovery._replace(ends=tuple(ends))


def lengths(recovery: UncleanRecovery) -> dict[NodeId, Length]:
    """Return the length of each log whose end has been reported.

    A log that was emptied and reset to its leader's start offset has no last epoch. If that replica
    is awaited, it was following the last leader. It is therefore given the newest epoch among the
    awaited logs, so that only end offsets are compared. Other logs' epochs are used only if no
    awaited log has one, since those logs may hold abandoned records.
    """
    ends = recovery.ends
    with_epoch = [end for end in ends if end.last_epoch != NO_EPOCH]
    awaited = [end for end in with_epoch if end.replica in recovery.awaited]
    newest = max((end.last_epoch for end in awaited or with_epoch), default=NO_EPOCH)
    found: dict[NodeId, Length] = {}
    for end in ends:
        was_reset = end.last_epoch == NO_EPOCH and end.offset > LOG_START
        is_current = was_reset and end.replica in recovery.awaited
        found[end.replica] = newest if is_current else end.last_epoch, end.offset
    return found


def missing_ends(
    partition: PartitionImage, brokers: Brokers, is_active: Callable[[NodeId], bool]
) -> tuple[NodeId, ...]:
    """Return the awaited or active replicas that must still report their log end."""
    recovery = partition.recovery
    if not recovery.awaited:
        return ()
    active = filter(is_active, partition.replicas)
    return unreported(with_awaited(with_current_ends(recovery, brokers), active))


def longest_logs(partition: PartitionImage) -> tuple[NodeId, ...]:
    """Return the replicas that are tied for the longest log, in replica order.

    The result is empty unless recovery applies and every awaited replica has reported its log end.
    While a broker restarts, its previous report still counts. Otherwise, a shorter log could be
    elected in the meantime.
    """
    recovery = partition.recovery
    if not is_in_progress(partition) or unreported(recovery):
        return ()
    reported = lengths(recovery)
    intact = {end.replica: reported[end.replica] for end in recovery.ends if not end.is_damaged}
    longest = _longest(partition, intact)
    return tuple(replica for replica in partition.replicas if intact.get(replica) == longest)


def _longest(partition: PartitionImage, intact: dict[NodeId, Length]) -> Length:
    """Return the length (last epoch and end offset) of the log that recovery should elect.

    A later epoch does not prove that a log has all committed records, because a leader commits
    records of earlier epochs without writing one of its own (figure 8 of the Raft paper). So a
    replica whose broker was down at the power failure wins by its later epoch in only two cases:

    - All the awaited logs are empty.
    - The replica's last record, or a record beyond the longest awaited log, is committed, and no
      unclean election has since discarded that record.

    It is not enough that the awaited logs lack committed records, since this replica may lack them,
    too.
    """
    recovery = partition.recovery
    last_epoch, offset = max(intact[replica] for replica in recovery.awaited)
    if offset == LOG_START:
        return max(intact.values())
    committed = {
        end.replica
        for end in recovery.ends
        if end.high_watermark >= min(end.offset, offset + 1)
        and end.last_epoch >= partition.unclean_epoch
    }
    return max(
        length
        for replica, length in intact.items()
        if length[0] <= last_epoch or replica in committed
    )


def best_of(partition: PartitionImage, brokers: Brokers, replicas: Collection[NodeId]) -> NodeId:
    """Return the best of these replicas for an unclean election, or NO_NODE if there are none.

    The longest log normally wins. However, a log is passed over if another log has committed
    records at every one of its offsets. Its later epoch must then come from a leader that had lost
    records, or from records that were never committed.
    """
    reported = lengths(with_current_ends(partition.recovery, brokers))
    # An unclean election or recovery may have discarded earlier records and reused their offsets.
    discarded_before = max(partition.unclean_epoch, partition.recovery_epoch)
    committed = {
        reported[end.replica]: min(end.offset, end.high_watermark)
        for end in sorted(partition.recovery.ends, key=lambda end: end.high_watermark)
        if end.replica in replicas
        and end.replica in reported
        and end.last_epoch >= discarded_before
    }

    def rank(replica: NodeId) -> tuple[bool, Length, bool, bool]:
        # With no reported log end, a replica that lost records could be empty, so it ranks lower.
        own = reported.get(replica, UNKNOWN_LENGTH)
        is_covered = any(length != own and own[1] <= up_to for length, up_to in committed.items())
        is_last = replica == partition.last_known_leader
        return not is_covered, own, replica not in partition.lost, is_last

    return max(replicas, key=rank, default=NO_NODE)


def may_last_leader_return(partition: PartitionImage) -> bool:
    """Whether the last known leader may be re-elected when unclean recovery does not apply.

    It may, unless there is evidence that it lost records, such as another replica having a longer
    log after a power failure. The caller must first check `missing_ends`.
    """
    last = partition.last_known_leader
    recovery = partition.recovery
    if last not in partition.replicas or last in partition.lost or recovery.witness != NO_NODE:
        return False
    for own in (end for end in recovery.ends if end.replica == last):
        reported = lengths(recovery)
        is_shorter = bool(recovery.awaited) and reported[last] < max(reported.values())
        return own.offset >= own.high_watermark and not is_shorter
    return True


def loses_records(recovery: UncleanRecovery, leader: NodeId) -> bool:
    """Whether this leader's log is known to lack committed records."""
    if recovery.witness not in (NO_NODE, leader):
        return True
    (own,) = (end for end in recovery.ends if end.replica == leader)
    return any(own.offset < end.high_watermark for end in recovery.ends)
