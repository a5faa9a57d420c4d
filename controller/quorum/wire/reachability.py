"""Decides which controllers this one is in contact with, for DescribeQuorum. Does no I/O.

The result is only displayed. Elections and changes to the voter set have their own rules.

A leader *hears* a replica if that replica is fetching, because fetches are what commits depend on,
whether or not pings get through. A closed stream and failed pings only let the leader notice a
failure before the fetch timeout. Standbys do not fetch from each other, so they rely on their pings
and connections.
"""

from collections.abc import Collection
from dataclasses import dataclass

from controller.raft.state import Leader, Progress, RaftState
from klamm.common.ids import NO_NODE, NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class Links:
    """The state of this controller's connections. Each field holds other controllers' ids."""

    fetching: Collection[NodeId] = ()
    """The controllers that have a fetch stream open to this controller."""
    responsive: Collection[NodeId] = ()
    """The controllers that respond to this controller's pings."""
    silent: Collection[NodeId] = ()
    """The controllers that have neither responded nor fetched since a ping or call timed out."""
    disconnected: Collection[NodeId] = ()
    """The controllers to which this controller has no outgoing connection."""


def is_reachable_from_leader(
    state: RaftState, replica: Progress, links: Links, now_ms: int
) -> bool:
    """Whether a replica has fetched from this leader recently, and is still connected.

    `now_ms` is the current monotonic time.
    """
    is_recent = now_ms - replica.fetched_ms <= state.config.fetch_timeout_ms
    has_failed = replica.node_id not in links.fetching or replica.node_id in links.silent
    return replica.has_fetched and is_recent and not has_failed


def reachable_controllers(state: RaftState, links: Links, now_ms: int) -> dict[NodeId, bool]:
    """Map each controller's id to whether this controller is in contact with it.

    A controller is left out if there is no evidence either way.
    """
    if isinstance(state.role, Leader):
        replicas = (*state.role.progress, *(learner.progress for learner in state.role.learners))
        heard = [
            replica.node_id
            for replica in replicas
            if is_reachable_from_leader(state, replica, links, now_ms)
        ]
        return {replica.node_id: False for replica in state.role.progress} | dict.fromkeys(
            heard, True
        )
    known = dict.fromkeys(links.responsive, True)
    if state.leader != NO_NODE:
        known[state.leader] = True
    known |= dict.fromkeys((*links.disconnected, *links.silent), False)
    return {voter: known[voter] for voter in state.voters.ids if voter in known}
