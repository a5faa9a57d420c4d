"""The quorum code of three controllers in one process, with loopback connections and temporary
directories."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import cast
from uuid import UUID

from controller.active.decisions import MetadataStateMachine
from controller.active.voter_changes import VoterChanges as Changes
from controller.quorum.control_records import build_snapshot_footer, build_snapshot_header
from controller.quorum.quorum import SERVICE, Quorum
from controller.quorum.quorum_config import QuorumConfig
from controller.quorum.state_machine import SnapshotPoint
from controller.raft.state import RaftConfig
from controller.raft.voters import Voter, VoterSet
from controller.server.grpc_server import GrpcServer
from klamm.common.clock import SystemClock
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.metadata.records import Endpoint
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import build_batch, iter_batches, read_records
from klamm.storage.records import NewRecord
from klamm.storage.snapshot import format_name
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until

CLUSTER = "quorum-test"
PATIENT_MS = 60_000
"""Long timeouts, so that a slow machine causes no election. The end of a process closes its
connections."""
ELECTION_MS = 2_000
"""An election or a transfer that takes longer is given up. Few elections wait for this timeout."""

SILENCE_MS = 3_000
"""For tests in which connections stay open. These tests must accept a change of the leader."""


class Machine:
    """A state machine that records its calls."""

    def __init__(self) -> None:
        self.values: list[bytes] = []
        self.end = Offset(0)
        self.epoch: Epoch | None = None
        self.turns: list[str] = []
        self.changed = asyncio.Event()

    async def on_snapshot(
        self, snapshot_id: OffsetAndEpoch, pieces: Iterator[tuple[memoryview, ...]]
    ) -> None:
        assert self.epoch is None, "a leader must not load a snapshot"
        values = []
        for piece in pieces:
            for batch in piece:
                for header, data in iter_batches(batch):
                    if not header.is_control:
                        values += [record.value or b"" for record in read_records(data)]
            await asyncio.sleep(0)
        self.values = values
        self.end = snapshot_id.offset
        self.turns.append(f"load {snapshot_id.offset}")
        self._wake()

    def on_commit(self, batches: tuple[memoryview, ...]) -> None:
        for batch in batches:
            for header, data in iter_batches(batch):
                assert header.base_offset == self.end, "a batch is missing or was delivered twice"
                self.end = Offset(header.next_offset)
                if not header.is_control:
                    self.values += [record.value or b"" for record in read_records(data)]
        self._wake()

    def on_claim(self, epoch: Epoch, end_offset: Offset) -> None:
        assert self.epoch is None, "the state machine claimed leadership twice"
        assert self.end == end_offset, "leadership was claimed before all records were delivered"
        self.epoch = epoch
        self.turns.append(f"claim {epoch}")
        self._wake()

    def on_renounce(self, epoch: Epoch) -> None:
        assert self.epoch == epoch
        self.epoch = None
        self.turns.append(f"renounce {epoch}")
        self._wake()

    def _wake(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                await self.changed.wait()


def snapshot_bytes(point: SnapshotPoint, values: list[bytes]) -> bytes:
    """A snapshot like that of a node. Its records are a list of values."""
    epoch = point.snapshot_id.epoch
    batches = [
        build_snapshot_header(point.voters, epoch=epoch, last_timestamp_ms=1, timestamp_ms=2)
    ]
    offset = 2
    for first in range(0, len(values), 50):
        records = [NewRecord(value=value) for value in values[first : first + 50]]
        batches.append(
            build_batch(
                records,
                base_offset=Offset(offset),
                leader_epoch=epoch,
                timestamp_ms=2,
                base_sequence=epoch,
            )
        )
        offset += len(records)
    batches.append(build_snapshot_footer(Offset(offset), epoch=epoch, timestamp_ms=2))
    return b"".join(batches)


def place(port: int) -> Endpoint:
    return Endpoint(name="CONTROLLER", host="127.0.0.1", port=port)


class Member:
    """A controller: its server and, while it runs, its quorum."""

    def __init__(self, node_id: int, directory: Path) -> None:
        self.node_id = NodeId(node_id)
        self.directory = directory
        self.server = GrpcServer("127.0.0.1", 0)
        self.port = self.server.port
        self.machine = Machine()
        self.segment_bytes = 1024 * 1024
        self.fetch_timeout_ms = PATIENT_MS
        self.reports_endpoint = False
        """Whether its fetches have its endpoint, like those of a configured node."""
        self.node: Quorum
        self._task: asyncio.Task[None] | None = None

    def config(self, ports: dict[NodeId, int], disk: int = 0) -> QuorumConfig:
        voters = (Voter(node_id=node_id, endpoint=place(port)) for node_id, port in ports.items())
        raft = RaftConfig(
            me=self.node_id,
            directory_id=DirectoryId(UUID(int=100 * disk + self.node_id)),
            voters=VoterSet(tuple(voters)),
            endpoint=place(self.port) if self.reports_endpoint else None,
            election_timeout_ms=ELECTION_MS,
            fetch_timeout_ms=self.fetch_timeout_ms,
            election_backoff_max_ms=100,
        )
        return QuorumConfig(
            raft=raft,
            cluster_id=CLUSTER,
            metadata_log_dir=self.directory,
            segment_bytes=self.segment_bytes,
            request_timeout_ms=self.fetch_timeout_ms,
        )

    def open(self, ports: dict[NodeId, int], disk: int = 0) -> Quorum:
        return Quorum.open(
            self.config(ports, disk),
            files=SystemFiles(),
            clock=SystemClock(),
            rng=random.Random(self.node_id),
        )

    async def start(self, ports: dict[NodeId, int], disk: int = 0) -> None:
        self.machine = Machine()
        self.node = self.open(ports, disk)
        self.server.add(SERVICE, self.node.register)
        await self.server.start()
        self._task = asyncio.create_task(self.node.run(self.machine))

    async def restart(self, ports: dict[NodeId, int], disk: int = 0) -> None:
        self.server = GrpcServer("127.0.0.1", self.port)
        await self.start(ports, disk)

    async def ended(self) -> None:
        """Wait until the quorum ends by itself, and raise the reason."""
        assert self._task is not None
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.shield(self._task)

    async def kill(self) -> None:
        """Close all connections without a shutdown, which is as close to SIGKILL as possible within
        a process."""
        if self._task is None:
            return
        task = self._task
        self._task = None
        server = asyncio.create_task(self.server.stop(grace_ms=0))
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        await self.node.close()
        await server

    def has_committed_all_disks(self) -> bool:
        """Whether the committed log has the directory id of each voter."""
        point = self.node.snapshot_point(self.machine.end)
        return point is not None and all(voter.directory_id for voter in point.voters.voters)

    async def snapshot(self) -> OffsetAndEpoch:
        """Write a snapshot of everything that the state machine has applied."""
        point = self.node.snapshot_point(self.machine.end)
        assert point is not None
        data = snapshot_bytes(point, self.machine.values)
        part = self.node.snapshot_files.create(point.snapshot_id)
        part.append(data)
        part.finish()
        self.node.on_snapshot_written(point.snapshot_id, len(data))
        async with asyncio.timeout(DEADLINE_S):
            while point.snapshot_id not in [
                snapshot.snapshot_id for snapshot in self.node.snapshots
            ]:
                await asyncio.sleep(0)
        return point.snapshot_id

    async def trim(self, to: OffsetAndEpoch) -> None:
        """Delete the log before this offset, also on the disk."""
        assert self.node.trim(to)
        await wait_until(lambda: not (self.node.log_start_offset < to.offset or self._older(to)))

    def _older(self, than: OffsetAndEpoch) -> bool:
        """Whether an older snapshot or a complete older segment is left."""
        snapshots = self.directory.rglob("*.checkpoint")
        segments = sorted(int(path.stem) for path in self.directory.rglob("*.log"))
        older = any(path.name < format_name(than) for path in snapshots)
        return older or (len(segments) > 1 and segments[1] <= than.offset)

    @property
    def running(self) -> bool:
        return self._task is not None


class VoterChanges:
    def __init__(self, directory: Path, count: int = 3) -> None:
        self.all = [Member(number, directory / str(number)) for number in range(1, count + 1)]
        self.ports = {member.node_id: member.port for member in self.all}

    async def active(self, but: NodeId | None = None) -> Member:
        """The controller that has claimed leadership."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                for member in self.all:
                    if (
                        member.running
                        and member.machine.epoch is not None
                        and member.node_id != but
                    ):
                        return member
                waits = [asyncio.create_task(e.machine.changed.wait()) for e in self.all]
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                for wait in waits:
                    wait.cancel()

    async def kill_all_but(self, *kept: Member) -> None:
        for member in self.all:
            if member not in kept:
                await member.kill()

    async def write(self, member: Member, *values: bytes, timeout_ms: int = DEADLINE_MS) -> Offset:
        """Commit a batch at the active controller."""
        epoch = member.machine.epoch
        assert epoch is not None
        records = [NewRecord(value=value) for value in values]
        end = await member.node.propose(epoch, member.node.log_end.offset, records)
        await member.node.wait_committed(epoch, end, timeout_ms)
        return end


@asynccontextmanager
async def members(
    directory: Path, count: int = 3, *, fetch_timeout_ms: int = PATIENT_MS
) -> AsyncIterator[VoterChanges]:
    group = VoterChanges(directory, count)
    for member in group.all:
        member.fetch_timeout_ms = fetch_timeout_ms
        await member.start(group.ports)
    try:
        # The first leader writes a record for each voter's disk, which would surprise a test.
        active = await group.active()
        await active.machine.until(active.has_committed_all_disks)
        yield group
    finally:
        for member in group.all:
            await member.kill()


class Log:
    """The part of the decision log that appends records between two decisions."""

    def __init__(self, member: Member) -> None:
        self.member = member

    async def append_between_decisions(
        self, append: Callable[[], Awaitable[Offset]], timeout_ms: int
    ) -> Offset:
        return await append()


def changes(member: Member) -> Changes:
    return Changes(member.node, cast("MetadataStateMachine", Log(member)), SystemClock())
