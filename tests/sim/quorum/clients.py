"""Clients of the simulated quorum, and the check that their history is linearizable.

propose   sends records to a node that believes it leads
read      a linearizable read at any node: the node asks the leader for a read index, and answers
          when it has applied the log up to there
follow    a read at any node, after it has applied the log up to a given offset
look      a read at any node, without waiting: possibly stale

Time is a counter that is incremented by each client event, so that no two happen at the same time.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from controller.raft.effects import (
    AcceptProposal,
    AcceptRead,
    HandOver,
    RefuseProposal,
    RefuseRead,
    RefuseTransfer,
)
from controller.raft.events import ProposalMade, ReadRequested, TransferRequested
from klamm.common.ids import NO_NODE, NodeId, Offset
from tests.sim.linearizability import Operation, agree_with_positions, linearizable_by_key
from tests.sim.quorum.machine import KEYS, Versions, payload

if TYPE_CHECKING:
    from tests.sim.quorum.node import Node
    from tests.sim.quorum.world import QuorumWorld

Told = AcceptProposal | RefuseProposal | AcceptRead | RefuseRead


@dataclass(slots=True)
class Write:
    called: int
    key: str
    records: tuple[str, ...]
    base_offset: int

    @property
    def end_offset(self) -> int:
        return self.base_offset + len(self.records)


@dataclass(slots=True)
class Read:
    called: int
    key: str
    node: "Node"
    incarnation: int
    committed_before: int
    """Number of committed records when the read began."""
    is_over: bool = False


class Clients:
    """All clients. Each record has a unique number, to recognise it in the log."""

    def __init__(self, world: "QuorumWorld") -> None:
        self.world = world
        self.accepted = 0
        self.acknowledged = 0
        self.handed_over = 0
        self._transfers: set[tuple[int, int, int]] = set()
        self.operations: list[Operation] = []
        self.versions = Versions()
        self._now = 0
        self._call = 1_000_000
        self._commit_times: list[int] = []
        """For each offset, the time at which a node first reported it as committed."""
        self._asked: dict[tuple[int, int, int], Write | Read] = {}
        self._open: dict[int, list[Write]] = {}
        """For each node, the writes that it has accepted and not yet committed."""
        self._unknown: list[Write] = []
        self._refused: list[Write] = []
        self._waiting: dict[int, list[tuple[int, Read, Callable[[Read], None]]]] = {}
        """For each node, the reads that wait until it has applied more of the log."""
        self._acknowledged_end = 0

    def _tick(self) -> int:
        self._now += 1
        return self._now

    # ── requests ─────────────────────────────────────────────────────────────────────────────

    def propose(self, node: "Node", count: int) -> None:
        """Propose records at the end of this node's log."""
        state = node.state
        assert state is not None
        call = self._call = self._call + 1
        key = call % KEYS
        records = tuple(payload(key, f"{call}.{index}") for index in range(count))
        base_offset = state.log.end_offset
        write = Write(self._tick(), str(key), records, base_offset)
        self._asked[node.id, node.incarnation, call] = write
        node.happen(
            ProposalMade(
                call=call, epoch=state.epoch, base_offset=base_offset, count=count, records=records
            )
        )

    def read(self, node: "Node") -> None:
        """Begin a linearizable read at this node, if it knows a leader."""
        assert node.state is not None
        leader = node.state.leader
        if leader == NO_NODE:
            return
        read = self._begin(node)
        if leader == node.id:
            self._ask(node, read)
            return
        there = self.world.nodes[leader]
        self.world.network.call(node.id, leader, lambda: self._ask(there, read))

    def follow(self, node: "Node") -> None:
        """Begin a read that must see every write that was acknowledged before."""
        self._when_applied(self._begin(node), self._acknowledged_end, self._see)

    def look(self, node: "Node") -> None:
        self._see(self._begin(node))

    def transfer(self, node: "Node", target: NodeId | None) -> None:
        """Ask this node to transfer the leadership."""
        assert node.state is not None
        call = self._call = self._call + 1
        self._transfers.add((node.id, node.incarnation, call))
        node.happen(TransferRequested(call, node.state.epoch, target))

    def _begin(self, node: "Node") -> Read:
        committed = len(self.world.invariants.committed)
        read = Read(self._tick(), "", node, node.incarnation, committed)
        read.key = str(read.called % KEYS)
        return read

    def _ask(self, leader: "Node", read: Read) -> None:
        if leader.state is not None:
            call = self._call = self._call + 1
            self._asked[leader.id, leader.incarnation, call] = read
            leader.happen(ReadRequested(call))

    # ── responses ────────────────────────────────────────────────────────────────────────────

    def told(self, node: "Node", effect: Told) -> None:
        asked = self._asked.pop((node.id, node.incarnation, effect.call))
        match effect, asked:
            case AcceptProposal(end_offset=end_offset), Write():
                assert end_offset == asked.end_offset, "not where foreseen"
                self.accepted += 1
                self._open.setdefault(node.id, []).append(asked)
            case RefuseProposal(), Write():
                self._refused.append(asked)
            case AcceptRead(index=index), Read():
                self._answered(node, asked, index)

    def _answered(self, leader: "Node", read: Read, index: Offset) -> None:
        assert index >= read.committed_before, (
            f"node {leader.id}: a stale read: up to {index}, "
            f"{read.committed_before} had been committed"
        )
        if read.node is leader:
            self._when_applied(read, index, self._finish)
            return
        self.world.network.call(
            leader.id, read.node.id, lambda: self._when_applied(read, index, self._finish)
        )

    def _when_applied(self, read: Read, index: int, then: Callable[[Read], None]) -> None:
        if read.is_over or read.incarnation != read.node.incarnation:
            return
        if read.node.machine.end >= index:
            then(read)
        else:
            self._waiting.setdefault(read.node.id, []).append((index, read, then))

    def _finish(self, read: Read) -> None:
        """Complete a linearizable read."""
        self._see(read)
        self.operations.append(
            Operation(
                key=read.key,
                is_write=False,
                value=read.node.machine.values.get(read.key),
                called=read.called,
                returned=self._tick(),
                position=read.node.machine.end,
            )
        )

    def _see(self, read: Read) -> None:
        """Check that the value which the node shows is the one in the log at its applied offset."""
        read.is_over = True
        machine = read.node.machine
        seen = machine.values.get(read.key)
        true = self.versions.value(read.key, machine.end)
        assert seen == true, f"node {read.node.id} shows {seen} at {machine.end}, it was {true}"

    def committed(self, node: "Node") -> None:
        """Handle that a node has learned of more committed records."""
        committed = self.world.invariants.committed
        now = self._tick()
        while len(self._commit_times) < len(committed):
            self.versions.write(len(self._commit_times), committed[len(self._commit_times)][1])
            self._commit_times.append(now)
        end = node.machine.end
        open_ = self._open.get(node.id)
        while open_ and open_[0].end_offset <= end:
            self._acknowledge(open_.pop(0))
        waiting = self._waiting.get(node.id)
        if waiting and any(index <= end for index, *_ in waiting):
            self._waiting[node.id] = []
            for index, read, then in waiting:
                self._when_applied(read, index, then)

    def _acknowledge(self, write: Write) -> None:
        self.acknowledged += 1
        self._acknowledged_end = max(self._acknowledged_end, write.end_offset)
        self.operations.append(self._operation(write, self._tick()))

    def renounced(self, node: "Node") -> None:
        """Handle that a node no longer leads: the outcome of writes that it had accepted is
        unknown."""
        self._unknown += self._open.pop(node.id, [])

    def crashed(self, node: "Node") -> None:
        self.renounced(node)
        for key in [key for key in self._asked if key[0] == node.id]:
            asked = self._asked.pop(key)
            if isinstance(asked, Write):
                self._unknown.append(asked)
        self._waiting.pop(node.id, None)

    def transferred(self, node: "Node", effect: HandOver | RefuseTransfer) -> None:
        """Check the response to a transfer: it is the only one, and a leader that hands over has
        committed its whole log, which its successor has too."""
        self._transfers.remove((node.id, node.incarnation, effect.call))
        assert node.state is not None
        if isinstance(effect, HandOver):
            self.handed_over += 1
            open_ = node.state.log.end_offset - node.state.high_watermark
            assert open_ == 0, f"node {node.id} hands over with {open_} records not committed"
            successor = self.world.nodes[effect.successor].disk
            has = successor.durable_end
            assert successor.decay.ails or has >= node.state.log.end_offset, (
                f"node {node.id} hands over at {node.state.log.end_offset} to {effect.successor}, "
                f"which has the log to {has}"
            )

    # ── final checks ─────────────────────────────────────────────────────────────────────────

    def _operation(self, write: Write, returned: int) -> Operation:
        return Operation(
            key=write.key,
            is_write=True,
            value=write.records[-1],
            called=write.called,
            returned=returned,
            position=write.end_offset - 1,
        )

    def check(self) -> None:
        """Check that acknowledged writes are in the log, that refused ones are not, and that the
        history is linearizable."""
        committed = self.world.invariants.committed
        places = {record: offset for offset, (_, record) in enumerate(committed)}
        for operation in self.operations:
            if operation.is_write:
                assert places.get(str(operation.value)) == operation.position, (
                    f"{operation.value} is lost"
                )
        for write in self._refused:
            assert write.records[0] not in places, f"{write.records[0]} was refused"
        history = list(self.operations)
        for write in [*self._unknown, *(write for some in self._open.values() for write in some)]:
            place = places.get(write.records[-1])
            if place is not None:
                # The client got no response. At the latest, the write took effect when it was
                # committed.
                history.append(self._operation(write, self._commit_times[place]))
        wrong = agree_with_positions(history) or linearizable_by_key(history)
        assert wrong is None, wrong
