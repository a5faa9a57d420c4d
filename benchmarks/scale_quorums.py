"""Three controllers of Klamm or of Apache Kafka, and stub brokers, for `scale.py`.

A stub broker registers and sends heartbeats as often as a real one: by gRPC to Klamm, and with
Kafka's protocol to Kafka. With Klamm, it also keeps its connections with pings and has a port. It
stores nothing. One that follows the metadata log fetches its bytes, and does not replay them.
"""

import asyncio
import io
import struct
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from importlib import import_module
from pathlib import Path
from typing import Any, TypeVar
from uuid import UUID, uuid4

import grpc
from kio.serial import entity_reader, entity_writer

from benchmarks import systems
from benchmarks.nodes import Checkout, Machines
from benchmarks.systems import HOST, free_ports
from klamm.common.errors import ErrorCode
from klamm.metadata.codec import features_to_proto
from klamm.metadata.features import supported
from klamm.rpc import liveness
from klamm.v1 import (
    admin_pb2,
    admin_pb2_grpc,
    controller_pb2,
    controller_pb2_grpc,
    quorum_pb2,
    quorum_pb2_grpc,
    records_pb2,
)
from tests.process.server import CLUSTER_ID, Server

T = TypeVar("T")

NODES = (1, 2, 3)
SILENT_BROKERS = (11, 12, 13)
CAUGHT_UP = 2**40
"""The offset up to which stub brokers claim to have applied the metadata."""
KAFKA_HEAP_GB = 4
DEADLINE_S = 900
LONG_SESSION_MS = 60_000
"""Longer than any step, so that no session expires while a controller is busy."""
RETRY_S = 0.02
FETCH_BYTES = 1024 * 1024
FETCH_WAIT_MS = 500
FEATURES = [
    f"{name}.version"
    for name in "metadata kraft group transaction eligible.leader.replicas share streams".split()  # noqa: SIM905
]
PROPERTIES = """
process.roles=controller
node.id={node}
controller.quorum.voters={voters}
controller.listener.names=CONTROLLER
listeners=CONTROLLER://{host}:{port}
auto.leader.rebalance.enable=false
broker.session.timeout.ms={session_timeout_ms}
{settings}
"""


class RefusedError(Exception):
    """The controller is not the active one, or has not responded in time."""


RETRIED = (RefusedError, grpc.aio.AioRpcError, asyncio.InvalidStateError, OSError, EOFError)


@dataclass
class Broker:
    """A stub broker."""

    broker_id: int
    epoch: int = -1
    wants_fence: bool = False
    wants_shut_down: bool = False
    is_fenced: bool = True
    may_shut_down: bool = False
    log_end: tuple[int, int] = (0, 0)
    """The offset and epoch up to which it has fetched the metadata log."""
    incarnation: UUID = field(default_factory=uuid4)
    disk: UUID = field(default_factory=uuid4)
    tasks: list["asyncio.Task[Any]"] = field(default_factory=list)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held during a heartbeat."""
    streams: dict[str, Any] = field(default_factory=dict)
    """Its open gRPC streams."""
    channels: dict[int, Any] = field(default_factory=dict)
    """Its own gRPC channels, by controller."""
    listener: asyncio.Server | None = None

    def end(self) -> None:
        """End everything, as when its process is killed."""
        if self.listener is not None:
            self.listener.close()
        for running in (*self.tasks, *self.streams.values()):
            running.cancel()


class Quorum(ABC):
    """The processes of three controllers, and the requests that they get."""

    NAME: str
    SYSTEM: systems.System
    HEARTBEAT_S = 2.0
    SETTINGS = ""

    def __init__(
        self,
        directory: Path,
        session_timeout_ms: int = LONG_SESSION_MS,
        checkout: Checkout | None = None,
    ) -> None:
        self.ports = dict(zip(NODES, free_ports(len(NODES)), strict=True))
        machines = checkout or Machines()
        self.servers = {
            node: Server(directory, str(node), machines.commands(node, self.SYSTEM))
            for node in NODES
        }
        self.active = NODES[0]
        """The controller to which requests are sent."""
        self._silent_brokers: list[Broker] = []
        voters = ",".join(f"{node}@{HOST}:{port}" for node, port in self.ports.items())
        for node, port in self.ports.items():
            text = PROPERTIES.format(
                node=node,
                voters=voters,
                host=HOST,
                port=port,
                session_timeout_ms=session_timeout_ms,
                settings=self.SETTINGS,
            )
            self.servers[node].configure(text)
            self.servers[node].format()

    def start(self) -> None:
        """Start all controllers, without waiting for them."""
        for server in self.servers.values():
            server.start()

    def kill_all(self) -> None:
        for broker in self._silent_brokers:
            broker.end()
        for server in self.servers.values():
            server.kill()

    async def ask(self, request: Callable[..., Awaitable[T]], *arguments: Any) -> T:
        """Send a request to one controller after the other, until the active one has responded."""
        deadline_s = time.monotonic() + DEADLINE_S
        while time.monotonic() < deadline_s:
            node = self.active
            try:
                return await request(node, *arguments)
            except RETRIED:
                if self.active == node:
                    self.active = node % len(NODES) + 1
            await asyncio.sleep(RETRY_S)
        raise TimeoutError(f"{request.__name__} has not succeeded within {DEADLINE_S} s")

    async def until(self, broker: Broker, condition: Callable[[], bool]) -> None:
        """Send heartbeats of a broker quickly, until the responses meet a condition."""
        async with asyncio.timeout(DEADLINE_S), broker.lock:
            await self.ask(self.heartbeat, broker)
            while not condition():
                await asyncio.sleep(RETRY_S)
                await self.ask(self.heartbeat, broker)

    async def add_silent_brokers(self) -> None:
        """Register three brokers, so that topics can be created. They send no more heartbeats
        once they are unfenced, so the session timeout must outlast the benchmark."""
        self._silent_brokers = list(map(Broker, SILENT_BROKERS))
        for broker in self._silent_brokers:
            await self.ask(self.register, broker)
            await self.until(broker, lambda broker=broker: not broker.is_fenced)  # type: ignore[misc]

    async def fence(self, brokers: Sequence[Broker]) -> None:
        """Let brokers ask to be fenced, and wait until they are in no ISR any more."""
        for broker in brokers:
            broker.wants_fence = True
        await asyncio.gather(*(self.until(it, lambda it=it: it.is_fenced) for it in brokers))  # type: ignore[misc]

    async def lose(self, brokers: Sequence[Broker]) -> None:
        """As `fence`, for brokers that are killed. Kafka would first wait for its session timeout,
        which is not to be measured, so there they ask to be fenced, too."""
        await self.fence(brokers)

    @abstractmethod
    async def register(self, node: int, broker: Broker) -> None: ...

    @abstractmethod
    async def heartbeat(self, node: int, broker: Broker) -> None: ...

    @abstractmethod
    async def create(self, node: int, names: Sequence[str], partitions: int) -> None: ...

    @abstractmethod
    async def fetch(self, node: int, broker: Broker) -> bytes:
        """The batches of the metadata log after `broker.log_end`."""


def _check(codes: Iterable[int]) -> None:
    errors = set(codes) - {ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS}  # After a lost response.
    if errors & {ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER}:
        raise RefusedError
    assert not errors, errors


class Klamm(Quorum):
    NAME = "Klamm"
    SYSTEM = systems.KLAMM
    HEARTBEAT_S = liveness.HEARTBEAT_INTERVAL_MS / 1_000

    def __init__(
        self,
        directory: Path,
        session_timeout_ms: int = LONG_SESSION_MS,
        checkout: Checkout | None = None,
    ) -> None:
        super().__init__(directory, session_timeout_ms, checkout)
        self.shares_connections = True
        """False gives each broker its own, as real ones have. One connection carries the streams
        of only about 250 brokers."""
        self._channels = {node: self.connect(node) for node in NODES}

    def connect(self, node: int) -> Any:
        """Open a channel with its own connection to a controller."""
        options = [(f"grpc.{kind}_reconnect_backoff_ms", 100) for kind in ("initial", "max")]
        options.append(("grpc.use_local_subchannel_pool", 1))
        return grpc.aio.insecure_channel(f"{HOST}:{self.ports[node]}", options)

    def _channel_of(self, broker: Broker, node: int) -> Any:
        if self.shares_connections:
            return self._channels[node]
        if node not in broker.channels:
            broker.channels[node] = self.connect(node)
        return broker.channels[node]

    async def register(self, node: int, broker: Broker) -> None:
        loop = asyncio.get_running_loop()
        broker.listener = broker.listener or await loop.create_server(asyncio.Protocol, HOST)
        port = broker.listener.sockets[0].getsockname()[1]
        request = controller_pb2.RegisterBrokerRequest(
            cluster_id=CLUSTER_ID,
            broker_id=broker.broker_id,
            incarnation_id=broker.incarnation.bytes,
            endpoints=[
                records_pb2.Endpoint(name="B", host=HOST, port=port, security_protocol="PLAINTEXT")
            ],
            log_dirs=[broker.disk.bytes],
            features=features_to_proto(supported()),
        )
        stub: Any = controller_pb2_grpc.ControllerServiceStub(self._channels[node])
        broker.epoch = (await stub.RegisterBroker(request)).broker_epoch
        broker.tasks += [asyncio.create_task(self._hold_pings(each, broker)) for each in NODES]

    async def _hold_pings(self, node: int, broker: Broker) -> None:
        options = [*liveness.CHANNEL_OPTIONS, ("grpc.use_local_subchannel_pool", 1)]
        request = controller_pb2.HoldRequest(broker_id=broker.broker_id, broker_epoch=broker.epoch)
        stub: Any = controller_pb2_grpc.LivenessServiceStub
        while True:
            with suppress(grpc.aio.AioRpcError):
                found = await stub(self._channels[node]).Locate(controller_pb2.LocateRequest())
                async with grpc.aio.insecure_channel(f"{HOST}:{found.port}", options) as channel:
                    async for _ in stub(channel).Hold(request):
                        pass
            await asyncio.sleep(liveness.PINGS_RETRY_MS / 1_000)

    async def _exchange(self, broker: Broker, name: str, stub: Any, node: int, request: Any) -> Any:
        """Send a request on one of the broker's streams, which is opened if necessary."""
        key = f"{name} {node}"
        stream = broker.streams.get(key) or getattr(stub(self._channel_of(broker, node)), name)()
        broker.streams[key] = stream
        try:
            await stream.write(request)
            if (response := await stream.read()) is grpc.aio.EOF:
                raise RefusedError
        except BaseException:
            broker.streams.pop(key, stream).cancel()
            raise
        return response

    async def heartbeat(self, node: int, broker: Broker) -> None:
        request = controller_pb2.SessionRequest(
            broker_id=broker.broker_id,
            broker_epoch=broker.epoch,
            applied_offset=CAUGHT_UP,
            want_fence=broker.wants_fence,
            want_shut_down=broker.wants_shut_down,
        )
        stub = controller_pb2_grpc.ControllerServiceStub
        response = await self._exchange(broker, "Session", stub, node, request)
        broker.is_fenced = response.is_fenced
        broker.may_shut_down = response.should_shut_down

    async def fence(self, brokers: Sequence[Broker]) -> None:
        """Klamm fences a broker with the first part of its failover, and lets it shut down only
        after the last part. Kafka responds when all is committed."""
        for broker in brokers:
            broker.wants_fence = broker.wants_shut_down = True
        for broker in brokers:
            await self.until(broker, lambda it=broker: it.may_shut_down)  # type: ignore[misc]

    async def lose(self, brokers: Sequence[Broker]) -> None:
        for broker in brokers:
            broker.end()
            broker.streams = {}
        async with asyncio.timeout(DEADLINE_S):
            while not {str(broker.broker_id) for broker in brokers} <= self._found_lost():  # noqa: ASYNC110
                await asyncio.sleep(RETRY_S)
        await self.fence(brokers)

    def _found_lost(self) -> set[str]:
        """The ids of the brokers that the active controller has found lost, by its log."""
        log = self.servers[self.active].log()
        return set(",".join(self.SYSTEM.fencing.findall(log)).split(","))

    async def create(self, node: int, names: Sequence[str], partitions: int) -> None:
        topics = [
            admin_pb2.NewTopic(name=name, num_partitions=partitions, replication_factor=3)
            for name in names
        ]
        stub: Any = admin_pb2_grpc.AdminServiceStub(self._channels[node])
        request = admin_pb2.CreateTopicsRequest(topics=topics, timeout_ms=60_000)
        _check(result.error_code for result in (await stub.CreateTopics(request)).results)

    async def fetch(self, node: int, broker: Broker) -> bytes:
        response = await self._fetch(node, broker)
        if response.HasField("snapshot_id"):
            broker.log_end = response.snapshot_id.offset, response.snapshot_id.epoch
        return bytes(response.batches)

    async def high_watermark(self) -> int:
        stub: Any = quorum_pb2_grpc.QuorumServiceStub(self._channels[self.active])
        return int((await stub.DescribeQuorum(quorum_pb2.DescribeQuorumRequest())).high_watermark)

    async def _fetch(self, node: int, broker: Broker) -> Any:
        offset, epoch = broker.log_end
        request = quorum_pb2.FetchRequest(
            caller=_caller(node, broker),
            log_end=quorum_pb2.OffsetAndEpoch(offset=offset, epoch=epoch),
            high_watermark=offset,
            max_bytes=FETCH_BYTES,
            max_wait_ms=FETCH_WAIT_MS,
            observer=True,
        )
        stub = quorum_pb2_grpc.QuorumServiceStub
        response = await self._exchange(broker, "Fetch", stub, node, request)
        if response.error:
            raise RefusedError
        return response


def _caller(node: int, broker: Broker) -> quorum_pb2.Caller:
    return quorum_pb2.Caller(
        cluster_id=CLUSTER_ID,
        node_id=broker.broker_id,
        directory_id=broker.disk.bytes,
        receiver_id=node,
    )


class KlammWithoutPings(Klamm):
    """With Kafka's timing: brokers send as few heartbeats as Kafka's, and get no pings."""

    NAME = "Klamm-without-pings"
    HEARTBEAT_S = Quorum.HEARTBEAT_S
    SETTINGS = "klamm.fast.failover.enable=false"

    async def _hold_pings(self, node: int, broker: Broker) -> None:
        return

    async def lose(self, brokers: Sequence[Broker]) -> None:
        await self.fence(brokers)


class Kafka(Quorum):
    NAME = "Kafka"
    SYSTEM = systems.kafka(KAFKA_HEAP_GB, logs_fencings=False)
    METADATA_TOPIC = UUID(int=1)

    def __init__(self, directory: Path, session_timeout_ms: int = LONG_SESSION_MS) -> None:
        super().__init__(directory, session_timeout_ms)
        self._idle: dict[int, list[Any]] = {node: [] for node in NODES}
        """Connections that are not in use."""
        self._leader_epoch = 0

    async def _send(self, node: int, request: Any) -> Any:
        """Send one of kio's requests, in a flexible version, and return the response."""
        kind = type(request)
        frame = io.BytesIO()
        idle = self._idle[node]
        frame.write(struct.pack(">hhihb", kind.__api_key__, kind.__version__, 1, -1, 0))
        entity_writer(kind)(frame, request)
        link = idle.pop() if idle else await asyncio.open_connection(HOST, self.ports[node])
        reader, writer = link
        try:
            writer.write(struct.pack(">i", frame.tell()) + frame.getvalue())
            data = await reader.readexactly(*struct.unpack(">i", await reader.readexactly(4)))
        except BaseException:
            idle.clear()
            raise
        idle.append(link)
        responses = import_module(kind.__module__.replace(".request", ".response"))
        response = getattr(responses, kind.__name__.replace("Request", "Response"))
        return entity_reader(response)(data, 5)[0]  # After the correlation id and the tags.

    async def register(self, node: int, broker: Broker) -> None:
        schema = import_module("kio.schema.broker_registration.v4.request")
        request = schema.BrokerRegistrationRequest(
            cluster_id=CLUSTER_ID,
            broker_id=broker.broker_id,
            incarnation_id=broker.incarnation,
            listeners=(schema.Listener(name="B", host=HOST, port=1, security_protocol=0),),
            rack=None,
            log_dirs=(broker.disk,),
            features=tuple(
                schema.Feature(name=name, min_supported_version=0, max_supported_version=99)
                for name in FEATURES
            ),
        )
        response = await self._send(node, request)
        _check([response.error_code])
        broker.epoch = response.broker_epoch

    async def heartbeat(self, node: int, broker: Broker) -> None:
        request = import_module("kio.schema.broker_heartbeat.v0.request").BrokerHeartbeatRequest(
            broker_id=broker.broker_id,
            broker_epoch=broker.epoch,
            current_metadata_offset=CAUGHT_UP,
            want_fence=broker.wants_fence,
            want_shut_down=broker.wants_shut_down,
        )
        response = await self._send(node, request)
        _check([response.error_code])
        broker.is_fenced = response.is_fenced
        broker.may_shut_down = response.should_shut_down

    async def create(self, node: int, names: Sequence[str], partitions: int) -> None:
        schema = import_module("kio.schema.create_topics.v5.request")
        topics = tuple(
            schema.CreatableTopic(
                name=name,
                num_partitions=partitions,
                replication_factor=3,
                assignments=(),
                configs=(),
            )
            for name in names
        )
        response = await self._send(node, schema.CreateTopicsRequest(topics=topics))
        _check(topic.error_code for topic in response.topics)

    async def fetch(self, node: int, broker: Broker) -> bytes:
        schema = import_module("kio.schema.fetch.v13.request")
        (offset, epoch) = broker.log_end
        partition = schema.FetchPartition(
            partition=0,
            current_leader_epoch=self._leader_epoch,
            fetch_offset=offset,
            last_fetched_epoch=epoch,
            partition_max_bytes=FETCH_BYTES,
        )
        request = schema.FetchRequest(
            replica_id=broker.broker_id,
            max_wait=timedelta(milliseconds=FETCH_WAIT_MS),
            min_bytes=1,
            max_bytes=FETCH_BYTES,
            topics=(schema.FetchTopic(topic_id=self.METADATA_TOPIC, partitions=(partition,)),),
            forgotten_topics_data=(),
        )
        (found,) = (await self._send(node, request)).responses[0].partitions
        self._leader_epoch = max(self._leader_epoch, found.current_leader.leader_epoch)
        for end in found.snapshot_id, found.diverging_epoch:
            if end.end_offset >= 0:
                broker.log_end = end.end_offset, end.epoch
        return bytes(found.records or b"")
