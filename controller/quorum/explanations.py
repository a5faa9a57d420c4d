"""Messages for people: why a controller knows no leader or has no vote, and what to do.

They are part of error messages, also of brokers and commands, and of `/readyz`.
"""

from collections.abc import Sequence

from controller.quorum.ports import Peer
from controller.raft.state import RaftState
from klamm.common.errors import NO_MAJORITY, NOT_A_VOTER
from klamm.common.ids import LOG_START, NO_NODE, Epoch, NodeId

_RECOVER = "see `klamm quorum recover --help`"

NOT_BEGUN = (
    "a controller with an empty log votes only when all other voters have responded, so start "
    "them all, and check that their host names resolve"
)
"""For a controller with an empty log that misses other voters, as while a new cluster starts."""

LOGS_LOST = (
    "this controller's log is empty, and it votes only if all voters began with empty logs "
    "together. If this lasts although all of them run, disks were lost. If one of them still has "
    f"its log, keep that disk, and {_RECOVER}. If none has, restore a backup with `klamm metadata "
    "restore`, or restart all controllers to begin a new cluster without topics"
)
"""For a controller with an empty log that reaches all other voters. It takes a restart to begin
anew, because until then each remembers the first disk that it has seen of every other voter."""


def explain_no_leader(
    me: NodeId,
    voters: Sequence[Peer],
    unreachable: Sequence[Peer],
    earlier_leader: tuple[NodeId, Epoch] | None,
    *,
    has_log: bool,
    foreign: Sequence[Peer] = (),
) -> str:
    """Why a controller knows no leader, and what to do.

    Args:
        me: The controller.
        voters: The voters that it knows.
        unreachable: The voters to which it has no connection, or that have stopped responding.
        earlier_leader: See `Quorum.earlier_leader`.
        has_log: Whether its log has ever had a record.
        foreign: The voters at whose addresses another cluster responds.
    """
    if earlier_leader is not None:
        leader, epoch = earlier_leader
        return (
            f"the others follow controller {leader} in epoch {epoch}, and do not accept this "
            "one as a voter: if it was removed, empty its directory and restart it"
        )
    if not voters:
        return (
            f"controller {me} has not found the quorum that it joins: start the controllers of "
            "controller.quorum.bootstrap.servers. The first controller of a new cluster needs "
            "`kafka-storage format --standalone`"
        )
    if foreign:
        addresses = ", ".join(peer.address for peer in foreign)
        return (
            f"controller {me} finds another cluster id at {addresses}: format all controllers with "
            "the same cluster id, or correct the addresses of the voters"
        )
    needed = f"{len(voters) // 2 + 1} of {len(voters)} voters are needed"
    names = ", ".join(f"{peer.node_id} at {peer.address}" for peer in unreachable)
    if 2 * len(unreachable) >= len(voters):
        advice = f"if they are lost permanently, {_RECOVER}" if has_log else NOT_BEGUN
        return (
            f"{NO_MAJORITY}: {needed}, and controller {me} cannot reach {names}. "
            f"Start them or repair the network; {advice}"
        )
    if not has_log:
        advice = NOT_BEGUN if unreachable else LOGS_LOST
        return f"the quorum has not elected a leader yet: {advice}"
    advice = (
        f"{needed}. If this lasts, too many of them are paused or have no vote, which their "
        f"/readyz shows; if their disks are lost permanently, {_RECOVER}"
    )
    if unreachable:
        return (
            f"controller {me} knows no leader, and cannot reach {names}. If the leader is among "
            f"them, repair the network or its advertised.listeners. To elect another one, {advice}"
        )
    return f"the quorum has not elected a leader yet: {advice}"


def advise_without_leader(state: RaftState) -> str:
    """What to do about a quorum that has had no leader for a long time."""
    if state.log.end_offset > LOG_START:
        return (
            "a majority of the voters must run, with the disks that the log names; if those are "
            "lost permanently, `klamm quorum recover` continues with a remaining one"
        )
    responded = {disk.node_id for disk in state.disks}
    return LOGS_LOST if state.others and responded.issuperset(state.others) else NOT_BEGUN


def explain_no_vote(state: RaftState) -> str:
    """Why a controller has no vote, and how it gets one; empty if it has one."""
    me = state.config.me
    if state.recovering is not None:
        return f"no vote until the log is complete again: {state.recovering.reason}"
    if state.is_voter:
        # Without a leader, a voter does not know what is committed.
        if state.leader == NO_NODE or (state.vote_counts(me) and state.was_named(me)):
            return ""
        return "no vote until the leader has committed this controller's directory id"
    if state.config.key in state.voters.removed:
        change = "replace" if me in state.voters.ids else "add"
        return (
            f"{NOT_A_VOTER}: it was removed. Stop it, or add it again with "
            f"`klamm quorum {change} --id {me} --readmit`"
        )
    if me in state.voters.ids:
        return (
            f"{NOT_A_VOTER}: its disk is new, and voter {me} is still the former disk. If that is "
            f"lost, run `klamm quorum replace --id {me}` before you stop another controller"
        )
    return (
        f"{NOT_A_VOTER}: it is an observer. Add it with `klamm quorum add --id {me}` or "
        "`kafka-metadata-quorum add-controller`, or set controller.quorum.auto.join.enable=true"
    )


def explain_other_voters(state: RaftState) -> str:
    """How controller.quorum.voters differs from the voters of the quorum, and what to do; empty if
    it does not."""
    listed = sorted(state.config.voters.ids)
    actual = sorted(state.voters.ids)
    if not actual or listed == actual:
        return ""
    commands = [f"`klamm quorum add --id {voter}`" for voter in listed if voter not in actual]
    commands += [f"`klamm quorum remove --id {voter}`" for voter in actual if voter not in listed]
    return (
        f"controller.quorum.voters lists {listed}, but the voters of the quorum are {actual}: the "
        "setting decides them only when a cluster is created. To change the quorum, start the "
        f"controllers {sorted({*listed, *actual})} and run {', then '.join(commands)}; otherwise "
        "correct the setting"
    )
