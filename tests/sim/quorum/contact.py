"""Checks that a leader resigns when it has heard from no majority of the voters for too long."""

from typing import TYPE_CHECKING

from controller.raft.events import Event, RequestReceived, TimePassed
from controller.raft.messages import FetchRequest, FetchSnapshotRequest
from controller.raft.state import Leader

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node

SLACK_MS = 2.0
"""FaultTolerance, because nodes read their clocks in whole milliseconds."""


class Contact:
    """When one incarnation of a node, as leader, last heard from each other node, by its own
    clock."""

    def __init__(self) -> None:
        self._epoch = -1
        self._since_ms = 0.0
        self._heard_ms: dict[int, float] = {}

    def stepped(self, node: "Node", event: Event) -> None:
        state = node.state
        if state is None or not isinstance(state.role, Leader):
            return
        if state.epoch != self._epoch:
            self._epoch = state.epoch
            self._since_ms = node.now_ms
            self._heard_ms.clear()
        match event:
            case RequestReceived(sender=sender, request=FetchRequest() | FetchSnapshotRequest()):
                self._heard_ms[sender.node_id] = node.now_ms
            case TimePassed():
                others = [self._heard_ms.get(other, self._since_ms) for other in state.others]
                needed = len(state.voters.ids) // 2 + 1 - state.is_voter
                last_ms = sorted([*others, node.now_ms], reverse=True)[needed]
                silent_ms = node.now_ms - last_ms
                assert silent_ms <= state.config.check_quorum_ms + SLACK_MS, (
                    f"node {node.id} leads, and has heard no majority for {silent_ms:.0f} ms"
                )
            case _:
                pass
