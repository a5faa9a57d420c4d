"""Planted bugs that show only after voters were added, replaced or moved."""

from typing import Any

from broker.control.metadata_subscription import MetadataFollower
from controller.quorum.wire.messages import WireRequest
from controller.quorum.wire.service import QuorumService
from controller.raft.voters import ReplicaKey
from klamm.common.ids import NodeId
from klamm.controller_client.leader_search import Leader
from klamm.v1 import quorum_pb2 as pb
from tests.sim.driver.states import STATES
from tests.sim.planting import Mutant, Patch


def _an_address_keeps_its_first_id() -> list[Patch]:
    honest = MetadataFollower._fetch
    first_ids: dict[tuple[MetadataFollower, str], NodeId] = {}

    async def fetch(self: MetadataFollower, leader: Leader) -> None:
        for node_id, address in self._connections._by_id.items():
            first_ids.setdefault((self, address), node_id)
        first_id = first_ids.setdefault((self, leader.address), leader.node_id)
        await honest(self, Leader(first_id, leader.epoch, leader.address))

    return [(MetadataFollower, "_fetch", fetch)]


def _only_errors_have_the_leaders_address() -> list[Patch]:
    honest = QuorumService.add_leader_endpoint

    def add_leader_endpoint(self: QuorumService, response: Any) -> None:
        if response.error or isinstance(response, pb.VoteResponse):
            honest(self, response)

    return [(QuorumService, "add_leader_endpoint", add_leader_endpoint)]


def _votes_report_no_address() -> list[Patch]:
    honest = QuorumService._learn_endpoint

    def learn_endpoint(self: QuorumService, request: WireRequest, sender: ReplicaKey) -> None:
        if not isinstance(request, pb.VoteRequest):
            honest(self, request, sender)

    return [(QuorumService, "_learn_endpoint", learn_endpoint)]


MUTANTS = (
    Mutant(
        "an address keeps its first id",
        "a broker addresses its fetches to the first controller that it knew at the address",
        _an_address_keeps_its_first_id,
        STATES,
    ),
    Mutant(
        "leader's address only with errors",
        "a new controller that has saved the epoch, but no log, never learns the leader's address",
        _only_errors_have_the_leaders_address,
    ),
    Mutant(
        "votes report no address",
        "a voter that has moved, and cannot fetch, is never reached at its new address",
        _votes_report_no_address,
    ),
)
