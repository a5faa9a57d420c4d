"""Faults of requests at one broker: what clients get, what was carried out, and what is counted."""

import asyncio
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from broker.api.served import APIS
from broker.faults.injector import Faults
from broker.peers import tcp_connector
from klamm.common.errors import ErrorCode
from klamm.common.ids import NodeId
from klamm.faults.fault import Fault
from klamm.faults.recorded import AffectedPartition, ReadStart
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.storage.record_batch import read_records
from klamm.v1 import admin_pb2 as pb
from klamm_tools.local_cluster.processes.fault_service import FaultService, InjectedFault
from klamm_tools.local_cluster.processes.state import socket_path
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, RawClient
from tests.unit.broker.api.worlds import batch as producers_batch
from tests.unit.klamm.storage.logs import batch

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"


class FaultyBroker:
    """A broker with the topics `t` and `u`, of two partitions each, and the service that has its
    faults."""

    def __init__(self, one: OneBroker, service: FaultService) -> None:
        self.one = one
        self.service = service

    async def client(self) -> RawClient:
        return await RawClient.connect(self.one.listeners.ports["PLAINTEXT"])

    async def inject(self, **values: Any) -> InjectedFault:
        return await self.service.add(Fault(**values))

    def end_offset(self, topic: str, partition: int = 0) -> int:
        found = self.one.replicas.partition(topic, partition)
        assert found is not None
        return found.log.end_offset


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[FaultyBroker]:
    async with running(tmp_path) as made:
        yield made


@asynccontextmanager
async def running(tmp_path: Path, **keys: str) -> AsyncIterator[FaultyBroker]:
    one = OneBroker(tmp_path, **keys)
    with socket_path(tmp_path, "faults.sock") as path:
        service = FaultService(path, lambda _: False, AsyncMock())
        await service.start()
        async with one.serving():
            for name in ("t", "u"):
                topic = pb.NewTopic(name=name, num_partitions=2, replication_factor=1)
                await one.controllers.create_topics(pb.CreateTopicsRequest(topics=[topic]))
            before = dict(one.apis)
            faults = Faults(one.apis, one.services)
            await faults.connect(
                str(service.socket), "broker-1", AsyncMock(), one.shares.unfinished
            )
            yield FaultyBroker(one, service)
            await service.clear()
            assert all(api is before[key] for key, api in one.apis.items()), "they cost nothing"
        await service.close()


def records(*places: tuple[str, int], acks: int = 1) -> Any:
    """A Produce request with a record for each of these partitions."""
    topics = [
        {"name": topic, "partition_data": [{"index": index, "records": batch(0)}]}
        for topic, index in places
    ]
    return message(ApiKey.PRODUCE, {"acks": acks, "timeout_ms": 1_000, "topic_data": topics})


def rows(response: Any) -> dict[tuple[str, int], str]:
    return {
        (topic.name, row.index): ErrorCode(row.error_code).name
        for topic in response.responses
        for row in topic.partition_responses
    }


@pytest.mark.slow
async def test_only_the_partition_that_matches_gets_an_error(world: FaultyBroker) -> None:
    client = await world.client()
    fault = await world.inject(
        api="Produce", topic="t", partition=1, then="NOT_ENOUGH_REPLICAS", times=2
    )
    request = records(("t", 1), ("u", 0), ("u", 1))
    first = await client.ask(ApiKey.PRODUCE, 9, request)
    assert rows(first) == {("t", 1): "NOT_ENOUGH_REPLICAS", ("u", 0): "NONE", ("u", 1): "NONE"}
    assert [world.end_offset("t", 1), world.end_offset("u"), world.end_offset("u", 1)] == [0, 1, 1]
    assert rows(await client.ask(ApiKey.PRODUCE, 9, records(("t", 0)))) == {("t", 0): "NONE"}
    assert (fault.matches, fault.hits) == (1, 1)
    assert rows(await client.ask(ApiKey.PRODUCE, 9, records(("t", 1)))) == {
        ("t", 1): "NOT_ENOUGH_REPLICAS"
    }
    assert world.one.apis[ApiKey.PRODUCE] is APIS[ApiKey.PRODUCE], "it costs nothing any more"
    assert rows(await client.ask(ApiKey.PRODUCE, 9, records(("t", 1)))) == {("t", 1): "NONE"}
    assert fault.hits == 2


async def test_requests_are_recorded_where_they_are_handled(world: FaultyBroker) -> None:
    client = await world.client()
    await world.service.start_recording()
    await client.ask(ApiKey.PRODUCE, 9, records(("t", 1), ("u", 0), ("missing", 0)))
    await client.ask(ApiKey.PRODUCE, 9, records(("missing", 0)))
    (request,) = await world.service.stop_recording()
    assert (request.api, request.is_done) == ("Produce", False)
    assert request.selectors == [{"topic": "t", "partition": 1}, {"topic": "u", "partition": 0}]
    assert world.one.apis[ApiKey.PRODUCE] is APIS[ApiKey.PRODUCE], "it costs nothing any more"


async def test_where_clients_begin_to_read_is_noticed(world: FaultyBroker) -> None:
    client = await world.client()
    await client.ask(ApiKey.PRODUCE, 9, records(("t", 0)))
    await world.service.track_reads()
    for offset in (1, 1, 0, 1):
        asked = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1_000}
        request = message(ApiKey.FETCH, {"topics": [{"topic": "t", "partitions": [asked]}]})
        await client.ask(ApiKey.FETCH, 12, request)
    await world.service.catch_up()
    assert world.service.access_log == [ReadStart("test", "t", 0, offset) for offset in (1, 0)]
    world.one.apis[ApiKey.FETCH] = APIS[ApiKey.FETCH]


async def test_a_topic_has_one_row_in_the_response(world: FaultyBroker) -> None:
    client = await world.client()
    await world.inject(topic="t", partition=0, then="NOT_LEADER_OR_FOLLOWER")
    asked = [{"partition_index": 0, "timestamp": -1}, {"partition_index": 1, "timestamp": -1}]
    topics = [{"name": "t", "partitions": asked}, {"name": "u", "partitions": asked}]
    request = message(ApiKey.LIST_OFFSETS, {"topics": topics})
    response = await client.ask(ApiKey.LIST_OFFSETS, 5, request)
    codes = {
        topic.name: {row.partition_index: row.error_code for row in topic.partitions}
        for topic in response.topics
    }
    assert len(response.topics) == 2
    assert codes == {"t": {0: ErrorCode.NOT_LEADER_OR_FOLLOWER, 1: 0}, "u": {0: 0, 1: 0}}


@pytest.mark.parametrize("acks", [0, 1])
@pytest.mark.parametrize(("then", "written"), [("request lost", 0), ("response lost", 1)])
async def test_a_lost_request_or_response(
    world: FaultyBroker, then: str, written: int, acks: int
) -> None:
    client = await world.client()
    fault = await world.inject(api="Produce", then=then)
    client.writer.write(client.frame(ApiKey.PRODUCE, 9, records(("t", 0), acks=acks)))
    assert await client.is_closed()
    assert (world.end_offset("t"), fault.hits) == (written, 1)
    (affected,) = world.service.access_log
    assert isinstance(affected, AffectedPartition)
    assert (affected.then, affected.topic, affected.partition, affected.offset) == (then, "t", 0, 0)
    assert len(read_records(b64decode(affected.batch))) == 1
    again = await world.client()
    assert rows(await again.ask(ApiKey.PRODUCE, 9, records(("t", 0)))) == {("t", 0): "NONE"}


async def test_a_response_with_an_error_is_not_lost(world: FaultyBroker) -> None:
    """Because the request was not carried out."""
    client = await world.client()
    fault = await world.inject(api="Heartbeat", then="response lost")
    answer = await client.ask(ApiKey.HEARTBEAT, 4, message(ApiKey.HEARTBEAT, {"group_id": "g"}))
    assert answer.error_code != 0
    assert fault.matches == 0


async def test_later_requests_do_not_overtake_a_held_one(world: FaultyBroker) -> None:
    client = await world.client()
    fault = await world.inject(api="Produce", topic="t", partition=0, then="request held")
    for _ in range(3):
        client.writer.write(client.frame(ApiKey.PRODUCE, 9, records(("t", 0))))
    await reached(fault, hits=1)
    assert world.end_offset("t") == 0
    other = await world.client()
    assert rows(await other.ask(ApiKey.PRODUCE, 9, records(("t", 1)))) == {("t", 1): "NONE"}
    await world.service.release(fault)
    for _ in range(3):
        await client.receive()
    assert world.end_offset("t") == 3


@pytest.mark.parametrize("cause", ["the partition", "the whole request", "another fault"])
@pytest.mark.parametrize(
    "delay",
    [{"then": "response held"}, {"then": "response late", "delay_ms": 1, "times": None}],
    ids=["held", "slow"],
)
async def test_a_response_with_an_error_is_delayed_too(
    world: FaultyBroker, cause: str, delay: dict[str, Any]
) -> None:
    client = await world.client()
    request = records(*[("t", 0)] * (2 if cause == "the whole request" else 1))
    if cause == "the partition":
        request.acks = 7
    elif cause == "another fault":
        await world.inject(api="Produce", then="NOT_ENOUGH_REPLICAS")
    fault = await world.inject(api="Produce", **delay)
    asking = asyncio.create_task(client.ask(ApiKey.PRODUCE, 9, request))
    await reached(fault, hits=1)
    if fault.fault.is_held:
        assert not asking.done()
        await world.service.release(fault)
    assert rows(await asking) != {("t", 0): "NONE"}


async def test_a_slow_broker_also_delays_what_it_is_not_responsible_for(
    world: FaultyBroker,
) -> None:
    client = await world.client()
    fault = await world.inject(then="response late", delay_ms=1, times=None)
    response = await client.ask(ApiKey.PRODUCE, 9, records(("absent", 0)))
    assert rows(response) == {("absent", 0): "UNKNOWN_TOPIC_OR_PARTITION"}
    await reached(fault, hits=1)


async def test_a_held_request_is_handled_even_if_its_client_has_gone(world: FaultyBroker) -> None:
    client = await world.client()
    fault = await world.inject(api="Produce", then="request held")
    client.writer.write(client.frame(ApiKey.PRODUCE, 9, records(("t", 0))))
    await reached(fault, hits=1)
    await client.close()
    await world.service.release(fault)
    await wait_until(lambda: world.end_offset("t") != 0)


async def test_a_request_goes_on_when_the_service_ends_between_its_faults(
    world: FaultyBroker,
) -> None:
    client = await world.client()
    held = await world.inject(api="Produce", then="request held")
    await world.inject(api="Produce", then="response lost")
    client.writer.write(client.frame(ApiKey.PRODUCE, 9, records(("t", 0))))
    await reached(held, hits=1)
    for broker in world.service._brokers:
        broker._writer.close()
    await client.receive()
    assert world.end_offset("t") == 1


async def test_faults_follow_each_other(world: FaultyBroker) -> None:
    """The first one that is not used up takes effect."""
    client = await world.client()
    await world.inject(api="Produce", then="REQUEST_TIMED_OUT")
    await world.inject(api="Produce", then="request late", delay_ms=1)
    await world.inject(api="Produce", then="NOT_ENOUGH_REPLICAS")
    found = [await client.ask(ApiKey.PRODUCE, 9, records(("t", 0))) for _ in range(3)]
    assert [*map(rows, found)] == [
        {("t", 0): "REQUEST_TIMED_OUT"},
        {("t", 0): "NOT_ENOUGH_REPLICAS"},
        {("t", 0): "NONE"},
    ]


async def test_other_brokers_requests_and_partitions_do_not_count(world: FaultyBroker) -> None:
    world.one.register(NodeId(2), ("PLAINTEXT", 9))
    elsewhere = pb.NewTopic(name="far", assignments=[pb.ReplicaAssignment(broker_ids=[2])])
    await world.one.controllers.create_topics(pb.CreateTopicsRequest(topics=[elsewhere]))
    client = await world.client()
    fault = await world.inject(then="REQUEST_TIMED_OUT", api="Produce")
    assert rows(await client.ask(ApiKey.PRODUCE, 9, records(("far", 0)))) == {
        ("far", 0): "NOT_LEADER_OR_FOLLOWER"
    }
    assert fault.matches == 0


async def test_requests_of_brokers_are_not_affected_whatever_their_purpose(
    world: FaultyBroker,
) -> None:
    fault = await world.inject(then="REQUEST_TIMED_OUT")
    await world.service.cut("broker-1", "clients")
    connect = tcp_connector(world.one.config, "something-new")
    link = await connect("127.0.0.1", world.one.listeners.ports["PLAINTEXT"])
    response = await link.send(9, records(("t", 0)), DEADLINE_MS)
    link.close()
    assert (rows(response), fault.matches) == ({("t", 0): "NONE"}, 0)


@pytest.mark.parametrize("size", [1, 70_000])
async def test_requests_in_flight_are_refused_after_not_leader(
    world: FaultyBroker, size: int
) -> None:
    """With a large third request, the fourth is still in the socket when the first is refused."""
    client = await world.client()
    await client.ask(ApiKey.PRODUCE, 9, records(("u", 1)))
    fault = await world.inject(api="Produce", topic="t", then="NOT_LEADER_OR_FOLLOWER")
    both = records(("t", 0), ("u", 0))
    large = records(("t", 0), ("u", 0))
    large.topic_data[0].partition_data[0].records = batch(0, size=size)
    for request in (records(("t", 0)), both, large, both):
        client.writer.write(client.frame(ApiKey.PRODUCE, 9, request))
    found = []
    for _ in range(4):
        _, body = header.read_response_header(ApiKey.PRODUCE, 9, memoryview(await client.receive()))
        found.append(rows(codec.decode_response(ApiKey.PRODUCE, 9, body)))
    refused = {("t", 0): "NOT_LEADER_OR_FOLLOWER"}
    assert found == [refused, *3 * [{**refused, ("u", 0): "NONE"}]]
    assert (world.end_offset("t"), fault.hits) == (0, 1)
    assert rows(await client.ask(ApiKey.PRODUCE, 9, records(("t", 0)))) == {("t", 0): "NONE"}


@pytest.mark.parametrize(
    ("sent", "refused"),
    [
        ([(0, 0), (0, 1), (0, 2), (0, 0), (0, 1), (0, 2)], 3),
        ([(0, 0), (0, 1), (1, 0), (1, 1)], 2),
    ],
    ids=["retry", "new epoch"],
)
@pytest.mark.parametrize("error", ["NOT_LEADER_OR_FOLLOWER", "KAFKA_STORAGE_ERROR"])
async def test_later_batches_of_an_idempotent_producer_wait_for_its_retry(
    world: FaultyBroker, sent: list[tuple[int, int]], refused: int, error: str
) -> None:
    """However late they arrive. `sent` has the epoch and the sequence number of each batch."""
    client = await world.client()
    await client.ask(ApiKey.PRODUCE, 9, records(("t", 0)))
    await world.inject(api="Produce", then=error)
    found: list[str] = []
    for epoch, sequence in sent:
        request = records(("t", 0))
        request.topic_data[0].partition_data[0].records = producers_batch(
            b"a", producer_id=7, producer_epoch=epoch, base_sequence=sequence
        )
        found += rows(await client.ask(ApiKey.PRODUCE, 9, request)).values()
    waiting = (refused - 1) * ["NOT_ENOUGH_REPLICAS"]
    assert found == [error, *waiting] + (len(sent) - refused) * ["NONE"]


async def test_requests_without_the_necessary_rights_do_not_count(tmp_path: Path) -> None:
    async with running(tmp_path, authorizer_class_name=AUTHORIZER) as world:
        client = await world.client()
        fault = await world.inject(api="Produce", then="REQUEST_TIMED_OUT")
        assert rows(await client.ask(ApiKey.PRODUCE, 9, records(("t", 0)))) == {
            ("t", 0): "TOPIC_AUTHORIZATION_FAILED"
        }
        assert fault.matches == 0


async def test_a_fetch_session_does_not_hide_partitions(world: FaultyBroker) -> None:
    client = await world.client()
    await client.ask(ApiKey.PRODUCE, 9, records(("t", 0), ("u", 0)))

    async def fetch(session_id: int, epoch: int, *topics: str) -> Any:
        asked = [
            {"topic": name, "partitions": [{"partition": 0, "partition_max_bytes": 1_000}]}
            for name in topics
        ]
        values = {"session_id": session_id, "session_epoch": epoch, "topics": asked}
        values |= {"max_bytes": 1_000, "min_bytes": 1, "max_wait_ms": 0}
        return await client.ask(ApiKey.FETCH, 11, message(ApiKey.FETCH, values))

    session = (await fetch(0, 0, "t", "u")).session_id
    assert session
    await world.inject(api="Fetch", topic="t", then="KAFKA_STORAGE_ERROR")
    assert (await fetch(session, 1)).error_code == ErrorCode.FETCH_SESSION_ID_NOT_FOUND
    whole = await fetch(0, 0, "t", "u")
    codes = {topic.topic: topic.partitions[0].error_code for topic in whole.responses}
    assert (whole.session_id, whole.error_code) == (0, 0)
    assert codes == {"t": ErrorCode.KAFKA_STORAGE_ERROR, "u": 0}


async def reached(fault: InjectedFault, hits: int) -> None:
    await wait_until(lambda: fault.hits >= hits)
