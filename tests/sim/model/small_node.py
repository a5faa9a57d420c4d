"""A real core with its disk and its events, simplified for an exhaustive search.

The time is always 0 and all deadlines are far away, so that states which differ only in times are
equal. Instead of timers there are events, which may happen at any time.
"""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import NamedTuple
from uuid import UUID

from controller.raft import effects as ef
from controller.raft import events as ev
from controller.raft import messages as ms
from controller.raft.state import (
    Candidate,
    Follower,
    Leader,
    Prospective,
    RaftConfig,
    RaftState,
    Resigned,
    Role,
    SavedState,
    Unattached,
    restore,
)
from controller.raft.step import step
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import NEVER_MS, NO_NODE, DirectoryId, Epoch, NodeId, Offset
from klamm.storage.epochs import EpochChain

NOW = ev.Moment(now_ms=0, random=0.0)
FAR_MS = 1_000_000


class Batch(NamedTuple):
    """A batch of records, which is appended and truncated as a whole."""

    epoch: int
    author: int
    """The leader that has appended it. It distinguishes the records of two leaders in one epoch."""
    size: int
    """Number of records."""
    voters: VoterSet | None = None


class Disk(NamedTuple):
    saved: SavedState = SavedState()
    log: tuple[Batch, ...] = ()
    durable: int = 0
    """Number of records that survive a power cut."""


class Message(NamedTuple):
    sender: int
    to: int
    request: ms.Request
    """The request, also in a response."""
    response: ms.Response | None = None


class Node(NamedTuple):
    """The state of a node between two steps."""

    state: RaftState
    disk: Disk


class Step(NamedTuple):
    """A step of the core, for the checks."""

    before: RaftState
    event: ev.Event
    after: RaftState
    effects: ef.Effects


@dataclass
class Calls:
    """Numbers of requests. Equal requests have the same number."""

    numbers: dict[tuple[int, ms.Request], int]
    asked: list[tuple[int, ms.Request]]

    def number(self, sender: int, request: ms.Request) -> int:
        number = self.numbers.setdefault((sender, request), len(self.asked))
        if number == len(self.asked):
            self.asked.append((sender, request))
        return number


def key(node_id: int) -> ReplicaKey:
    return ReplicaKey(node_id=NodeId(node_id), directory_id=_disk(node_id))


def _disk(node_id: int) -> DirectoryId:
    return DirectoryId(UUID(int=node_id + 1))


def begin(node_id: int, nodes: int) -> Node:
    """A node with an empty disk."""
    voters = tuple(Voter(node_id=NodeId(node), directory_id=_disk(node)) for node in range(nodes))
    config = RaftConfig(me=NodeId(node_id), directory_id=_disk(node_id), voters=VoterSet(voters))
    return restart(config, Disk())


def restart(config: RaftConfig, disk: Disk) -> Node:
    """A node that starts from this disk, whose whole log is durable."""
    chain = EpochChain()
    end = 0
    voters: tuple[tuple[Offset, VoterSet], ...] = ()
    for batch in disk.log:
        chain = chain.append(Epoch(batch.epoch), batch.size)
        end += batch.size
        if batch.voters is not None:
            voters += ((Offset(end - 1), batch.voters),)
    state = restore(config, disk.saved, chain, voters, NOW)
    return Node(timeless(state), disk._replace(durable=end))


def timeless(state: RaftState) -> RaftState:
    """The state without times and counters."""
    role = state.role
    match role:
        case Follower():
            retry_ms = role.retry_ms if role.retry_ms == NEVER_MS else FAR_MS
            role = replace(role, deadline_ms=FAR_MS, steady_since_ms=0, retry_ms=retry_ms)
        case Resigned():
            retry_ms = role.retry_ms if role.retry_ms == NEVER_MS else FAR_MS
            role = replace(role, deadline_ms=FAR_MS, retry_ms=retry_ms)
        case Leader():
            progress = tuple(
                replace(
                    progress, fetched_ms=0, caught_up_ms=-1, begin_epoch_due_ms=FAR_MS,
                    begin_epoch_failures=0, leader_end_at_fetch=Offset(0), pre_vote_ms=None,
                )
                for progress in role.progress
            )  # fmt: skip
            parked = tuple(replace(fetch, deadline_ms=FAR_MS) for fetch in role.parked)
            role = replace(
                role,
                progress=progress,
                parked=parked,
                progress_due_ms=NEVER_MS,
            )
        case Unattached() | Prospective() | Candidate():
            role = replace(role, deadline_ms=FAR_MS)
    return replace(state, role=role, attempts=0, truncations=0)


class Turn:
    """The steps, writes and messages that one event causes on a node."""

    def __init__(self, node: Node, calls: Calls) -> None:
        self.state, self.disk = node
        self.calls = calls
        self.steps: list[Step] = []
        self.sent: list[Message] = []
        self.sent_before_saving: list[Message] = []
        """Messages that were sent before the vote was saved. A crash may happen in between."""

    @property
    def node(self) -> Node:
        return Node(timeless(self.state), self.disk)

    def happen(self, event: ev.Event) -> None:
        """Step the core, and carry out what it orders."""
        before = self.state
        self.state, effects = step(before, event, NOW)
        self.steps.append(Step(before, event, self.state, effects))
        self.sent = []
        self.sent_before_saving = []
        for effect in effects:
            self._carry_out(effect)

    def time_passes(self) -> None:
        """A deadline has come, whichever it is."""
        role = self.state.role
        if isinstance(role, Leader):
            progress = tuple(replace(progress, begin_epoch_due_ms=0) for progress in role.progress)
            parked = tuple(replace(fetch, deadline_ms=0) for fetch in role.parked)
            self._as_if(replace(role, progress=progress, parked=parked))
        else:
            self._as_if(replace(role, deadline_ms=0))
        self.happen(ev.TimePassed())

    def _as_if(self, role: Role) -> None:
        self.state = replace(self.state, role=role)

    def _carry_out(self, effect: ef.Effect) -> None:
        disk = self.disk
        me = self.state.config.me
        match effect:
            case ef.SaveQuorumState(epoch=epoch, voted_for=voted_for, leader=leader):
                saved = SavedState(epoch=epoch, voted_for=voted_for, leader=leader)
                self.disk = disk._replace(saved=saved)
                self.sent_before_saving = list(self.sent)
            case ef.AppendRecords(epoch=epoch):
                self._append(Batch(epoch, me, 1))
            case ef.AppendControl(epoch=epoch, voters=voters):
                self._append(Batch(epoch, me, 1 if voters is None else 2, voters))
            case ef.AppendFetched(data=data):
                assert isinstance(data, tuple)
                for row in data:
                    self._append(row)
            case ef.Truncate(to):
                log = disk.log
                while log and sum(batch.size for batch in log) > to:
                    log = log[:-1]
                assert sum(batch.size for batch in log) == to, "a cut within a batch"
                self.disk = disk._replace(log=log, durable=min(disk.durable, to))
            case ef.SendRequest(to, request):
                self.sent.append(Message(me, to, request))
            case ef.SendResponse(call, response):
                sender, request = self.calls.asked[call]
                self.sent.append(Message(me, sender, request, response))
            case ef.SendRecords():
                sender, request = self.calls.asked[effect.call]
                response = _records(effect, self.disk)
                self.sent.append(Message(me, sender, request, response))

    def _append(self, batch: Batch) -> None:
        self.disk = self.disk._replace(log=(*self.disk.log, batch))


def _records(effect: ef.SendRecords, disk: Disk) -> ms.FetchResponse:
    """The response to a fetch, with all records from its offset on."""
    offset = 0
    batches = []
    data = []
    for batch in disk.log:
        if offset >= effect.start_offset:
            voters = () if batch.voters is None else ((Offset(offset + 1), batch.voters),)
            batches.append(
                ms.FetchedBatch(
                    base_offset=Offset(offset), epoch=Epoch(batch.epoch), count=batch.size,
                    voters=voters,
                )
            )  # fmt: skip
            data.append(batch)
        offset += batch.size
    return replace(effect.response, batches=tuple(batches), data=tuple(data))


# ── events of a node ─────────────────────────────────────────────────────────────────────────────


def deliver(node: Node, message: Message, calls: Calls) -> Turn:
    turn = Turn(node, calls)
    if message.response is None:
        number = calls.number(message.sender, message.request)
        turn.happen(ev.RequestReceived(number, key(message.sender), message.request))
    else:
        sender = NodeId(message.sender)
        turn.happen(ev.ResponseReceived(sender, message.request, message.response))
    return turn


def campaign(node: Node, calls: Calls, epoch_max: int) -> Turn | None:
    """Stand for election. Pre-votes count as granted, because they change nothing on other
    nodes."""
    state = node.state
    if isinstance(state.role, Leader) or state.epoch >= epoch_max:
        return None
    turn = Turn(node, calls)
    if isinstance(state.role, Follower):
        turn.happen(ev.StreamLost(state.role.leader))
    turn.time_passes()
    for other in state.others:
        if isinstance(turn.state.role, Prospective):
            end = turn.state.log.end
            asked = ms.VoteRequest(epoch=turn.state.epoch, log_end=end, pre_vote=True)
            told = ms.VoteResponse(
                epoch=turn.state.epoch, leader=NO_NODE, vote_granted=True, directory_id=_disk(other)
            )
            turn.happen(ev.ResponseReceived(other, asked, told))
    return turn if isinstance(turn.state.role, Candidate | Leader) else None


def fetch_again(node: Node, calls: Calls) -> Turn | None:
    """Fetch again, because the last fetch was lost with its stream."""
    role = node.state.role
    if not isinstance(role, Follower):
        return None
    turn = Turn(node, calls)
    turn.happen(ev.StreamLost(role.leader))
    assert isinstance(turn.state.role, Follower)
    turn._as_if(replace(turn.state.role, retry_ms=0, deadline_ms=FAR_MS))
    turn.happen(ev.TimePassed())
    return turn


def tell(node: Node, calls: Calls) -> Turn | None:
    """Let a leader announce itself again, and answer waiting fetches."""
    role = node.state.role
    if not isinstance(role, Leader):
        return None
    turn = Turn(node, calls)
    turn.time_passes()
    return turn if turn.sent else None


def propose(node: Node, calls: Calls) -> Turn | None:
    state = node.state
    if not isinstance(state.role, Leader) or not state.role.claimed:
        return None
    turn = Turn(node, calls)
    turn.happen(
        ev.ProposalMade(
            call=-1, epoch=state.epoch, base_offset=state.log.end_offset, count=1, records=None
        )
    )
    return turn


def resign(node: Node, calls: Calls) -> Turn | None:
    """Let a leader resign."""
    if not isinstance(node.state.role, Leader):
        return None
    turn = Turn(node, calls)
    turn.happen(ev.ResignRequested(node.state.epoch))
    return turn


def flush(node: Node, calls: Calls) -> Turn | None:
    """Complete an fsync."""
    state, disk = node
    if state.flushed == state.log.end_offset:
        return None
    turn = Turn(Node(state, disk._replace(durable=state.log.end_offset)), calls)
    turn.happen(ev.LogFlushed(state.log.end_offset, state.truncations))
    return turn


def crashes(node: Node) -> Iterator[Node]:
    """The states after a power cut and a restart: with the durable part of the log, and with all of
    it."""
    state, disk = node
    end = 0
    kept: list[Batch] = []
    for batch in disk.log:
        end += batch.size
        if end <= disk.durable:
            kept.append(batch)
    yield restart(state.config, disk._replace(log=tuple(kept)))
    if len(kept) < len(disk.log):
        yield restart(state.config, disk)
