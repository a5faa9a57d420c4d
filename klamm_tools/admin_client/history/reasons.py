"""Infers why the controller made a decision.

The log records only who sent which request. An AlterPartition request, for example, can mean that a
follower caught up, that it fell behind, or that the leader resigned. The changes show which.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from klamm.common.ids import NO_NODE
from klamm_tools.admin_client.history.entries import (
    Attribute,
    Broker,
    BrokerState,
    Caveat,
    Change,
    Controller,
    LogEndOf,
    Reason,
    ReasonKind,
    Requester,
    User,
)

if TYPE_CHECKING:
    from klamm.v1 import metadata_pb2 as pb


def requester_of(principal: str) -> Requester:
    """Parse a principal from the metadata log, such as `Broker:2` or `User:alice`."""
    kind, _, name = principal.partition(":")
    if name.isdecimal() and kind in ("Broker", "Controller"):
        return Broker(int(name)) if kind == "Broker" else Controller(int(name))
    return User(name)


def reason_for(requester: Requester | None, request: str, changes: Sequence[Change]) -> Reason:
    """Infer the reason for a decision from its request and the changes that it made."""
    brokers = tuple(change.subject for change in changes if isinstance(change.subject, Broker))
    match requester, request:
        case _, "AlterPartition":
            return _isr_change_reason(requester, changes)
        case Controller(), "ElectLeaders":
            isrs = tuple((change.subject, Attribute.ISR) for change in changes)
            return Reason(ReasonKind.PREFERRED_REPLICA_IN_SYNC, sources=isrs)
        case Broker(), "FenceBroker":
            return Reason(ReasonKind.NOT_READY)
        case Controller(), "FenceBroker":
            states = {change.before for change in changes if change.field is Attribute.STATE}
            if states == {BrokerState.CONTROLLED_SHUTDOWN}:
                return _after_state_change(ReasonKind.SHUT_DOWN, brokers)
        case _, "ReportLostReplicas":
            if any(isinstance(change.field, LogEndOf) for change in changes):
                return Reason(ReasonKind.LOG_ENDS_REPORTED)
        case _, "RegisterBroker" if _replaces_unfenced_process(changes):
            return Reason(ReasonKind.RESTARTED, brokers)
        case _, "RegisterBroker" | "UnfenceBroker":
            return _after_state_change(ReasonKind.REQUESTED, brokers)
    return Reason(ReasonKind.REQUESTED, brokers)


def caveats_of(events: "Sequence[pb.WatchEvent]") -> Iterator[Caveat]:
    """Yield anything unusual about the partition leader elections in a decision's records."""
    changes = [change for event in events for change in event.record.partition_change.changes]
    unclean_leaders = {change.leader for change in changes if change.unclean}
    if NO_NODE in unclean_leaders:
        yield Caveat.NEW_LOG_DIRECTORY
        return
    if any(change.recovered for change in changes):
        yield Caveat.LONGEST_LOG
    if unclean_leaders:
        yield Caveat.UNCLEAN


def _replaces_unfenced_process(changes: Sequence[Change]) -> bool:
    """Whether a registration is the first sign that the broker's previous process has ended."""
    states = {change.before for change in changes if change.field is Attribute.STATE}
    if states == {None}:
        # The log was compacted since the broker last changed state. Only the registration of an
        # unfenced broker hands its partitions to other leaders.
        moves = (change for change in changes if change.is_partition_leader_change)
        return any(change.before != NO_NODE for change in moves)
    return not states.isdisjoint({BrokerState.ACTIVE, BrokerState.CONTROLLED_SHUTDOWN})


def _isr_change_reason(leader: Requester | None, changes: Sequence[Change]) -> Reason:
    joined = dict[Broker, None]()
    left = dict[Broker, None]()
    is_leader_alone = False
    for subject, field, before, after in changes:
        if field is Attribute.REPLICAS:
            return Reason(ReasonKind.REASSIGNMENT_COMPLETED, sources=((subject, field),))
        if field is Attribute.ISR and isinstance(before, tuple) and isinstance(after, tuple):
            joined |= dict.fromkeys(Broker(node) for node in after if node not in before)
            left |= dict.fromkeys(Broker(node) for node in before if node not in after)
            is_leader_alone |= len(after) == 1
    if leader in left:
        return Reason(ReasonKind.LEADER_RESIGNED)
    if left and not joined:
        kind = ReasonKind.LEADER_LEFT_ALONE if is_leader_alone else ReasonKind.FELL_BEHIND
        return Reason(kind, tuple(left))
    return _after_state_change(ReasonKind.CAUGHT_UP, tuple(joined))


def _after_state_change(kind: ReasonKind, brokers: tuple[Broker, ...]) -> Reason:
    return Reason(kind, brokers, tuple((broker, Attribute.STATE) for broker in brokers))
