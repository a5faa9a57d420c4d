"""Pure functions that work out why this controller has no leader or cannot vote.

The user-facing text for each reason is in `klamm/quorum_status/wording.py`.
"""

from collections.abc import Sequence
from dataclasses import replace

from controller.quorum.state_machine import Peer
from controller.raft import claims
from controller.raft.state import RaftState
from klamm.common.ids import LOG_START, NO_NODE, Epoch, NodeId
from klamm.quorum_status.reasons import NoLeader, NoLeaderReason, NoVote, NoVoteReason
from klamm.quorum_status.status import majority_of
from klamm.quorum_status.wording import LOGS_LOST_ADVICE, START_ALL_ADVICE


def why_no_leader(
    voters: Sequence[Peer],
    unreachable: Sequence[Peer],
    leader_in_lower_epoch: tuple[NodeId, Epoch] | None,
    *,
    has_log: bool,
    foreign: Sequence[Peer] = (),
) -> NoLeader:
    """Return the most likely reason why a controller has no leader.

    Args:
        voters: The voters that the controller knows.
        unreachable: The voters to which it has no connection, or that have stopped responding.
        earlier_leader: See `Quorum.leader_in_lower_epoch`.
        has_log: Whether its log has ever had a record.
        foreign: The voters at whose addresses another cluster responds.
    """
    concerned: dict[int, str] = {peer.node_id: peer.address for peer in foreign or unreachable}
    earlier_epoch = 0
    if leader_in_lower_epoch is not None:
        reason = NoLeaderReason.NOT_ACCEPTED
        leader, earlier_epoch = leader_in_lower_epoch
        concerned = {leader: next((peer.address for peer in voters if peer.node_id == leader), "")}
    elif not voters:
        reason = NoLeaderReason.QUORUM_NOT_FOUND
    elif foreign:
        reason = NoLeaderReason.OTHER_CLUSTER
    elif len(voters) - len(unreachable) < majority_of(len(voters)):
        reason = NoLeaderReason.NO_MAJORITY
    else:
        reason = NoLeaderReason.ELECTING if has_log else NoLeaderReason.EMPTY_LOG
    return NoLeader(
        reason=reason,
        concerned=concerned,
        voter_count=len(voters),
        has_log=has_log,
        earlier_epoch=earlier_epoch,
    )


def with_blocking_claim(
    why: NoLeader, state: RaftState, voters: Sequence[Peer], now_ms: int
) -> NoLeader:
    """Return a better reason than `why` if only a broker's claim prevents an election."""
    claim = claims.blocking_claim(state, now_ms)
    if claim is None or why.reason is not NoLeaderReason.ELECTING:
        return why
    silent = claims.silent_voters(state, now_ms)
    if len(voters) - len(silent) < majority_of(len(voters)):
        return why
    return replace(
        why,
        reason=NoLeaderReason.BEHIND_BROKER,
        concerned={peer.node_id: peer.address for peer in voters if peer.node_id in silent},
        broker_id=claim.broker_id,
        applied_offset=claim.applied.offset,
    )


def advise_without_leader(state: RaftState) -> str:
    """Return advice to log when this controller has had no leader for a long time.

    The other controllers may still have a leader, so the advice must not assume that the quorum is
    lost.
    """
    if state.log.end_offset > LOG_START:
        return (
            "either this controller is cut off from the others, or too few voters run and have a "
            "vote. `klamm quorum describe` asks each of them, and says what to do"
        )
    responded = {disk.node_id for disk in state.known_disks}
    return (
        LOGS_LOST_ADVICE
        if state.others and responded.issuperset(state.others)
        else START_ALL_ADVICE
    )


def why_no_vote(state: RaftState, now_ms: int) -> NoVote | None:
    """Return why a controller cannot vote at monotonic time `now_ms`, or None if it can."""
    me = state.config.me
    if state.recovering is not None:
        return NoVote(reason=NoVoteReason.RECOVERING, detail=state.recovering.reason)
    if state.is_voter and state.others and now_ms < state.disk_full_until_ms:
        return NoVote(reason=NoVoteReason.DISK_FULL)
    if state.is_voter:
        # Without a leader, a voter does not know what is committed.
        if state.leader == NO_NODE or (state.vote_counts(me) and state.is_disk_trusted(me)):
            return None
        return NoVote(reason=NoVoteReason.DISK_NOT_COMMITTED)
    is_id_taken = me in state.voters.ids
    if state.config.key in state.voters.removed:
        return NoVote(reason=NoVoteReason.REMOVED, is_id_taken=is_id_taken)
    return NoVote(reason=NoVoteReason.NEW_DISK if is_id_taken else NoVoteReason.OBSERVER)


def explain_voters_mismatch(state: RaftState) -> str:
    """Explain how controller.quorum.voters differs from the actual voters, and how to fix that.

    Returns an empty string if they match.
    """
    configured = sorted(state.config.voters.ids)
    actual = sorted(state.voters.ids)
    if not actual or configured == actual:
        return ""
    commands = [f"`klamm quorum add --id {voter}`" for voter in configured if voter not in actual]
    commands += [
        f"`klamm quorum remove --id {voter}`" for voter in actual if voter not in configured
    ]
    return (
        f"controller.quorum.voters lists {configured}, but the voters of the quorum are {actual}: "
        "the setting decides them only when a cluster is created. To change the quorum, start the "
        f"controllers {sorted({*configured, *actual})} and run {', then '.join(commands)}; "
        "otherwise correct the setting"
    )
