"""Requests with many elements are handled in pieces, and other clients are served in between."""

import asyncio
import gc
from typing import Any

import pytest

from broker.coordination.led_partitions import partition_of
from broker.listener.pieces import (
    PIECE_BYTES_MAX,
    PIECE_ELEMENTS_MAX,
    join_results,
    split_request,
)
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import decode_response
from klamm.protocol.header import read_response_header
from klamm.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignablePartitionResponse,
    ReassignableTopic,
    ReassignableTopicResponse,
)
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from klamm.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
    ListOffsetsTopicResponse,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from klamm.protocol.results import results_of
from tests.deadline import wait_until
from tests.unit.broker.api.one_broker import RawClient
from tests.unit.broker.listener.live import COORDINATOR, connect, listening

KEYS_VERSION = 4
REASSIGN = ApiKey.ALTER_PARTITION_REASSIGNMENTS
MOVED = 12_000
"""Partitions that are reassigned in one request; more than the controllers accept at a time."""


@pytest.mark.parametrize("sizes", [[0], [1, 2], [PIECE_ELEMENTS_MAX * 3], [1, 5_000, 0, 700], []])
def test_the_joined_response_has_a_row_for_each_element(sizes: list[int]) -> None:
    request = ListOffsetsRequest(
        topics=[
            ListOffsetsTopic(
                name=f"t{size}",
                partitions=[ListOffsetsPartition(partition_index=number) for number in range(size)],
            )
            for size in sizes
        ],
    )
    results = results_of(ApiKey.LIST_OFFSETS, 1)
    assert results is not None
    whole = _answer(ListOffsetsRequest())
    for piece in split_request(results, request):
        assert sum(1 + len(topic.partitions) for topic in piece.topics) <= PIECE_ELEMENTS_MAX + 1
        join_results(results, whole, _answer(piece))
    assert whole == _answer(request)


def _answer(request: ListOffsetsRequest) -> ListOffsetsResponse:
    return ListOffsetsResponse(
        topics=[
            ListOffsetsTopicResponse(
                name=topic.name,
                partitions=[
                    ListOffsetsPartitionResponse(partition_index=partition.partition_index)
                    for partition in topic.partitions
                ],
            )
            for topic in request.topics
        ]
    )


async def test_other_clients_are_served_meanwhile() -> None:
    asked: list[int] = []

    def find(services: Any, context: Any, request: FindCoordinatorRequest) -> Any:
        asked.append(len(request.coordinator_keys))
        found = [Coordinator(key=coordinator_key) for coordinator_key in request.coordinator_keys]
        return FindCoordinatorResponse(coordinators=found)

    keys = [str(number) for number in range(PIECE_ELEMENTS_MAX * 20)]
    async with listening({COORDINATOR: find}) as listeners:
        client = await connect(listeners)
        other = await connect(listeners)
        many = FindCoordinatorRequest(coordinator_keys=keys)
        one = FindCoordinatorRequest(coordinator_keys=["last"])
        frames = [client.frame(COORDINATOR, KEYS_VERSION, request) for request in (many, one)]
        client.writer.write(b"".join(frames))
        while not asked:
            await other.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
        await other.ask(ApiKey.API_VERSIONS, 0, ApiVersionsRequest())
        assert sum(asked) < len(keys), "it is answered between two pieces"
        assert await _found(client) == keys
        assert await _found(client) == ["last"]
        assert asked[-1] == 1
        await client.close()
        await other.close()


async def test_few_keys_that_are_long_are_handled_in_pieces_too() -> None:
    """Each character of a key takes time to hash: 8 MiB took a second without a pause."""
    characters: list[int] = []

    def find(services: Any, context: Any, request: FindCoordinatorRequest) -> Any:
        characters.append(sum(map(len, request.coordinator_keys)))
        found = [Coordinator(key=coordinator_key) for coordinator_key in request.coordinator_keys]
        return FindCoordinatorResponse(coordinators=found)

    keys = [str(number).ljust(32_000, "x") for number in range(20)]
    async with listening({COORDINATOR: find}) as listeners:
        client = await connect(listeners)
        request = FindCoordinatorRequest(coordinator_keys=keys)
        client.writer.write(client.frame(COORDINATOR, KEYS_VERSION, request))
        assert await _found(client) == keys
        await client.close()
    assert max(characters) <= PIECE_BYTES_MAX


async def test_large_produce_requests_of_a_connection_wait_for_their_replicas_together() -> None:
    """Otherwise a producer with large batches would have only one request in flight."""
    waiting: list[asyncio.Future[ProduceResponse]] = []

    def produce(services: Any, context: Any, request: ProduceRequest) -> Any:
        waiting.append(asyncio.get_running_loop().create_future())
        return waiting[-1]

    data = [PartitionProduceData(index=0, records=bytes(2 * PIECE_BYTES_MAX))]
    request = ProduceRequest(acks=-1, topic_data=[TopicProduceData(name="t", partition_data=data)])
    async with listening({ApiKey.PRODUCE: produce}) as listeners:
        client = await connect(listeners)
        for _ in range(2):
            client.writer.write(client.frame(ApiKey.PRODUCE, 9, request))
        await wait_until(lambda: len(waiting) == 2)
        for response in waiting:
            response.set_result(ProduceResponse())
        await client.close()


def test_a_long_key_is_hashed_once_for_all_partitions_of_its_request() -> None:
    encodings = 0

    class Key(str):
        def encode(self, *arguments: Any) -> bytes:
            nonlocal encodings
            encodings += 1
            return super().encode(*arguments)

    key = Key("share".ljust(1_000, "x"))
    assert len({partition_of(key, 50) for _ in range(10)}) == 1
    assert encodings == 1


@pytest.mark.parametrize("refused_from", [None, 2_000])
async def test_many_partitions_are_reassigned_in_pieces(refused_from: int | None) -> None:
    """Tools send one request for the whole cluster. An error for the whole request ends it."""
    seen: list[int] = []

    def alter(services: Any, context: Any, request: AlterPartitionReassignmentsRequest) -> Any:
        (topic,) = request.topics
        seen.extend(partition.partition_index for partition in topic.partitions)
        if refused_from is not None and len(seen) > refused_from:
            return AlterPartitionReassignmentsResponse(error_code=ErrorCode.REQUEST_TIMED_OUT)
        rows = [
            ReassignablePartitionResponse(partition_index=partition.partition_index)
            for partition in topic.partitions
        ]
        moved = ReassignableTopicResponse(name=topic.name, partitions=rows)
        return AlterPartitionReassignmentsResponse(responses=[moved])

    rows = [
        ReassignablePartition(partition_index=number, replicas=[1, 2, 3]) for number in range(MOVED)
    ]
    asked = AlterPartitionReassignmentsRequest(
        topics=[ReassignableTopic(name="orders", partitions=rows)]
    )
    async with listening({REASSIGN: alter}) as listeners:
        client = await connect(listeners)
        answer = await client.ask(REASSIGN, 0, asked)
        await client.close()
    if refused_from is not None:
        assert answer.error_code == ErrorCode.REQUEST_TIMED_OUT
        assert len(seen) < MOVED
        return
    (topic,) = answer.responses
    assert [partition.partition_index for partition in topic.partitions] == seen == [*range(MOVED)]


async def _found(client: RawClient) -> list[str]:
    frame = memoryview(await client.receive())
    _, body = read_response_header(COORDINATOR, KEYS_VERSION, frame)
    found = decode_response(COORDINATOR, KEYS_VERSION, body).coordinators
    return [row.key for row in found]


async def test_the_memory_for_a_request_is_free_when_its_client_has_disconnected() -> None:
    """And not only after a garbage collection, for which an idle broker has no reason."""
    began = asyncio.Event()

    def find(services: Any, context: Any, request: FindCoordinatorRequest) -> Any:
        if not began.is_set():
            began.set()
            return asyncio.get_running_loop().create_future()
        return FindCoordinatorResponse()

    many = FindCoordinatorRequest(coordinator_keys=["some group"] * 20_000)
    gc.disable()
    try:
        async with listening({COORDINATOR: find}, **{"queued.max.request.bytes": "1000"}) as it:
            client = await connect(it)
            other = await connect(it)
            client.writer.write(client.frame(COORDINATOR, KEYS_VERSION, many))
            await began.wait()
            await client.close()
            await other.ask(COORDINATOR, KEYS_VERSION, many)
            await other.close()
    finally:
        gc.enable()
