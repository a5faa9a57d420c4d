"""Consumer groups of any running clusters: the duration of rebalances, and commits a second.

    python -m benchmarks.groups klamm=localhost:9092 kafka=localhost:19092
    python -m benchmarks.groups --pause 30 klamm=localhost:9092

first record     the time from the start of librdkafka to the first record of a new group; for the
                 first group of a new cluster, this includes the creation of __consumer_offsets
members join     members on separate connections, without a client library: the time until all have
                 their assignments in one generation, at first and after a rebalance
commits          COMMITTERS groups without members, each of which commits again and again
--pause          for this many seconds, a record is sent to each partition, read and committed with
                 librdkafka; the result is the longest round. Kill the group's coordinator
                 meanwhile, which is printed at the beginning

A cluster is warmed up after its first group, which therefore meets a cold JVM.
All clusters should have group.initial.rebalance.delay.ms=0, and the same number of partitions of
__consumer_offsets.
"""

import asyncio
import statistics
import struct
import sys
import time
from typing import Any
from uuid import uuid4

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.warm_up import WARM_UP_S
from klamm.common.errors import ErrorCode
from klamm.common.protocol import codec, header
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.find_coordinator import FindCoordinatorRequest
from klamm.common.protocol.messages.heartbeat import HeartbeatRequest
from klamm.common.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from klamm.common.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from klamm.common.protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment

ROUNDS = 5
MEMBERS = (3, 100)
COMMITTERS = 16
COMMITS = 500
"""For each group."""
HEARTBEAT_S = 0.1
PARTITIONS = 6
TIMEOUT_S = 60.0

VERSIONS = {
    ApiKey.FIND_COORDINATOR: 4,
    ApiKey.JOIN_GROUP: 5,
    ApiKey.SYNC_GROUP: 3,
    ApiKey.HEARTBEAT: 3,
    ApiKey.OFFSET_COMMIT: 7,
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
    group = uuid4().hex
    generations = dict[str, int]()
    began_s = time.perf_counter()
    await asyncio.gather(*(member(where, group, generations, count) for _ in range(count)))
    return time.perf_counter() - began_s


async def commits_a_second(where: str, topic: str) -> float:
    async def commit(connection: Connection, group: str) -> None:
        row = OffsetCommitRequestPartition(partition_index=0, committed_offset=1)
        request = OffsetCommitRequest(
            group_id=group, topics=[OffsetCommitRequestTopic(name=topic, partitions=[row])]
        )
        frame = encoded(ApiKey.OFFSET_COMMIT, request)
        for _ in range(COMMITS):  # Already encoded, to measure only the broker.
            answer = await connection.send(frame)
        (told,) = decoded(ApiKey.OFFSET_COMMIT, answer).topics
        assert told.partitions[0].error_code == ErrorCode.NONE, told

    groups = [uuid4().hex for _ in range(COMMITTERS)]
    connections = [await coordinator(where, group) for group in groups]
    began_s = time.perf_counter()
    await asyncio.gather(*map(commit, connections, groups))
    return COMMITTERS * COMMITS / (time.perf_counter() - began_s)


def first_record_s(where: str, topic: str) -> float:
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


async def longest_pause_s(where: str, seconds: float) -> float:
    """The longest time until a round of records, one in each partition, was read and committed."""
    topic = f"bench-{uuid4().hex}"
    group = uuid4().hex
    admin = AdminClient({"bootstrap.servers": where})
    replicas = min(3, len(admin.list_topics(timeout=TIMEOUT_S).brokers))
    admin.create_topics([NewTopic(topic, PARTITIONS, replicas)])[topic].result(TIMEOUT_S)
    producer = Producer({"bootstrap.servers": where})
    settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": where, **settings})
    consumer.subscribe([topic])

    def one_round() -> float:
        began_s = time.perf_counter()
        for partition in range(PARTITIONS):
            producer.produce(topic, b"one", partition=partition)
        assert producer.flush(TIMEOUT_S) == 0, f"not acknowledged within {TIMEOUT_S} s"
        unread = set(range(PARTITIONS))
        while unread:
            message = consumer.poll(TIMEOUT_S)
            assert message is not None, f"no record within {TIMEOUT_S} s"
            if message.error() is None:
                unread.discard(message.partition())
        while True:
            try:
                consumer.commit(asynchronous=False)
                return time.perf_counter() - began_s
            except KafkaException as error:
                print(f"  the commit is tried again: {error.args[0].str()}", flush=True)

    one_round()
    described = admin.describe_consumer_groups([group])[group].result(TIMEOUT_S)
    print(f"the coordinator is broker {described.coordinator.id}", flush=True)
    end_s = time.perf_counter() + seconds
    longest_s = 0.0
    while time.perf_counter() < end_s:
        longest_s = max(longest_s, one_round())
    consumer.close()
    return longest_s


async def measure(where: str) -> dict[str, float]:
    """Returns milliseconds, and commits a second."""
    topic = f"bench-{uuid4().hex}"
    admin = AdminClient({"bootstrap.servers": where})
    await asyncio.wrap_future(admin.create_topics([NewTopic(topic, 6)])[topic])
    producer = Producer({"bootstrap.servers": where})
    producer.produce(topic, b"one")
    producer.flush()
    found = {"first record of the first group": 1_000 * first_record_s(where, topic)}
    warm_s = time.monotonic() + WARM_UP_S
    while time.monotonic() < warm_s:
        first_record_s(where, topic)
        await rebalance_s(where, max(MEMBERS))
        await commits_a_second(where, topic)
    again = [first_record_s(where, topic) for _ in range(ROUNDS)]
    found["first record of the next"] = 1_000 * statistics.median(again)
    for count in MEMBERS:
        took = [await rebalance_s(where, count) for _ in range(ROUNDS)]
        found[f"{count} members join"] = 1_000 * statistics.median(took)
    rates = [await commits_a_second(where, topic) for _ in range(ROUNDS)]
    found["commits a second"] = statistics.median(rates)
    return found


def main(arguments: list[str]) -> None:
    clusters = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
    if not clusters:
        raise SystemExit(__doc__)
    if arguments[0] == "--pause":
        for name, where in clusters.items():
            pause_s = asyncio.run(longest_pause_s(where, float(arguments[1])))
            print(f"{name:10} longest pause: {1_000 * pause_s:.0f} ms")
        return
    measured = {name: asyncio.run(measure(where)) for name, where in clusters.items()}
    print(f"{'':34}" + "".join(f"{name:>12}" for name in measured))
    for what in next(iter(measured.values())):
        print(f"{what:34}" + "".join(f"{figures[what]:12,.0f}" for figures in measured.values()))


if __name__ == "__main__":
    main(sys.argv[1:])
