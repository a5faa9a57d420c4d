"""The state that each controller reports about itself.

A controller can answer without a majority, so the reports may disagree. For example, a partitioned
controller stays in its old epoch while the others elect a new leader.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from klamm.common.ids import NO_NODE
from klamm.quorum_status.reasons import NoLeader, NoVote

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1.metadata_pb2 import FindControllerResponse
    from klamm.v1.quorum_pb2 import DescribeQuorumResponse

SURVEY_TIMEOUT_MS = 1_500
"""How long to wait for a controller, before it counts as not responding."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnView:
    """One controller's report of its own state."""

    id: int
    address: str
    """The `host:port` at which the controller responded."""
    cluster_id: str = ""
    epoch: int
    leader_id: int | None
    """The leader according to this controller, or None if it knows of none."""
    is_confirmed: bool = False
    """Whether a majority confirmed that leader after the request was sent."""
    voters: Mapping[int, str] = field(default_factory=dict)
    """The voters' advertised addresses by node id, according to this controller."""
    no_leader: NoLeader | None = None
    description: "DescribeQuorumResponse | None" = None
    """The controller's role, vote and log. None if not requested or if access was denied."""

    @classmethod
    def of(cls, address: str, response: "FindControllerResponse") -> "OwnView":
        """Build a view from a FindController response, treating its leader as unconfirmed."""
        header = response.header
        return cls(
            id=header.responder_id,
            address=address,
            cluster_id=header.cluster_id,
            epoch=header.epoch,
            leader_id=None if header.leader_id == NO_NODE else header.leader_id,
            voters={
                controller.node_id: controller.grpc
                for controller in response.controllers
                if not controller.is_removed
            },
            no_leader=NoLeader.from_wire(response.no_leader),
        )

    @property
    def no_vote(self) -> NoVote | None:
        """Why the controller cannot vote. None if it can vote, or if that is unknown."""
        if self.description is None:
            return None
        return NoVote.from_wire(self.description.responder_no_vote)


@dataclass(frozen=True, slots=True)
class Survey:
    """The result of asking each controller once."""

    views: tuple[OwnView, ...] = ()
    failures: Mapping[str, str] = field(default_factory=dict)
    """For each address without a response, a phrase such as "connection refused"."""
    forwarded: "DescribeQuorumResponse | None" = None
    """The leader's description, relayed by a standby when the caller cannot reach the leader."""
    last_known_voters: Mapping[int, str] = field(default_factory=dict)
    """The voters' addresses by id from an earlier survey, used if no controller responds."""

    def without(self, ids: Collection[int]) -> "Survey":
        """Return a copy without the reports of these controllers, which have since failed."""
        return replace(self, views=tuple(view for view in self.views if view.id not in ids))
