"""What the controllers say about themselves.

No majority is needed for that, so they may disagree: one that is cut off stays in its epoch while
the others elect a leader.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from klamm.common.ids import NO_NODE
from klamm.common.quorum.reasons import NoLeader, NoVote

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1.metadata_pb2 import FindControllerResponse
    from klamm.v1.quorum_pb2 import DescribeQuorumResponse

SURVEY_TIMEOUT_MS = 1_500
"""How long to wait for a controller, before it counts as not responding."""


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnView:
    """What one controller says about itself."""

    id: int
    address: str
    """The `host:port` at which it has responded."""
    cluster_id: str = ""
    epoch: int
    leader_id: int | None
    """The leader that it knows."""
    is_confirmed: bool = False
    """Whether a majority has confirmed that leader since the request."""
    voters: Mapping[int, str] = field(default_factory=dict)
    """The advertised addresses of the voters that it knows, by node id."""
    no_leader: NoLeader | None = None
    description: "DescribeQuorumResponse | None" = None
    """Its role, vote and log; None if they were not requested, or the caller lacks the right."""

    @classmethod
    def of(cls, address: str, response: "FindControllerResponse") -> "OwnView":
        """The view in a response from `address`. Its leader does not count as confirmed."""
        header = response.header
        return cls(
            id=header.responder_id,
            address=address,
            cluster_id=header.cluster_id,
            epoch=header.epoch,
            leader_id=None if header.leader_id == NO_NODE else header.leader_id,
            voters={row.node_id: row.grpc for row in response.controllers if not row.is_removed},
            no_leader=NoLeader.from_wire(response.no_leader),
        )

    @property
    def no_vote(self) -> NoVote | None:
        """None if it has a vote, or that is unknown."""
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
    """The description of a leader that the caller cannot reach, which a standby has passed on."""
    last_known_voters: Mapping[int, str] = field(default_factory=dict)
    """The voters' addresses by id, from an earlier survey. They count if nobody responds."""

    def without(self, ids: Collection[int]) -> "Survey":
        """The survey without the views of controllers that are known to have failed since."""
        return replace(self, views=tuple(view for view in self.views if view.id not in ids))
