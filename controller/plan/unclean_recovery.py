"""Compares the logs of a partition whose complete replicas have all lost power (KIP-966).

    a complete replica reports a power failure ──▶ the recovery begins: it awaits that replica, and
                                                   all whose brokers ran when it lost power
    brokers report where their logs end ─────────▶ when all that are awaited or active have, the
                                                   longest log leads
    a follower has committed records that ───────▶ the recovery runs again, with that log
    this leader lacks

Logs are compared by the leader epoch of their last batch, and then by their end offset. But a
broker that was down does not win by its epoch alone, and `best_of` ranks logs for a person. The
election counts as unclean if the longest log lacks records that are known to have been committed.

The recovery does not apply if a replica is damaged or has another disk, since that one may have had
more than all others. `election` has the table that says which rule decides.

All its state is in the metadata (`PartitionImage.recovery`), so it needs no timer, and a new active
controller goes on with it. See docs/decisions/033-eligible-leader-replicas.md.
"""

from collections.abc import Callable, Collection, Iterable

from controller.plan.assignment import excluding
from klamm.common.ids import LOG_START, NO_EPOCH, NO_NODE, Epoch, NodeId, Offset
from klamm.common.metadata.image import BrokerImage, PartitionImage
from klamm.common.metadata.records import LogEnd, UncleanRecovery
from klamm.common.persistent_map import Map

Brokers = Map[NodeId, BrokerImage]

Length = tuple[Epoch, Offset]
"""What logs are compared by."""

UNKNOWN_LENGTH: Length = NO_EPOCH, LOG_START
"""The length of a log whose end was not reported: it counts as empty."""

OUTDATED = Offset(-1)
"""A broker epoch that no registration has."""


# Changes of a recovery.


def awaiting(recovery: UncleanRecovery, replicas: Iterable[NodeId]) -> UncleanRecovery:
    """Begin a recovery that awaits these replicas, or let it await them too."""
    return recovery._replace(awaited=tuple(sorted({*recovery.awaited, *replicas})))


def with_end(recovery: UncleanRecovery, end: LogEnd) -> UncleanRecovery:
    """Replace the end of a replica. Damage and committed offsets stay known: after another start,
    its broker may have no sign of them."""
    for former in recovery.ends:
        if former.replica == end.replica:
            end = end._replace(
                high_watermark=max(end.high_watermark, former.high_watermark),
                is_damaged=end.is_damaged or former.is_damaged,
            )
    others = (other for other in recovery.ends if other.replica != end.replica)
    return recovery._replace(ends=tuple(sorted((*others, end))))


def with_outdated_end(recovery: UncleanRecovery, replica: NodeId) -> UncleanRecovery:
    """Treat the end of a replica as if its broker had registered again."""
    ends = (
        end._replace(broker_epoch=OUTDATED) if end.replica == replica else end
        for end in recovery.ends
    )
    return recovery._replace(ends=tuple(ends))


def with_unfit(recovery: UncleanRecovery, replica: NodeId) -> UncleanRecovery:
    """Note that a replica which was complete or awaited is back with damage, or with an older or
    another disk."""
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


def is_under_way(partition: PartitionImage) -> bool:
    """Whether the recovery chooses the next leader, because nothing but power failures has left the
    partition without a complete replica."""
    is_incomplete = not partition.isr and not partition.elr
    return is_incomplete and bool(partition.recovery.awaited) and not unfit(partition)


def unfit(partition: PartitionImage) -> tuple[NodeId, ...]:
    """The replicas that keep the recovery from applying, because they are damaged or have another
    disk. One that was down at the power failure, and not eligible, does not count."""
    recovery = partition.recovery
    damaged = {end.replica for end in recovery.ends if end.is_damaged}
    return tuple(sorted({*damaged.intersection(recovery.awaited), *recovery.unfit}))


def is_trusted_last_leader(partition: PartitionImage, replica: NodeId) -> bool:
    """Whether a replica is the last known leader, and nothing is recorded that would keep it from
    returning. Its power failure or older disk then matters even if it is not eligible."""
    if replica != partition.last_known_leader or partition.awaits_unclean_election:
        return False
    doubted = (*partition.lost, *partition.recovery.awaited, *partition.recovery.unfit)
    return replica in partition.replicas and replica not in doubted


def silent(recovery: UncleanRecovery) -> tuple[NodeId, ...]:
    """The awaited replicas that have not reported an end."""
    return excluding(recovery.awaited, [end.replica for end in recovery.ends])


def with_current_ends(recovery: UncleanRecovery, brokers: Brokers) -> UncleanRecovery:
    """Leave out the ends whose brokers have registered again: these logs may be shorter now."""
    ends = (
        end
        for end in recovery.ends
        if end.replica in brokers and brokers[end.replica].broker_epoch == end.broker_epoch
    )
    return recovery._replace(ends=tuple(ends))


def lengths(recovery: UncleanRecovery) -> dict[NodeId, Length]:
    """The length of each log whose end was reported.

    An empty log that was reset to its leader's start has no epoch. If it is awaited, it has
    followed the last leader, so it is compared with the other awaited logs by its end offset alone.
    It gets the epoch of any other log only if none of these has one: that log may be given up.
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
    """The awaited or active replicas that have yet to report their ends after a power failure."""
    recovery = partition.recovery
    if not recovery.awaited:
        return ()
    active = filter(is_active, partition.replicas)
    return silent(awaiting(with_current_ends(recovery, brokers), active))


def longest_logs(partition: PartitionImage) -> tuple[NodeId, ...]:
    """The replicas that the recovery may elect, in the partition's order. Empty unless the recovery
    is under way, and each awaited replica has reported an end.

    A log keeps its rank while its broker restarts, until the broker reports a new end. Otherwise a
    shorter log would be elected in that moment.
    """
    recovery = partition.recovery
    if not is_under_way(partition) or silent(recovery):
        return ()
    reported = lengths(recovery)
    intact = {end.replica: reported[end.replica] for end in recovery.ends if not end.is_damaged}
    longest = _longest(partition, intact)
    return tuple(replica for replica in partition.replicas if intact.get(replica) == longest)


def _longest(partition: PartitionImage, intact: dict[NodeId, Length]) -> Length:
    """The length of the log that a recovery elects.

    A later epoch does not prove that a log has all committed records, because a leader commits
    records of earlier epochs without writing one of its own (figure 8 of the Raft paper). So a
    replica whose broker was down at the power failure wins by its later epoch in only two cases:

    - All awaited logs are empty.
    - The replica's last record, or a record beyond the longest awaited log, is committed, and no
      unclean election has given up that record.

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
    """The one of these replicas that an unclean election takes; NO_NODE if there is none.

    That is the longest log, so one that contains all others wins. But a log is passed over if
    another one has committed records at all its offsets: its later epoch is then that of a leader
    which had lost records, or of records that were never committed.
    """
    reported = lengths(with_current_ends(partition.recovery, brokers))
    # Records from before such an election may have been given up, and their offsets used again.
    given_up_before = max(partition.unclean_epoch, partition.recovery_epoch)
    committed = {
        reported[end.replica]: min(end.offset, end.high_watermark)
        for end in sorted(partition.recovery.ends, key=lambda end: end.high_watermark)
        if end.replica in replicas and end.replica in reported and end.last_epoch >= given_up_before
    }

    def rank(replica: NodeId) -> tuple[bool, Length, bool, bool]:
        # Without a reported end, a replica that has lost records may have lost all.
        own = reported.get(replica, UNKNOWN_LENGTH)
        is_covered = any(length != own and own[1] <= up_to for length, up_to in committed.items())
        is_last = replica == partition.last_known_leader
        return not is_covered, own, replica not in partition.lost, is_last

    return max(replicas, key=rank, default=NO_NODE)


def may_last_leader_return(partition: PartitionImage) -> bool:
    """Whether the last known leader may lead again where the recovery does not apply: nothing shows
    that it has lost records, such as another replica's longer log after a power failure. The
    caller has checked that no ends are missing."""
    last = partition.last_known_leader
    recovery = partition.recovery
    if last not in partition.replicas or last in partition.lost or recovery.witness != NO_NODE:
        return False
    for own in (end for end in recovery.ends if end.replica == last):
        reported = lengths(recovery)
        is_outdone = bool(recovery.awaited) and reported[last] < max(reported.values())
        return own.offset >= own.high_watermark and not is_outdone
    return True


def loses_records(recovery: UncleanRecovery, leader: NodeId) -> bool:
    """Whether this leader's log is known to lack committed records."""
    if recovery.witness not in (NO_NODE, leader):
        return True
    (own,) = (end for end in recovery.ends if end.replica == leader)
    return any(own.offset < end.high_watermark for end in recovery.ends)
