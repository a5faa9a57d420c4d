"""Explains to the operator why a partition has no leader, and what to do about it.

This module only turns the result of `election.elect` into text, which appears in
`klamm topics describe`, `klamm why` and the active controller's log.
"""

from collections.abc import Collection

from controller.plan.assignment import excluding
from controller.plan.election import Election, Outcome, elect
from controller.plan.unclean_recovery import Brokers
from klamm.common.formatting import join_names
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata.image import EMPTY, PartitionImage

_NONE_IS_COMPLETE = "no replica is known to have all committed records"
_IF_RUNNING = "If a broker is already running, check its log for why it is fenced"
"""Extra advice for a broker that may in fact be running. The controllers cannot tell whether a
broker is down, cut off or still starting."""


def offline_reason(topic: str, partition: PartitionImage, brokers: Brokers) -> str:
    """Explain why a partition has no leader and what to do. Returns "" if it has a leader."""
    if partition.leader != NO_NODE:
        return ""
    active = [node for node in partition.replicas if node in brokers and brokers[node].active]
    return _explain(elect(partition, brokers, active.__contains__), topic, partition, active)


def lasting_offline_reason(topic: str, partition: PartitionImage) -> str:
    """Return a shorter `offline_reason` that stays true until the partition itself changes.

    Watches use this, because they send no event when only a broker's state changes.
    """
    if partition.leader != NO_NODE:
        return ""
    election = elect(partition, EMPTY.brokers, lambda _: False)
    if election.outcome is Outcome.WAITS_FOR_COMPLETE_REPLICA:
        return _explain(election, topic, partition, active=())
    return f"{_NONE_IS_COMPLETE}. Describe the topic to see what the election is waiting for"


def _explain(
    election: Election, topic: str, partition: PartitionImage, active: Collection[NodeId]
) -> str:
    start_any = f"Start {_any_of(election.waits_for)}. {_IF_RUNNING}"
    unclean = (
        "`kafka-leader-election --bootstrap-server … --election-type unclean "
        f"--topic {topic} --partition {partition.partition}` elects an active replica; any records "
        "it is missing will be lost"
    )
    last_resort = f"If a broker cannot come back, {unclean}"
    match election.outcome:
        case Outcome.WAITS_FOR_COMPLETE_REPLICA:
            return f"no active broker is known to have all committed records. {start_any}"
        case Outcome.WAITS_FOR_ENDS:
            advice = "A broker whose log has failed reports only after a restart"
            if inactive := excluding(election.waits_for, active):
                advice = f"Start {_all_of(inactive)}. {_IF_RUNNING}"
            return (
                "after a power failure, a failed disk or a restore, the election needs the log end "
                f"offset from {_all_of(election.waits_for)}. {advice}. {last_resort}"
            )
        case Outcome.WAITS_FOR_LONGEST_LOG:
            return (
                "after a power failure, a failed disk or a restore, the longest log is on a broker "
                f"that is not active. {start_any}. {last_resort}"
            )
        case Outcome.WAITS_FOR_LAST_LEADER:
            return f"the last leader is not active. {start_any}"
        case Outcome.WAITS_FOR_OPERATOR:
            if inactive := excluding(partition.replicas, active):
                unclean = f"Start {_all_of(inactive)} if you can. Then {unclean}"
            return (
                f"{_NONE_IS_COMPLETE}: {_all_of(election.lost) if election.lost else 'a broker'} "
                f"lost some, or came back with a replaced, stale or damaged disk. {unclean}"
            )
        case _:  # A failover that is written in parts has not reached this partition yet.
            return f"broker {election.leader} is about to be elected"


def _any_of(brokers: Collection[NodeId]) -> str:
    return f"broker {' or '.join(map(str, sorted(brokers)))}"


def _all_of(brokers: Collection[NodeId]) -> str:
    noun = "broker" if len(brokers) == 1 else "brokers"
    return f"{noun} {join_names([str(broker) for broker in sorted(brokers)])}"
