"""The consumer groups of `throughput.py`.

Joins and offset commits use plain connections, so that a client library is not the bottleneck.
"""

import asyncio
import struct
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Any
from uuid import uuid4

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient

from benchmarks.records import PARTITIONS, TIMEOUT_S, flush
from klamm.common.errors import ErrorCode
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.protocol.messages.heartbeat import HeartbeatRequest
from klamm.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from klamm.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment

HEARTBEAT_S = 0.1

VERSIONS = {
    ApiKey.PRODUCE: 7,
    ApiKey.DESCRIBE_CONFIGS: 2,
    ApiKey.FIND_COORDINATOR: 4,
    ApiKey.JOIN_GROUP: 5,
    ApiKey.SYNC_GROUP: 3,
    ApiKey.HEARTBEAT: 3,
    ApiKey.OFFSET_COMMIT: 7,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: 1,
}


def encoded(key: ApiKey, request: object) -> bytes:
    body = codec.encode_request(key, VERSIONS[key], request)
    return b"".join(header.request_frame(key, VERSIONS[key], 1, "benchmark", body))


def decoded(key: ApiKey, frame: bytes) -> Any:
    _, body = header.read_response_header(key, VERSIONS[key], memoryview(frame))
    return codec.decode_response(key, VERSIONS[key], body)


class Connection:
    """A connection that sends one request at a time."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer

    @classmethod
    async def open(cls, where: str) -> "Connection":
        host, _, port = where.rpartition(":")
        return cls(*await asyncio.open_connection(host, int(port)))

    async def ask(self, key: ApiKey, request: object) -> Any:
        return decoded(key, await self.send(encoded(key, request)))

    async def send(self, frame: bytes) -> bytes:
        """Send an encoded request. Returns the response."""
        self._writer.write(frame)
        (size,) = struct.unpack(">i", await self._reader.readexactly(4))
        return await self._reader.readexactly(size)

    def close(self) -> None:
        self._writer.close()


async def coordinator(where: str, group: str) -> Connection:
    asking = await Connection.open(where)
    while True:
        request = FindCoordinatorRequest(coordinator_keys=[group])
        (found,) = (await asking.ask(ApiKey.FIND_COORDINATOR, request)).coordinators
        if found.error_code == ErrorCode.NONE:
            asking.close()
            return await Connection.open(f"{found.host}:{found.port}")
        await asyncio.sleep(HEARTBEAT_S)


async def member(where: str, group: str, generations: dict[str, int], count: int) -> None:
    """Join a group again and again, until all `count` members have assignments in one
    generation."""
    connection = await coordinator(where, group)
    member_id = ""
    while True:
        joined = await connection.ask(ApiKey.JOIN_GROUP, _join(group, member_id))
        member_id = joined.member_id or member_id
        if joined.error_code != ErrorCode.NONE:
            continue
        assignments = [
            SyncGroupRequestAssignment(member_id=row.member_id, assignment=b"some")
            for row in joined.members
        ]
        request = SyncGroupRequest(
            group_id=group,
            generation_id=joined.generation_id,
            member_id=member_id,
            assignments=assignments,
        )
        if (await connection.ask(ApiKey.SYNC_GROUP, request)).error_code != ErrorCode.NONE:
            continue
        generations[member_id] = joined.generation_id
        beat = HeartbeatRequest(
            group_id=group, generation_id=joined.generation_id, member_id=member_id
        )
        while (await connection.ask(ApiKey.HEARTBEAT, beat)).error_code == ErrorCode.NONE:
            if len(generations) == count and len(set(generations.values())) == 1:
                connection.close()
                return
            await asyncio.sleep(HEARTBEAT_S)


def _join(group: str, member_id: str) -> JoinGroupRequest:
    return JoinGroupRequest(
        group_id=group,
        member_id=member_id,
        session_timeout_ms=30_000,
        rebalance_timeout_ms=30_000,
        protocol_type="consumer",
        protocols=[JoinGroupRequestProtocol(name="range", metadata=b"")],
    )


async def rebalance_s(where: str, count: int) -> float:
    """Time how long `count` members of a new group take to get their assignments."""
    group = uuid4().hex
    generations = dict[str, int]()
    began_s = time.perf_counter()
    async with asyncio.timeout(TIMEOUT_S):
        await asyncio.gather(*(member(where, group, generations, count) for _ in range(count)))
    return time.perf_counter() - began_s


async def commit_repeatedly(connection: Connection, group: str, topic: str, commits: int) -> None:
    """Let a group without members commit `commits` times, on a connection to its coordinator."""
    row = OffsetCommitRequestPartition(partition_index=0, committed_offset=1)
    request = OffsetCommitRequest(
        group_id=group, topics=[OffsetCommitRequestTopic(name=topic, partitions=[row])]
    )
    frame = encoded(ApiKey.OFFSET_COMMIT, request)
    for _ in range(commits):  # Already encoded, to measure only the broker.
        answer = await connection.send(frame)
    (told,) = decoded(ApiKey.OFFSET_COMMIT, answer).topics
    assert told.partitions[0].error_code == ErrorCode.NONE, told


async def commits_per_s(where: str, topic: str, group_count: int, commits: int) -> float:
    """Let groups without members commit `commits` times each. Return the total rate."""

    async def commit(connection: Connection, group: str) -> None:
        with closing(connection):
            await commit_repeatedly(connection, group, topic, commits)

    groups = [uuid4().hex for _ in range(group_count)]
    async with asyncio.timeout(TIMEOUT_S):
        connections = [await coordinator(where, group) for group in groups]
        began_s = time.perf_counter()
        await asyncio.gather(*map(commit, connections, groups))
    return group_count * commits / (time.perf_counter() - began_s)


def first_record_s(where: str, topic: str) -> float:
    """Time how long a new librdkafka consumer in a new group takes to read its first record."""
    began_s = time.perf_counter()
    consumer = Consumer(
        {"bootstrap.servers": where, "group.id": uuid4().hex, "auto.offset.reset": "earliest"}
    )
    consumer.subscribe([topic])
    message = consumer.poll(60)
    assert message is not None, "no record was read within a minute"
    assert message.error() is None, message.error()
    took_s = time.perf_counter() - began_s
    consumer.close()
    return took_s


@contextmanager
def committing(servers: str, topic: str) -> Iterator[tuple[int, Callable[[], None]]]:
    """Yield the id of a new group's coordinator, and a function that makes the group commit.

    The function sends a record to each partition, reads them all, and commits their offsets.
    """
    group = uuid4().hex
    common = {"bootstrap.servers": servers, "log_level": "0"}
    settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    admin = AdminClient({**common})
    producer = Producer(common)

    def commit() -> None:
        deadline_s = time.monotonic() + TIMEOUT_S
        for partition in range(PARTITIONS):
            producer.produce(topic, b"one", partition=partition)
        flush(producer)
        unread = set(range(PARTITIONS))
        while unread:
            message = consumer.poll(TIMEOUT_S)
            if message is None or time.monotonic() > deadline_s:
                raise TimeoutError(f"partitions {unread} were not read within {TIMEOUT_S} s")
            if message.error() is None:
                unread.discard(message.partition())
        while True:
            try:
                consumer.commit(asynchronous=False)
                return
            except KafkaException:
                if time.monotonic() > deadline_s:
                    raise

    with closing(Consumer({**common, **settings})) as consumer:
        consumer.subscribe([topic])
        commit()
        described = admin.describe_consumer_groups([group])[group].result(TIMEOUT_S)
        yield described.coordinator.id, commit
