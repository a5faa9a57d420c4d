"""The rules that choose a partition's leader, or determine what the partition is waiting for.

    partition, brokers ──elect──▶ Election ──▶ partition_leaders   writes it to the metadata log
                                           └─▶ offline_reasons     explains it to the operator

`elect` returns the outcome of the first row below that applies. A replica is *active* if its broker
is neither fenced nor shutting down, and *complete* if it is in the ISR or is an eligible leader
replica. If several replicas qualify, the current leader stays, or else the first in the replica
list is elected.

     #  the partition                                                   outcome
     1  a replica in the ISR is active                                  IN_SYNC
     2  an eligible replica is active (E)                               ELIGIBLE
     3  an unclean election is allowed (U), and any replica is active   UNCLEAN
     4  a replica is in the ISR, or is eligible                         WAITS_FOR_COMPLETE_REPLICA
     5  the power has failed, and an awaited or active replica has not  WAITS_FOR_ENDS
        reported the end of its log since its broker registered
     6  the recovery applies (R), and the longest log is active         LONGEST_LOG
     7  the recovery applies                                            WAITS_FOR_LONGEST_LOG
     8  the last known leader may return (L), and is active             LAST_LEADER
     9  the last known leader may return                                WAITS_FOR_LAST_LEADER
    10  none of these                                                   WAITS_FOR_OPERATOR

    (E)  The high watermark does not advance while the ISR is below min.insync.replicas. A replica
         that leaves such an ISR still has every committed record, so it stays eligible (KIP-966).
    (U)  Allowed by unclean.leader.election.enable or by an explicit request.
         `unclean_recovery.best_of` picks the replica.
    (R)  Unclean recovery applies if a complete replica or the last leader lost power, and none of
         the replicas that it depends on came back with a damaged log or a stale or different disk.
         `unclean_recovery` explains which replicas are awaited.
    (L)  The last leader may return unless there is evidence that it lost records: its own report, a
         follower's report, a stale or different disk, or another replica with a longer log after a
         power failure.

An election is *unclean* in row 3, in row 6 if the log is known to lack committed records, and in
row 8 if the partition's only replica has a different log directory.

The broker's side is in `broker/replica/loss_verdict.py`, which decides when a replica reports lost
records and so stops being complete.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from controller.plan import unclean_recovery
from controller.plan.unclean_recovery import Brokers
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata.image import PartitionImage

MayLead = Callable[[NodeId], bool]


class Outcome(Enum):
    """Why a replica was elected, or why none was. The module docstring has the rules."""

    IN_SYNC = auto()
    ELIGIBLE = auto()
    UNCLEAN = auto()
    WAITS_FOR_COMPLETE_REPLICA = auto()
    WAITS_FOR_ENDS = auto()
    LONGEST_LOG = auto()
    WAITS_FOR_LONGEST_LOG = auto()
    LAST_LEADER = auto()
    WAITS_FOR_LAST_LEADER = auto()
    WAITS_FOR_OPERATOR = auto()


class Election(NamedTuple):
    """A leader, or the reason why there is none."""

    outcome: Outcome
    leader: NodeId = NO_NODE
    is_unclean: bool = False
    """Whether this election accepts the possible loss of committed records."""
    waits_for: tuple[NodeId, ...] = ()
    """The replicas that the election is waiting for.

    With WAITS_FOR_ENDS, it waits for all of them. With other outcomes, any one of them is enough.
    """
    lost: tuple[NodeId, ...] = ()
    """For WAITS_FOR_OPERATOR, the replicas whose data loss prevents an election, if known."""


def elect(
    partition: PartitionImage, brokers: Brokers, may_lead: MayLead, *, allows_unclean: bool = False
) -> Election:
    """Elect a leader using this module's rules, or report what the partition is waiting for.

    Args:
        may_lead: Returns whether a replica is active. It is separate from `brokers`, which does not
            yet reflect a broker that the current decision is fencing or unfencing.
    """
    leader = _complete_leader(partition, may_lead)
    if leader != NO_NODE:
        return Election(Outcome.IN_SYNC if leader in partition.isr else Outcome.ELIGIBLE, leader)
    if allows_unclean and (active := list(filter(may_lead, partition.replicas))):
        leader = unclean_recovery.best_of(partition, brokers, active)
        return Election(Outcome.UNCLEAN, leader, is_unclean=True)
    if complete := (*partition.isr, *partition.elr):
        return Election(Outcome.WAITS_FOR_COMPLETE_REPLICA, waits_for=complete)
    if missing := unclean_recovery.missing_ends(partition, brokers, may_lead):
        return Election(Outcome.WAITS_FOR_ENDS, waits_for=missing)
    if longest := unclean_recovery.longest_logs(partition):
        leader = next(filter(may_lead, longest), NO_NODE)
        if leader == NO_NODE:
            return Election(Outcome.WAITS_FOR_LONGEST_LOG, waits_for=longest)
        is_unclean = unclean_recovery.loses_records(partition.recovery, leader)
        return Election(Outcome.LONGEST_LOG, leader, is_unclean)
    if unclean_recovery.may_last_leader_return(partition):
        leader = partition.last_known_leader
        if not may_lead(leader):
            return Election(Outcome.WAITS_FOR_LAST_LEADER, waits_for=(leader,))
        return Election(Outcome.LAST_LEADER, leader, partition.awaits_unclean_election)
    lost = unclean_recovery.unfit(partition) or partition.lost
    return Election(Outcome.WAITS_FOR_OPERATOR, lost=lost)


def _complete_leader(partition: PartitionImage, may_lead: MayLead) -> NodeId:
    """Return an active ISR member, or else an active eligible replica, or else NO_NODE."""
    if partition.leader in partition.isr and may_lead(partition.leader):
        return partition.leader
    for complete in (partition.isr, partition.elr):
        for replica in partition.replicas:
            if replica in complete and may_lead(replica):
                return replica
    return NO_NODE
