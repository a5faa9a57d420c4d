"""Voters with disks and endpoints, and a leader that is asked to change them."""

from dataclasses import replace
from uuid import UUID

from controller.raft.effects import AppendVoters, Effects
from controller.raft.events import VoterChangeRequested
from controller.raft.state import Leader, Learner, Progress, RaftState, Step
from controller.raft.step import step
from controller.raft.voters import AddVoter, Voter, VoterChange, VoterSet
from klamm.common.ids import DirectoryId, NodeId, Offset
from klamm.metadata.records import Endpoint
from tests.unit.controller.raft.voter import EPOCH, NOW, ask, at, fetch, key, leader


def place(port: int) -> Endpoint:
    return Endpoint(name="CONTROLLER", host="here", port=port)


def member(node: int, port: int = 0) -> Voter:
    return Voter(node_id=NodeId(node), directory_id=key(node).directory_id, endpoint=place(port))


def voters(*nodes: int) -> VoterSet:
    return VoterSet(tuple(member(node) for node in nodes))


def progress(node: int, end: int = 6, *, fetched_ms: int = 9_900) -> Progress:
    return Progress(
        node_id=NodeId(node),
        end_offset=Offset(end),
        fetched_ms=fetched_ms,
        caught_up_ms=fetched_ms if end >= 6 else -1,
        begin_epoch_due_ms=10_200,
    )


def leading(
    *nodes: int, learners: tuple[Progress, ...] = (), silent: tuple[int, ...] = ()
) -> RaftState:
    """Voter 1 leads these voters. It has heard from all of them recently, except `silent`, and all
    records are committed."""
    state = leader()
    assert isinstance(state.role, Leader)
    others = tuple(
        progress(node, fetched_ms=1_000 if node in silent else 9_900) for node in nodes if node != 1
    )
    known = tuple(Learner(key=key(learner.node_id), progress=learner) for learner in learners)
    return replace(
        state,
        voter_history=(*state.voter_history, (Offset(1), voters(*nodes))),
        role=replace(state.role, progress=others, learners=known),
    )


def change(state: RaftState, what: VoterChange) -> Step:
    return step(state, VoterChangeRequested(9, what), NOW)


def appended(effects: Effects) -> VoterSet:
    (append,) = [effect for effect in effects if isinstance(effect, AppendVoters)]
    return append.voters


def fetched(state: RaftState, node: int, end: int, epoch: int = EPOCH) -> Step:
    return ask(state, node, fetch(at(end, epoch), high_watermark=state.high_watermark))


ADD_4 = AddVoter(voter=member(4))
KEEPS_UP = (progress(4),)


def disk(number: int) -> DirectoryId:
    return DirectoryId(UUID(int=number))


def member_with_disk(node: int, directory: int | None = None) -> Voter:
    return Voter(
        node_id=NodeId(node),
        directory_id=disk(node if directory is None else directory),
        endpoint=Endpoint(name="CONTROLLER", host="here", port=node),
    )
