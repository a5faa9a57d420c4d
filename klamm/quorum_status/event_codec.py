"""Converts Raft events to and from protobuf messages.

An enum value from a newer version of Klamm is decoded as UNSPECIFIED.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import TYPE_CHECKING, TypeVar, cast

from klamm.common.ids import NO_NODE
from klamm.quorum_status.events import (
    ElectionCause,
    EventEntry,
    EventKind,
    LossReason,
    RaftEvent,
    VoteRefusal,
)

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import quorum_pb2, records_pb2

_Enum = TypeVar("_Enum", bound=IntEnum)


def entry_to_wire(entry: EventEntry) -> "quorum_pb2.RaftEvent":
    from klamm.v1 import quorum_pb2

    event = entry.event
    return quorum_pb2.RaftEvent(
        kind=quorum_pb2.RaftEventKind.ValueType(event.kind),
        epoch=event.epoch,
        peer_id=event.peer_id,
        pre_vote=event.pre_vote,
        loss=loss_to_wire(event.loss),
        refusal=quorum_pb2.VoteRefusal.ValueType(event.refusal),
        granting_voters=event.granting_voters,
        offset=event.offset,
        record_count=event.record_count,
        count=entry.count,
        first_timestamp_ms=entry.first_ms,
        last_timestamp_ms=entry.last_ms,
    )


def entry_from_wire(message: "quorum_pb2.RaftEvent") -> EventEntry:
    event = RaftEvent(
        kind=_member(EventKind, message.kind),
        epoch=message.epoch,
        peer_id=message.peer_id,
        pre_vote=message.pre_vote,
        loss=_member(LossReason, message.loss),
        refusal=_member(VoteRefusal, message.refusal),
        granting_voters=tuple(message.granting_voters),
        offset=message.offset,
        record_count=message.record_count,
    )
    return EventEntry(
        event=event,
        count=message.count,
        first_ms=message.first_timestamp_ms,
        last_ms=message.last_timestamp_ms,
    )


def loss_to_wire(reason: LossReason) -> "records_pb2.LossReason.ValueType":
    return cast("records_pb2.LossReason.ValueType", reason.value)


def entries_from_wire(messages: "Iterable[quorum_pb2.RaftEvent]") -> list[EventEntry]:
    """Decode a controller's events, and sort them by when they first happened.

    A controller sends repeated events in the order of their last repetition. In that order, "got
    too few pre-votes" would come before "asked for pre-votes" whenever a new round is under way.
    """
    return sorted(map(entry_from_wire, messages), key=lambda entry: entry.first_ms)


def cause_of(record: "records_pb2.LeaderChangeRecord") -> ElectionCause:
    """Extract from a LeaderChangeRecord why the new leader stood for election."""
    has_previous = record.HasField("previous_leader_id")
    was_heard = record.HasField("last_heard_ms_ago")
    return ElectionCause(
        reason=_member(LossReason, record.cause),
        previous_leader=record.previous_leader_id if has_previous else NO_NODE,
        last_heard_ms_ago=record.last_heard_ms_ago if was_heard else None,
    )


def _member(kind: type[_Enum], number: int) -> _Enum:
    try:
        return kind(number)
    except ValueError:
        return kind(0)
