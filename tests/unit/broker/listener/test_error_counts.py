"""Requests are counted once, and their errors for each partition."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from broker.api.declaration import ELEMENTS_AT_ONCE
from klamm.common.errors import ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)
from klamm.protocol.results import error_finder
from klamm.telemetry import metrics
from tests.unit.broker.api.one_broker import OneBroker
from tests.unit.broker.listener.live import connect, listening

REQUESTS = "kafka_requests_total"
ERRORS = "kafka_request_errors_total"
UNKNOWN = "UNKNOWN_TOPIC_OR_PARTITION"

Counts = Counter[tuple[str, str]]
"""By the name of the metric, and that of the error."""


def read_counts(api: str) -> Counts:
    samples = (sample for family in metrics.BROKER.collect() for sample in family.samples)
    return Counter(
        {
            (sample.name, sample.labels["error"]): int(sample.value)
            for sample in samples
            if sample.name in (REQUESTS, ERRORS) and sample.labels["api"] == api
        }
    )


@contextmanager
def counted(api: str) -> Iterator[Counts]:
    """After the block, the result has what was counted within it."""
    before = read_counts(api)
    added: Counts = Counter()
    yield added
    added.update(read_counts(api) - before)


def produce_request(partitions: int, acks: int = -1) -> ProduceRequest:
    data = [PartitionProduceData(index=index) for index in range(partitions)]
    return ProduceRequest(acks=acks, topic_data=[TopicProduceData(name="t", partition_data=data)])


@pytest.mark.parametrize(
    ("codes", "expected"),
    [
        ([0, 0], {(REQUESTS, "NONE"): 1}),
        (
            [0, ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.CORRUPT_MESSAGE, ErrorCode.CORRUPT_MESSAGE],
            {
                (REQUESTS, "MESSAGE_TOO_LARGE"): 1,
                (ERRORS, "MESSAGE_TOO_LARGE"): 1,
                (ERRORS, "CORRUPT_MESSAGE"): 2,
            },
        ),
        ([9_999], {(REQUESTS, "9999"): 1, (ERRORS, "9999"): 1}),
    ],
)
async def test_each_partition_counts(codes: list[int], expected: Counts) -> None:
    def handle(*_: Any) -> ProduceResponse:
        results = [PartitionProduceResponse(error_code=code) for code in codes]
        return ProduceResponse(responses=[TopicProduceResponse(partition_responses=results)])

    async with listening({ApiKey.PRODUCE: handle}) as listeners:
        client = await connect(listeners)
        with counted("Produce") as added:
            await client.ask(ApiKey.PRODUCE, 9, produce_request(len(codes)))
    assert added == expected


@pytest.mark.parametrize("partitions", [3, 2 * ELEMENTS_AT_ONCE], ids=["short", "long"])
async def test_a_fetch_of_unknown_partitions(tmp_path: Path, partitions: int) -> None:
    """The response to a long request is encoded in a thread."""
    wanted = [FetchPartition(partition=index) for index in range(partitions)]
    request = FetchRequest(topics=[FetchTopic(topic="t", partitions=wanted)])
    async with OneBroker(tmp_path).serving() as broker:
        client = await connect(broker.listeners)
        with counted("Fetch") as added:
            await client.ask(ApiKey.FETCH, 12, request)
    assert added == {(REQUESTS, UNKNOWN): 1, (ERRORS, UNKNOWN): partitions}


async def test_errors_count_if_no_response_is_sent(tmp_path: Path) -> None:
    async with OneBroker(tmp_path).serving() as broker:
        client = await connect(broker.listeners)
        with counted("Produce") as added:
            client.writer.write(client.frame(ApiKey.PRODUCE, 9, produce_request(2, acks=0)))
            assert await client.is_closed()
    assert added == {(REQUESTS, UNKNOWN): 1, (ERRORS, UNKNOWN): 2}


@pytest.mark.parametrize("key", ApiKey, ids=lambda key: key.title)
def test_errors_can_be_found_in_every_version(key: ApiKey) -> None:
    for version in key.versions:
        assert "error_code" in (error_finder(key, version).__doc__ or "")
