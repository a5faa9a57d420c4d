"""The quorums of `quorum.py`, and their encoded requests: Klamm, Apache Kafka and etcd.

An *item* is a topic with one partition, or in etcd a key. A change sets one config of that topic,
or the key's value. A read describes the topic, or gets the key.
"""

import asyncio
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

import grpc

from benchmarks import groups, scale_quorums, systems
from benchmarks.ordinary_clients import DEADLINE_S, wait_until
from benchmarks.systems import HOST
from klamm.common.errors import ErrorCode
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import incremental_alter_configs as kafka_configs
from klamm.v1 import admin_pb2, metadata_pb2, records_pb2
from tests.process.server import LOG_TAIL_CHARACTERS

STAMP = "7777" + "0" * 14
"""The value that a change sets. The load generator replaces the zeros with the time."""
CONFIG = "retention.ms"
ITEMS = [f"item-{number:02}" for number in range(16)]
MANY_PREFIX = "many-"
"""Starts the names of the topics, or keys, that a large description includes."""
PARTITIONS_PER_TOPIC = 100
SESSION_MS = 3_600_000
"""Outlasts the benchmark, since the stub brokers send no heartbeats."""


class Request(NamedTuple):
    method: str
    """A gRPC method, or "" for Kafka's protocol."""
    encoded: bytes
    is_success: Callable[[bytes], bool] = bool
    """Checks an encoded response."""


class Servers(ABC):
    """Three running nodes that accept changes."""

    def __init__(self, ports: Sequence[int], pids: Sequence[int], leader_port: int) -> None:
        self.addresses = [f"{HOST}:{port}" for port in ports]
        self.leader = f"{HOST}:{leader_port}"
        self.standby = next(address for address in self.addresses if address != self.leader)
        self.pids = pids

    @abstractmethod
    def change(self, item: str) -> Request: ...


class QueryServers(Servers):
    """Nodes that also serve linearizable reads and watches."""

    @abstractmethod
    def read(self, item: str) -> Request: ...

    @abstractmethod
    def describe(self, partitions: int) -> Request:
        """Read everything that starts with MANY_PREFIX, which must be this many partitions."""

    @abstractmethod
    def watch(self, item: str) -> Request: ...


class Klamm(QueryServers):
    def change(self, item: str) -> Request:
        def is_success(encoded: bytes) -> bool:
            (result,) = admin_pb2.IncrementalAlterConfigsResponse.FromString(encoded).results
            return not result.error_code

        alteration = admin_pb2.AlterConfig(
            key=CONFIG, operation=admin_pb2.ALTER_CONFIG_OPERATION_SET, value=STAMP
        )
        resource = admin_pb2.AlterConfigResource(
            resource_type=records_pb2.CONFIG_RESOURCE_TYPE_TOPIC,
            resource_name=item,
            alterations=[alteration],
        )
        request = admin_pb2.IncrementalAlterConfigsRequest(resources=[resource])
        method = "/klamm.v1.AdminService/IncrementalAlterConfigs"
        return Request(method, request.SerializeToString(), is_success)

    def read(self, item: str) -> Request:
        return self._describe(metadata_pb2.DescribeTopicsRequest(names=[item]), 1)

    def describe(self, partitions: int) -> Request:
        request = metadata_pb2.DescribeTopicsRequest(name_prefix=MANY_PREFIX)
        return self._describe(request, partitions)

    def _describe(self, request: metadata_pb2.DescribeTopicsRequest, partitions: int) -> Request:
        def is_success(encoded: bytes) -> bool:
            topics = metadata_pb2.DescribeTopicsResponse.FromString(encoded).topics
            described = [partition for topic in topics for partition in topic.partitions]
            return sum(not partition.offline_reason for partition in described) == partitions

        method = "/klamm.v1.MetadataService/DescribeTopics"
        return Request(method, request.SerializeToString(), is_success)

    def watch(self, item: str) -> Request:
        request = metadata_pb2.WatchPartitionsRequest(topics=[item], with_configs=True)
        return Request("/klamm.v1.MetadataService/WatchPartitions", request.SerializeToString())


class Kafka(Servers):
    def change(self, item: str) -> Request:
        key = ApiKey.INCREMENTAL_ALTER_CONFIGS

        def is_success(encoded: bytes) -> bool:
            (result,) = groups.decoded(key, encoded).responses
            return bool(result.error_code == ErrorCode.NONE)

        resource = kafka_configs.AlterConfigsResource(
            resource_type=ResourceType.TOPIC,
            resource_name=item,
            configs=[kafka_configs.AlterableConfig(name=CONFIG, value=STAMP)],
        )
        request = kafka_configs.IncrementalAlterConfigsRequest(resources=[resource])
        return Request("", groups.encoded(key, request), is_success)


class Etcd(QueryServers):
    """Its messages are those of etcd's api/etcdserverpb/rpc.proto. Errors are gRPC statuses."""

    def change(self, item: str) -> Request:
        return Request("/etcdserverpb.KV/Put", _message(item.encode(), STAMP.encode()))

    def read(self, item: str) -> Request:
        key = item.encode()
        return Request("/etcdserverpb.KV/Range", _message(key), lambda encoded: key in encoded)

    def describe(self, partitions: int) -> Request:
        prefix = MANY_PREFIX.encode()
        request = _message(prefix, prefix + b"\xff")
        return Request(
            "/etcdserverpb.KV/Range", request, lambda encoded: encoded.count(prefix) == partitions
        )

    def watch(self, item: str) -> Request:
        return Request("/etcdserverpb.Watch/Watch", _message(_message(item.encode())))


def _message(*fields: bytes) -> bytes:
    """Encode a protobuf message whose fields are numbered from 1, and shorter than 128 bytes."""
    length_delimited = 2
    return b"".join(
        bytes([number << 3 | length_delimited, len(field)]) + field
        for number, field in enumerate(fields, 1)
    )


class KlammControllers(scale_quorums.KlammWithoutPings):
    """Only the stub brokers do without pings. The controllers have their default settings."""

    SETTINGS = ""


class KafkaWithoutLinger(scale_quorums.Kafka):
    SETTINGS = "controller.quorum.append.linger.ms=0"


@contextmanager
def controllers(
    kind: type[scale_quorums.Quorum], runner: asyncio.Runner, directory: Path, partitions: int
) -> Iterator[Servers]:
    """Run controllers with the items, and with this many more partitions."""

    async def start() -> Servers:
        quorum = kind(directory, SESSION_MS)
        stack.callback(quorum.kill_all)
        quorum.start()
        await quorum.add_silent_brokers()
        await quorum.ask(quorum.create, ITEMS, 1)
        for number in range(partitions // PARTITIONS_PER_TOPIC):
            await quorum.ask(quorum.create, [f"{MANY_PREFIX}{number}"], PARTITIONS_PER_TOPIC)
        pids = [server.process.pid for server in quorum.servers.values()]
        servers = Kafka if isinstance(quorum, scale_quorums.Kafka) else Klamm
        return servers(list(quorum.ports.values()), pids, quorum.ports[quorum.active])

    with ExitStack() as stack:
        yield runner.run(start())


@contextmanager
def etcd_members(program: str, directory: Path, keys: int) -> Iterator[Servers]:
    """Run etcd at its defaults with the items, and with this many more keys."""
    all_ports = systems.free_ports(6)
    ports = all_ports[:3]
    peers = {str(port): f"http://{HOST}:{port}" for port in all_ports[3:]}
    log_file = directory / "etcd.log"
    members: list[subprocess.Popen[bytes]] = []

    def has_leader() -> bool:
        if any(member.poll() is not None for member in members):
            raise RuntimeError(f"etcd has exited:\n{log_file.read_text()[-LOG_TAIL_CHARACTERS:]}")
        return any(map(_leads_etcd, ports))

    with ExitStack() as stack:
        log = stack.enter_context(log_file.open("wb"))
        for port, (name, peer) in zip(ports, peers.items(), strict=True):
            command = [
                program,
                f"--name={name}",
                f"--data-dir={directory / name}",
                f"--listen-client-urls=http://{HOST}:{port}",
                f"--advertise-client-urls=http://{HOST}:{port}",
                f"--listen-peer-urls={peer}",
                f"--initial-advertise-peer-urls={peer}",
                f"--initial-cluster={','.join(map('='.join, peers.items()))}",
            ]
            member = stack.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
            stack.callback(member.kill)
            members.append(member)
        wait_until(has_leader, "etcd to elect a leader")
        pids = [member.pid for member in members]
        servers = Etcd(ports, pids, next(filter(_leads_etcd, ports)))
        with grpc.insecure_channel(servers.leader) as channel:
            put: Any = channel.unary_unary(servers.change("").method)
            for key in [*ITEMS, *(f"{MANY_PREFIX}{number}" for number in range(keys))]:
                put(servers.change(key).encoded, timeout=DEADLINE_S)
        yield servers


def _leads_etcd(port: int) -> bool:
    with suppress(OSError):  # The member is still starting.
        return "\netcd_server_is_leader 1\n" in systems.scrape(port)
    return False
