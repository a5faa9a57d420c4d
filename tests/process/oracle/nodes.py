"""One node of Klamm and one of Apache Kafka, each with both roles, behind one interface.

The node's own broker holds no replica of a history: it only forwards requests and describes
partitions. The other brokers are imitated. They register, send heartbeats and change ISRs: over
gRPC for Klamm, and with Kafka's protocol, encoded by kio, for Kafka.
"""

import asyncio
import io
import itertools
import struct
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field
from importlib import import_module
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import grpc
from kio.serial import entity_reader, entity_writer

from klamm.common.errors import ErrorCode
from klamm.metadata.codec import features_to_proto
from klamm.metadata.features import supported
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.api import ApiKey
from klamm.protocol.results import error_finder
from klamm.v1 import controller_pb2 as pb
from klamm.v1 import controller_pb2_grpc, records_pb2
from klamm_tools.local_cluster.processes import ports
from tests.deadline import DEADLINE_MS, PROCESSES_S
from tests.process.server import (
    CLUSTER_ID,
    KLAMM_COMMANDS,
    QUICK_JVM_START,
    Commands,
    Server,
    kafka_commands,
)
from tests.unit.broker.api.asking import message

HOST = "127.0.0.1"
CAUGHT_UP = 2**40
"""The offset up to which imitated brokers claim to have applied the metadata."""

FEATURES = (
    "metadata",
    "kraft",
    "group",
    "transaction",
    "eligible.leader.replicas",
    "share",
    "streams",
)

PROPERTIES = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{host}:{node.controller_port}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{host}:{node.port},CONTROLLER://{host}:{node.controller_port}
auto.leader.rebalance.enable=false
broker.heartbeat.interval.ms=1000
broker.session.timeout.ms={node.SESSION_MS}
{node.SETTINGS}
"""


@dataclass
class Broker:
    """An imitated broker, as one of the two nodes knows it."""

    broker_id: int
    epoch: int = -1
    disk: UUID = field(default_factory=uuid4)
    stream: Any = None
    """Its session with Klamm."""


class Node(ABC):
    """A running node. Methods that change something return Kafka's error code."""

    SESSION_MS: int
    SETTINGS: str
    COMMANDS: Commands

    def __init__(self, port: int, controller_port: int) -> None:
        self.port = port
        self.controller_port = controller_port
        self._markers = itertools.count(1)

    @classmethod
    @asynccontextmanager
    async def running(cls, directory: Path, settings: str = "") -> AsyncIterator["Node"]:
        """Format an empty directory, and run a node in it, with more lines of properties. Its
        output goes to `node.log` there."""
        with closing(ports.PortLocks()) as locks, Server(directory, "node", cls.COMMANDS) as server:
            node = cls(*ports.choose_ports(0, 1, locks))
            try:
                server.configure(PROPERTIES.format(host=HOST, node=node), settings)
                await asyncio.to_thread(server.format)
                server.start()
                async with asyncio.timeout(PROCESSES_S):
                    while not await node._serves():
                        server.check()
                        await asyncio.sleep(0.3)
                yield node
            finally:
                await node.close()

    async def _serves(self) -> bool:
        with suppress(OSError):
            return bool((await self.ask(ApiKey.METADATA, topics=[])).brokers)
        return False

    async def close(self) -> None:
        """Close the connections that are kept open."""
        return

    async def ask(self, key: ApiKey, **fields: Any) -> Any:
        """Send a request of a client to the node's own broker, and return the response."""
        return await self.ask_in(key, key.max_version, fields)

    async def ask_in(self, key: ApiKey, version: int, fields: dict[str, Any]) -> Any:
        """As `ask`, in any version. Raises OSError if the broker closes the connection."""
        with closing(await KafkaLink.connect("oracle", HOST, self.port, DEADLINE_MS)) as link:
            return await link.send(version, message(key, fields), DEADLINE_MS)

    async def ask_until_served(self, key: ApiKey, version: int, fields: dict[str, Any]) -> Any:
        """As `ask_in`, again and again until the response has no error."""
        async with asyncio.timeout(PROCESSES_S):
            while True:
                response = await self.ask_in(key, version, fields)
                if not error_finder(key, version)(response):
                    return response
                await asyncio.sleep(0.02)

    async def create_topic(
        self, name: str, partitions: int = 1, configs: Sequence[dict[str, str]] = ()
    ) -> UUID:
        """Create a topic on the node's own broker, and wait until it is served. Returns its id."""
        topic = {"name": name, "num_partitions": partitions, "replication_factor": 1}
        topics = [topic | {"configs": list(configs)}]
        created = await self.ask(ApiKey.CREATE_TOPICS, topics=topics, timeout_ms=DEADLINE_MS)
        rows = [{"partition_index": index, "timestamp": -1} for index in range(partitions)]
        offsets = {"replica_id": -1, "topics": [{"name": name, "partitions": rows}]}
        await self.ask_until_served(ApiKey.LIST_OFFSETS, 1, offsets)
        topic_id: UUID = created.topics[0].topic_id
        return topic_id

    async def set_config(self, topic: str, name: str, value: str) -> int:
        configs = [{"name": name, "value": value}]
        resources = [{"resource_type": 2, "resource_name": topic, "configs": configs}]
        response = await self.ask(ApiKey.INCREMENTAL_ALTER_CONFIGS, resources=resources)
        return int(response.responses[0].error_code)

    async def describe(self, topic: str, marker: str) -> Any:
        """The topic, with all decisions so far. To know that the node's broker has applied them,
        change a config of the topic `marker`, and wait until the broker shows that."""
        name = "retention.ms"
        value = str(next(self._markers))
        assert await self.set_config(marker, name, value) == ErrorCode.NONE
        asked = [{"resource_type": 2, "resource_name": marker, "configuration_keys": [name]}]
        while True:
            (result,) = (await self.ask(ApiKey.DESCRIBE_CONFIGS, resources=asked)).results
            if [config.value for config in result.configs] == [value]:
                break
            await asyncio.sleep(0.02)
        response = await self.ask(ApiKey.DESCRIBE_TOPIC_PARTITIONS, topics=[{"name": topic}])
        return response.topics[0]

    @abstractmethod
    async def register(self, broker: Broker, previous_epoch: int) -> None:
        """Register a new process of a broker that is not running, and set its epoch."""

    @abstractmethod
    async def heartbeat(self, broker: Broker, *, fence: bool = False, stop: bool = False) -> bool:
        """Send a heartbeat. Returns whether the broker may stop now."""

    @abstractmethod
    async def alter_isr(
        self, leader: Broker, isr: Sequence[Broker], topic_id: UUID, **partition: int
    ) -> int:
        """AlterPartition, for the `partition` with this index, leader epoch and partition epoch."""


class Klamm(Node):
    SESSION_MS = 3_600_000
    SETTINGS = "klamm.fast.failover.enable=false"
    COMMANDS = KLAMM_COMMANDS

    def __init__(self, port: int, controller_port: int) -> None:
        super().__init__(port, controller_port)
        self._channel = grpc.aio.insecure_channel(f"{HOST}:{controller_port}")
        self._stub: Any = controller_pb2_grpc.ControllerServiceStub(self._channel)

    async def close(self) -> None:
        await self._channel.close()

    async def register(self, broker: Broker, previous_epoch: int) -> None:
        endpoint = records_pb2.Endpoint(
            name="PLAINTEXT", host=HOST, port=self.port, security_protocol="PLAINTEXT"
        )
        request = pb.RegisterBrokerRequest(
            cluster_id=CLUSTER_ID,
            broker_id=broker.broker_id,
            incarnation_id=uuid4().bytes,
            endpoints=[endpoint],
            log_dirs=[broker.disk.bytes],
            previous_broker_epoch=previous_epoch,
            features=features_to_proto(supported()),
        )
        broker.epoch = (await self._stub.RegisterBroker(request)).broker_epoch
        if broker.stream is not None:
            broker.stream.cancel()
        broker.stream = None

    async def heartbeat(self, broker: Broker, *, fence: bool = False, stop: bool = False) -> bool:
        broker.stream = broker.stream or self._stub.Session()
        request = pb.SessionRequest(
            broker_id=broker.broker_id,
            broker_epoch=broker.epoch,
            applied_offset=CAUGHT_UP,
            want_fence=fence,
            want_shut_down=stop,
        )
        await broker.stream.write(request)
        return bool((await broker.stream.read()).should_shut_down)

    async def alter_isr(
        self, leader: Broker, isr: Sequence[Broker], topic_id: UUID, **partition: int
    ) -> int:
        change = pb.AlterPartitionChange(
            topic_id=topic_id.bytes,
            partition=partition["partition_index"],
            leader_epoch=partition["leader_epoch"],
            partition_epoch=partition["partition_epoch"],
            new_isr=[pb.IsrMember(broker_id=one.broker_id, broker_epoch=one.epoch) for one in isr],
        )
        request = pb.AlterPartitionRequest(
            broker_id=leader.broker_id, broker_epoch=leader.epoch, partitions=[change]
        )
        return int((await self._stub.AlterPartition(request)).results[0].error_code)


class Kafka(Node):
    SESSION_MS = 20_000
    """Kafka lets a broker register again only once its session has expired, so this cannot be as
    long as Klamm's. Histories run side by side, so that they wait together."""
    SETTINGS = "unclean.leader.election.interval.ms=3600000"
    COMMANDS = kafka_commands(QUICK_JVM_START)

    async def register(self, broker: Broker, previous_epoch: int) -> None:
        schema = import_module("kio.schema.broker_registration.v4.request")
        listener = schema.Listener(name="PLAINTEXT", host=HOST, port=1, security_protocol=0)
        request = schema.BrokerRegistrationRequest(
            cluster_id=CLUSTER_ID,
            broker_id=broker.broker_id,
            incarnation_id=uuid4(),
            listeners=(listener,),
            rack=None,
            log_dirs=(broker.disk,),
            previous_broker_epoch=previous_epoch,
            features=tuple(
                schema.Feature(
                    name=f"{name}.version", min_supported_version=0, max_supported_version=99
                )
                for name in FEATURES
            ),
        )
        while (response := await self._to_controller(request)).error_code:
            assert response.error_code == ErrorCode.DUPLICATE_BROKER_REGISTRATION, response
            await asyncio.sleep(0.5)
        broker.epoch = response.broker_epoch

    async def heartbeat(self, broker: Broker, *, fence: bool = False, stop: bool = False) -> bool:
        request = import_module("kio.schema.broker_heartbeat.v1.request").BrokerHeartbeatRequest(
            broker_id=broker.broker_id,
            broker_epoch=broker.epoch,
            current_metadata_offset=CAUGHT_UP,
            want_fence=fence,
            want_shut_down=stop,
            offline_log_dirs=(),
        )
        response = await self._to_controller(request)
        while response.error_code == ErrorCode.REQUEST_TIMED_OUT:  # After one heartbeat interval.
            response = await self._to_controller(request)
        assert not response.error_code, response
        return bool(response.should_shut_down)

    async def alter_isr(
        self, leader: Broker, isr: Sequence[Broker], topic_id: UUID, **partition: int
    ) -> int:
        schema = import_module("kio.schema.alter_partition.v3.request")
        members = (
            schema.BrokerState(broker_id=one.broker_id, broker_epoch=one.epoch) for one in isr
        )
        change = schema.PartitionData(new_isr_with_epochs=tuple(members), **partition)
        request = schema.AlterPartitionRequest(
            broker_id=leader.broker_id,
            broker_epoch=leader.epoch,
            topics=(schema.TopicData(topic_id=topic_id, partitions=(change,)),),
        )
        response = await self._to_controller(request)
        return int(response.error_code or response.topics[0].partitions[0].error_code)

    async def _to_controller(self, request: Any) -> Any:
        """Send one of kio's requests, in a flexible version, and return the response."""
        kind = type(request)
        frame = io.BytesIO()
        frame.write(struct.pack(">hhihb", kind.__api_key__, kind.__version__, 1, -1, 0))
        entity_writer(kind)(frame, request)
        reader, writer = await asyncio.open_connection(HOST, self.controller_port)
        with closing(writer):
            writer.write(struct.pack(">i", frame.tell()) + frame.getvalue())
            data = await reader.readexactly(*struct.unpack(">i", await reader.readexactly(4)))
        responses = import_module(kind.__module__.replace(".request", ".response"))
        response = getattr(responses, kind.__name__.replace("Request", "Response"))
        return entity_reader(response)(data, 5)[0]  # After the correlation id and the tags.
