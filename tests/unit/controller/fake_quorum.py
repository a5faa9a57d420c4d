"""A fake quorum for tests of the active controller and of the gRPC services."""

import asyncio
from collections.abc import Callable, Sequence
from uuid import UUID

from controller.quorum.quorum import Quorum
from controller.quorum.state_machine import (
    PROPOSAL_BYTES_MAX,
    PROPOSAL_RECORDS_MAX,
    LogMovedError,
    Peer,
    StateMachine,
    TransferResult,
)
from controller.raft.state import LocalSnapshot
from controller.raft.voters import Voter, VoterSet
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    DefiniteError,
    ErrorCode,
    NotControllerError,
    UnreachableError,
)
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.quorum_status.reasons import NoLeader, NoVote
from klamm.rpc.status import CompactedError
from klamm.storage.epochs import EpochChain
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import NewRecord
from klamm.v1 import quorum_pb2

ME = NodeId(1)
PEERS = tuple(Peer(node_id=NodeId(node), address=f"c{node}:9093") for node in (1, 2, 3))


class FakeQuorum(Quorum):
    """Controller 1 of three. The test decides who leads, and when records are committed. It has no
    snapshots."""

    node_id = ME
    cluster_id = "abc"
    leader = NO_NODE
    epoch = Epoch(0)
    high_watermark = Offset(0)
    log_start_offset = Offset(0)
    stored_log: EpochChain | None = None
    refused_proposals = 0
    snapshots: tuple[LocalSnapshot, ...] = ()
    damaged_snapshots: frozenset[OffsetAndEpoch] = frozenset()
    peers = PEERS
    voters = VoterSet(tuple(Voter(node_id=peer.node_id) for peer in PEERS))
    no_vote: NoVote | None = None
    unreachable: tuple[Peer, ...] = ()
    foreign: tuple[Peer, ...] = ()
    silent: tuple[Peer, ...] = ()
    leader_in_lower_epoch: tuple[NodeId, Epoch] | None = None

    def __init__(self) -> None:
        self.machine: StateMachine | None = None
        self.refuse_next: DefiniteError | None = None
        self.index: Offset | None = None
        """The result of read_index; None if there is no leader."""
        self.is_cut_off = False
        """No majority confirms that this controller leads."""
        self.proposals: list[tuple[Offset, tuple[NewRecord, ...]]] = []
        self._batches: list[bytes] = []
        self._uncommitted: list[bytes] = []
        self._end = Offset(0)
        self._changed = asyncio.Event()

    @property
    def log_end(self) -> OffsetAndEpoch:
        return OffsetAndEpoch(self.epoch, self._end)

    def elect(self, leader: int = ME) -> None:
        """Begin an epoch. The records that were not committed are lost. If this controller leads,
        it has committed a LeaderChange record."""
        former = self.leader
        self.leader = NodeId(leader)
        if former == ME and self.machine is not None:
            self.machine.on_renounce(self.epoch)
        self.epoch = Epoch(self.epoch + 1)
        self._uncommitted.clear()
        self._end = self.high_watermark
        if leader == ME and self.machine is not None:
            self._append([NewRecord(key=b"\0\0\0\2", value=b"")], control=True)
            self.commit()
            self.machine.on_claim(self.epoch, self._end)
        self._wake()

    def commit(self, *batches: bytes) -> None:
        """Commit all appended records, and then these batches."""
        committed = [*self._uncommitted, *batches]
        self._uncommitted.clear()
        self._batches += committed
        for batch in batches:
            ((header, _),) = iter_batches(batch)
            self._end = Offset(header.next_offset)
        self.high_watermark = self._end
        if self.machine is not None and committed:
            self.machine.on_commit(tuple(memoryview(batch) for batch in committed))
        self._wake()

    def append_control_record(self) -> None:
        """Append a record that the state machine did not propose."""
        self._append([NewRecord(key=b"\0\0\0\6", value=b"")], control=True)

    def _append(self, records: Sequence[NewRecord], *, control: bool = False) -> None:
        self._uncommitted.append(
            build_batch(
                records,
                base_offset=self._end,
                leader_epoch=self.epoch,
                timestamp_ms=1,
                control=control,
            )
        )
        self._end = Offset(self._end + len(records))

    async def propose(
        self,
        epoch: Epoch,
        base_offset: Offset,
        records: Sequence[NewRecord],
        commit_ms: int | None = None,
    ) -> Offset:
        if self.refuse_next is not None:
            self.refused_proposals += 1
            error = self.refuse_next
            self.refuse_next = None
            raise error
        if self.leader != ME or epoch != self.epoch:
            raise NotControllerError(self.leader, self.epoch)
        if base_offset != self._end:
            self.refused_proposals += 1
            raise LogMovedError(self._end)
        assert len(records) <= PROPOSAL_RECORDS_MAX, (
            "too many records: the caller must divide or refuse the decision"
        )
        size_bytes = sum(len(record.value or b"") for record in records)
        assert size_bytes <= PROPOSAL_BYTES_MAX, (
            "too many bytes: the caller must divide or refuse the decision"
        )
        self.proposals.append((base_offset, tuple(records)))
        self._append(records)
        end = self._end
        await asyncio.sleep(0)
        if commit_ms is not None:
            await self.wait_committed(epoch, end, commit_ms)
        return end

    async def wait_committed(self, epoch: Epoch, end_offset: Offset, timeout_ms: int) -> None:
        if self.high_watermark < end_offset:
            await self._changed.wait()  # `commit` commits everything.
        if self.epoch != epoch:
            raise CommitUnknownError("another leads")

    async def read_index(self, timeout_ms: int) -> Offset:
        if self.index is None:
            raise UnreachableError("no leader answers")
        return self.index

    async def confirm_leadership(self, epoch: Epoch, timeout_ms: int = 0) -> None:
        if self.leader != ME or self.epoch != epoch:
            raise NotControllerError(self.leader, self.epoch)
        if self.is_cut_off:
            raise UnreachableError("no majority confirms the leader")

    def _with_blocking_claim(self, why: NoLeader, voters: object) -> NoLeader:
        return why

    def read_committed(self, start_offset: Offset, max_bytes: int) -> bytes:
        if start_offset < self.log_start_offset:
            raise CompactedError(self.log_start_offset)
        return b"".join(
            batch
            for batch in self._batches
            for header, _ in iter_batches(batch)
            if header.next_offset > start_offset
        )

    async def wait_high_watermark(self, above: Offset, timeout_ms: int) -> None:
        await self._until(lambda: self.high_watermark > above, timeout_ms)

    async def wait_leader(self, after_epoch: int, timeout_ms: int) -> None:
        await self._until(lambda: self.leader != NO_NODE and self.epoch > after_epoch, timeout_ms)

    async def describe(self, timeout_ms: int) -> quorum_pb2.DescribeQuorumResponse:
        return quorum_pb2.DescribeQuorumResponse(leader_id=self.leader, leader_epoch=self.epoch)

    async def transfer(self, to: NodeId, timeout_ms: int) -> TransferResult:
        if self.leader != self.node_id:
            raise NotControllerError(self.leader, self.epoch)
        if to not in {peer.node_id for peer in self.peers}:
            raise ApiError(ErrorCode.VOTER_NOT_FOUND, f"controller {to} is not a voter")
        self.elect(to)
        return TransferResult(former=self.node_id, leader=to, epoch=self.epoch, took_ms=5)

    async def _until(self, condition: Callable[[], bool], timeout_ms: int) -> None:
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                while not condition():
                    await self._changed.wait()
        except TimeoutError:
            return

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()


def incarnation(number: int) -> UUID:
    return UUID(int=number)
