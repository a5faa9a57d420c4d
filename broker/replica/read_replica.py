"""Chooses the replica that a consumer should read from, preferring one in its own rack.

Source: KIP-392, and Kafka's RackAwareReplicaSelector and ReplicaManager.findPreferredReadReplica.
"""

from collections.abc import Callable

from broker.replica.leader import Follower, LeaderState
from klamm.common.ids import NO_NODE, NodeId, Offset

RackOf = Callable[[NodeId], str | None]
"""The rack of a broker; None if it has none, or if the consumer cannot reach it."""


def preferred_read_replica(
    state: LeaderState, offset: Offset, rack: str, rack_of: RackOf
) -> NodeId:
    """The follower that a consumer should read from; NO_NODE if it is the leader itself.

    Args:
        state: The leader's state.
        offset: The consumer's fetch offset.
        rack: The consumer's rack.
    """
    if rack_of(state.epoch_state.me) == rack:
        return NO_NODE
    candidates = [
        follower
        for follower in state.followers
        if follower.end_offset >= offset
        and follower.broker_id in state.epoch_state.isr
        and rack_of(follower.broker_id) == rack
        and follower.saved_start <= offset
    ]
    return max(candidates, key=_progress).broker_id if candidates else NO_NODE


def _progress(follower: Follower) -> tuple[Offset, int, NodeId]:
    return follower.end_offset, follower.last_caught_up_ms, follower.broker_id
