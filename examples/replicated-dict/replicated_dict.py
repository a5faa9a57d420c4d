"""A key-value store on three nodes, built on Klamm's Raft quorum alone: no brokers, no topics.

    PUT /KEY ──▶ leader ──propose──▶ log on a majority ──on_commit──▶ the dict of every node
    GET /KEY ──▶ any node, once it has applied everything that the leader has committed
    GET /    ──▶ any node: 204 once it is ready, that is, it has joined a leader and its vote counts

Usage: python replicated_dict.py NODE_ID
"""

# ruff: noqa: E402
from klamm.run_node import find_packages

find_packages()  # An installed Klamm keeps the package `controller` off the import path.

import argparse
import asyncio
import random
from collections.abc import Iterator
from pathlib import Path

import uvicorn
from fastapi import FastAPI, Request, Response
from fastapi.responses import RedirectResponse

from controller.quorum.quorum import SERVICE, Quorum
from controller.quorum.quorum_config import QuorumConfig
from controller.raft.state import RaftConfig
from controller.raft.voters import Voter, VoterSet
from controller.server.grpc_server import GrpcServer
from klamm.common.clock import SystemClock
from klamm.common.errors import ApiError, KlammError, NotControllerError, StartError
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.directory import DataDirectory
from klamm.metadata.records import Endpoint
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import iter_batches, read_records
from klamm.storage.records import NewRecord
from klamm.telemetry import logs

NODES = (NodeId(1), NodeId(2), NodeId(3))
HOST = "127.0.0.1"
TIMEOUT_MS = 5_000


class ReplicatedDict:
    """The state machine (`StateMachine` in controller/quorum/state_machine.py) and its two
    operations."""

    def __init__(self, quorum: Quorum) -> None:
        self._quorum = quorum
        self._values: dict[bytes, bytes] = {}
        self._applied_offset = Offset(0)
        self._applied = asyncio.Event()
        self._writing = asyncio.Lock()

    async def put(self, key: bytes, value: bytes) -> None:
        """Return once a majority has stored the value. Raises the errors of `Quorum.propose`."""
        quorum = self._quorum
        record = NewRecord(key=key, value=value)
        async with self._writing:  # A proposal names its offset, so writes take turns.
            await quorum.propose(quorum.epoch, quorum.log_end.offset, [record], TIMEOUT_MS)

    async def get(self, key: bytes) -> bytes | None:
        """A linearizable read. Raises UnreachableError or TimeoutError without a majority."""
        committed_offset = await self._quorum.read_index(TIMEOUT_MS)
        async with asyncio.timeout(TIMEOUT_MS / 1_000):
            while self._applied_offset < committed_offset:
                self._applied.clear()
                await self._applied.wait()
        return self._values.get(key)

    def on_commit(self, batches: tuple[memoryview, ...]) -> None:
        """Called on every node with the committed records, in order; from 0 after a restart."""
        for data in batches:
            for header, batch in iter_batches(data):
                if not header.is_control:
                    for record in read_records(batch):
                        self._values[bytes(record.key or b"")] = bytes(record.value or b"")
                self._applied_offset = header.next_offset
        self._applied.set()

    def on_claim(self, epoch: Epoch, end_offset: Offset) -> None:
        print(f"node {self._quorum.node_id} is the leader in epoch {epoch}", flush=True)

    def on_renounce(self, epoch: Epoch) -> None:
        print(f"node {self._quorum.node_id} is no longer the leader", flush=True)

    async def on_snapshot(
        self, snapshot_id: OffsetAndEpoch, pieces: Iterator[tuple[memoryview, ...]]
    ) -> None:
        raise AssertionError("no node writes snapshots, so none can receive one")


def http_api(store: ReplicatedDict, quorum: Quorum, http_ports: dict[NodeId, int]) -> FastAPI:
    """PUT and GET. A follower redirects writes to the leader; 503 means "try again"."""
    api = FastAPI(openapi_url=None)

    @api.get("/")
    async def ready() -> Response:
        """A node's vote counts only once the log names its disk (controller/raft/voters.py). So a
        new cluster survives the loss of its leader only once all three nodes are ready."""
        has_joined = quorum.leader != NO_NODE and quorum.high_watermark > 0
        reason = quorum.no_vote_reason if has_joined else "this node has not joined a leader yet"
        return Response(f"{reason}\n", status_code=503) if reason else Response(status_code=204)

    @api.put("/{key}")
    async def put(key: str, request: Request) -> Response:
        await store.put(key.encode(), await request.body())
        return Response(status_code=204)

    @api.get("/{key}")
    async def get(key: str) -> Response:
        value = await store.get(key.encode())
        return Response(status_code=404) if value is None else Response(value)

    @api.exception_handler(KlammError)
    @api.exception_handler(TimeoutError)
    async def on_error(request: Request, error: Exception) -> Response:
        if isinstance(error, NotControllerError) and error.leader != NO_NODE:
            return RedirectResponse(request.url.replace(port=http_ports[error.leader]))
        is_too_large = isinstance(error, ApiError)
        return Response(f"{error}\n", status_code=413 if is_too_large else 503)

    return api


async def serve(node_id: NodeId, raft_ports: list[int], http_ports: list[int]) -> None:
    """Run one node, with its data in ./node-ID, until SIGINT or SIGTERM."""
    directory = DataDirectory.open(Path(f"node-{node_id}"), "replicated-dict", node_id)
    voters = tuple(
        Voter(node_id=voter_id, endpoint=Endpoint(name="RAFT", host=HOST, port=port))
        for voter_id, port in zip(NODES, raft_ports, strict=True)
    )
    config = QuorumConfig(
        raft=RaftConfig(me=node_id, directory_id=directory.directory_id, voters=VoterSet(voters)),
        cluster_id=directory.cluster_id,
        metadata_log_dir=directory.path,
        segment_bytes=64 * 1024 * 1024,
        request_timeout_ms=TIMEOUT_MS,
    )
    quorum = Quorum.open(config, files=SystemFiles(), clock=SystemClock(), rng=random.Random())
    raft_server = GrpcServer(HOST, raft_ports[node_id - 1])
    raft_server.add(SERVICE, quorum.register)
    await raft_server.start()

    store = ReplicatedDict(quorum)
    api = http_api(store, quorum, dict(zip(NODES, http_ports, strict=True)))
    http_config = uvicorn.Config(api, HOST, http_ports[node_id - 1], log_level="warning")
    try:
        async with asyncio.TaskGroup() as tasks:
            replication = tasks.create_task(quorum.run(store))
            await uvicorn.Server(http_config).serve()
            replication.cancel()
    finally:
        await raft_server.stop()
        await quorum.close()


def main() -> None:
    parser = argparse.ArgumentParser(description="Run one node of a replicated dict.")
    parser.add_argument("node_id", type=int, choices=NODES)
    parser.add_argument("--raft-ports", type=int, nargs=3, default=[7101, 7102, 7103])
    parser.add_argument("--http-ports", type=int, nargs=3, default=[8101, 8102, 8103])
    options = parser.parse_args()
    logs.configure(log_format="text", level="WARN", node=f"node-{options.node_id}")
    try:
        asyncio.run(serve(options.node_id, options.raft_ports, options.http_ports))
    except StartError as error:
        raise SystemExit(error) from None
    except KeyboardInterrupt:
        pass


if __name__ == "__main__":
    main()
