"""What controllers of a quorum with the voters 1, 2 and 3 say about themselves."""

from collections.abc import Collection

from klamm.quorum_status.reasons import NoLeader, NoLeaderReason, NoVote, NoVoteReason
from klamm.quorum_status.survey import OwnView
from klamm.v1.quorum_pb2 import DescribeQuorumResponse

VOTERS = {node_id: f"c{node_id}:9093" for node_id in (1, 2, 3)}


def leader(
    node_id: int,
    *,
    hears: Collection[int] = VOTERS,
    observers: Collection[int] = (),
    epoch: int = 2,
    is_confirmed: bool = True,
) -> OwnView:
    """`observers`: the controllers that fetch with a disk that is not a voter's."""
    description = _description(node_id, "leader", epoch, node_id, None)
    for voter in VOTERS:
        if voter != node_id:
            description.responder_hears[voter] = voter in hears
        description.current_voters.add(node_id=voter, is_heard=voter in (node_id, *hears))
    for observer in observers:
        row = description.observers.add(node_id=observer, is_heard=True)
        row.endpoint.host = "new"
    description.observers.add(node_id=9)  # It has stopped long ago.
    return _view(description, is_confirmed=is_confirmed)


def follower(
    node_id: int, leader_id: int, *, is_confirmed: bool = True, no_vote: NoVoteReason | None = None
) -> OwnView:
    description = _description(node_id, "follower", 2, leader_id, no_vote)
    return _view(description, is_confirmed=is_confirmed)


def leaderless(
    node_id: int, *unreachable: int, has_log: bool = True, no_vote: NoVoteReason | None = None
) -> OwnView:
    """A controller that cannot reach these voters."""
    why = NoLeader(
        reason=NoLeaderReason.NO_MAJORITY if len(unreachable) > 1 else NoLeaderReason.ELECTING,
        concerned={voter: VOTERS[voter] for voter in unreachable},
        voter_count=len(VOTERS),
        has_log=has_log,
    )
    return _view(_description(node_id, "prospective", 2, -1, no_vote), no_leader=why)


def _description(
    node_id: int, role: str, epoch: int, leader_id: int, no_vote: NoVoteReason | None
) -> DescribeQuorumResponse:
    return DescribeQuorumResponse(
        responder_id=node_id,
        responder_role=role,
        leader_epoch=epoch,
        leader_id=leader_id,
        responder_voted_id=leader_id,
        responder_log_end_offset=10 * epoch,
        responder_no_vote=None if no_vote is None else NoVote(reason=no_vote).to_wire(),
    )


def _view(
    description: DescribeQuorumResponse,
    *,
    is_confirmed: bool = False,
    no_leader: NoLeader | None = None,
) -> OwnView:
    return OwnView(
        id=description.responder_id,
        address=f"host:{description.responder_id}",
        epoch=description.leader_epoch,
        leader_id=None if description.leader_id < 0 else description.leader_id,
        is_confirmed=is_confirmed,
        voters=VOTERS,
        no_leader=no_leader,
        description=description,
    )
