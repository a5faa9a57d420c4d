"""A small request cannot cost much: its work, its response and what stays of it are in proportion
to its size and to the data that it may read, counted once. What else is stored adds nothing."""

import asyncio
import threading
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack
from itertools import product
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from broker.api import batch_decoding, transaction_admin
from broker.api.declaration import Role
from broker.api.served import APIS
from broker.groups import topic_patterns
from broker.replica import admission, flushing
from klamm.common import time_slices
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.records import ConfigRecord, ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, message_layout
from klamm.storage.compression import Compression
from tests.costs import quick_collections
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.backlogs import calls_with_backlog
from tests.unit.broker.api.costly_requests import (
    COUNTS,
    PARTITIONS,
    TOPIC,
    Requests,
    arrays,
    cost_of,
    exchange,
    frame_of,
    has_ids,
    prepare,
)
from tests.unit.broker.api.one_broker import ME, OneBroker, RawClient, write_topic
from tests.unit.broker.api.worlds import batch, partition_image

CALLS_FOR_AN_ELEMENT = 400
CALLS_FOR_A_FLUSH = 500
FLUSHES_EACH_ELEMENT = (
    ApiKey.ADD_PARTITIONS_TO_TXN,
    ApiKey.READ_SHARE_GROUP_STATE,
    ApiKey.WRITE_SHARE_GROUP_STATE,
)
"""Writes for the same transaction or share partition wait for each other, and share no flush."""
RESULT_BYTES = 320
"""For an element, besides what it repeats of the request: a result with an error message."""
CALLS_OF_TIMERS = 200
"""What the broker may do by itself while a request waits."""
KEPT_BYTES = 100_000

STORES_THE_REQUEST = {
    ApiKey.JOIN_GROUP,
    ApiKey.CONSUMER_GROUP_HEARTBEAT,
    ApiKey.SHARE_GROUP_HEARTBEAT,
}
"""A member stays until its session ends, and counts against the memory of the coordinator."""

ONLY_FOR_OPERATORS = {
    ApiKey.ELECT_LEADERS,
    ApiKey.ALTER_PARTITION_REASSIGNMENTS,
    ApiKey.READ_SHARE_GROUP_STATE,
    ApiKey.WRITE_SHARE_GROUP_STATE,
}
"""They need ALTER or CLUSTER_ACTION on the cluster. Each error may quote a name of the request."""

DISTINCT_BYTES = {ApiKey.OFFSET_FETCH: PARTITIONS * 4_000}
"""What a request reads besides its first element's data, if it names all partitions."""


def versions_with_arrays(key: ApiKey) -> list[int]:
    served = [version for version in key.versions if version >= APIS[key].min_version]
    return [version for version in served if any(arrays(message_layout(key, version, REQUEST)))]


KEYS = sorted((ApiKey(key) for key in APIS if versions_with_arrays(ApiKey(key))), key=str)


async def check_costs(directory: Path, key: ApiKey, versions: list[int]) -> None:
    async with OneBroker(directory).serving() as broker, AsyncExitStack() as stack:
        broker.replicas._context.flusher = flushing.Flusher()
        # The start of another thread would count as memory that the request has kept.
        threads = stack.enter_context(ThreadPoolExecutor(1))
        stack.enter_context(mock.patch.object(flushing, "_THREADS", threads))
        await prepare(broker)
        stack.enter_context(quick_collections())
        # A pause between turns makes calls, and their number would depend on the machine's speed.
        stack.enter_context(mock.patch.object(time_slices, "TIME_SLICE_MS", DEADLINE_MS))
        for version in versions:
            requests = Requests(broker, key, version)
            paths = list(arrays(requests.layout))
            usual = requests.make(paths[0], "repeated", 1)
            await exchange(broker, frame_of(key, version, usual))  # It generates the codec.
            of_one = await cost_of(broker, key, version, usual)
            for path, (kind, count) in product(paths, COUNTS.items()):
                request = requests.make(path, kind, count)
                once = of_one
                if kind == "everything":
                    if request == requests.make(path, "repeated", count):
                        continue
                    once = await cost_of(broker, key, version, requests.make(path, kind, 1))
                cost = await cost_of(broker, key, version, request)
                case = f"version {version}, {kind} {'.'.join(path)}: {cost}; once: {once}"
                data_bytes = once.response_bytes
                if kind not in ("repeated", "everything"):
                    data_bytes += DISTINCT_BYTES.get(key, 0)
                results_bytes = count * (RESULT_BYTES + 1_000 * (key in ONLY_FOR_OPERATORS))
                stored_bytes = 2 * cost.request_bytes * (key in STORES_THE_REQUEST)
                assert cost.response_bytes <= 2 * cost.request_bytes + results_bytes + data_bytes, (
                    case
                )
                calls = CALLS_FOR_AN_ELEMENT + CALLS_FOR_A_FLUSH * (key in FLUSHES_EACH_ELEMENT)
                assert cost.calls <= 2 * once.calls + count * calls, case
                assert cost.kept_bytes <= KEPT_BYTES + stored_bytes, case


@pytest.mark.slow
@pytest.mark.parametrize("key", KEYS, ids=lambda key: key.title)
async def test_a_small_request_costs_a_broker_little(tmp_path: Path, key: ApiKey) -> None:
    """In the latest version, and in the last one that names topics instead of giving their ids."""
    versions = versions_with_arrays(key)
    with_names = [old for old in versions if not has_ids(message_layout(key, old, REQUEST))]
    await check_costs(tmp_path, key, sorted({versions[-1], *with_names[-1:]}))


@pytest.mark.long
@pytest.mark.parametrize("key", KEYS, ids=lambda key: key.title)
async def test_a_small_request_costs_little_in_every_version(tmp_path: Path, key: ApiKey) -> None:
    await check_costs(tmp_path, key, versions_with_arrays(key))


@pytest.mark.slow
@pytest.mark.parametrize("records", [1_000, pytest.param(10_000, marks=pytest.mark.long)])
async def test_a_small_request_costs_no_more_with_a_backlog(
    tmp_path_factory: pytest.TempPathFactory, records: int
) -> None:
    """For each API of replicas and coordinators. ListGroups and ListTransactions are not among
    them, because they ask about everything that is stored."""
    await calls_with_backlog(tmp_path_factory.mktemp("first"), 50)  # It generates the codecs.
    small = await calls_with_backlog(tmp_path_factory.mktemp("small"), 50)
    large = await calls_with_backlog(tmp_path_factory.mktemp("large"), records)
    reading = {key for key, api in APIS.items() if api.role is not Role.ANY}
    assert reading <= {key for key, _ in large}
    grown = {
        case: (small[case], calls)
        for case, calls in large.items()
        if calls > 2 * small[case] + CALLS_OF_TIMERS
    }
    assert not grown


# Records.


async def produce_to_all(broker: OneBroker, records: memoryview) -> tuple[list[Any], int]:
    """The results for a batch in each partition, and the most memory that was in use."""
    client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
    rows = [{"index": index, "records": records} for index in range(PARTITIONS)]
    request = message(
        ApiKey.PRODUCE, {"acks": 1, "topic_data": [{"name": TOPIC, "partition_data": rows}]}
    )
    tracemalloc.start()
    try:
        response = await client.ask(ApiKey.PRODUCE, 8, request)
        return response.responses[0].partition_responses, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "size_bytes", "codes"),
    [
        (("compression.type", "uncompressed"), 2_000_000, {ErrorCode.MESSAGE_TOO_LARGE}),
        (("cleanup.policy", "compact"), 2_000_000, {ErrorCode.INVALID_RECORD}),
        (
            ("compression.type", "uncompressed"),
            900_000,
            {ErrorCode.NONE, ErrorCode.REQUEST_TIMED_OUT},
        ),
    ],
    ids=["too large", "without a key", "valid"],
)
async def test_the_decoded_batches_of_a_request_do_not_add_up(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    config: tuple[str, str],
    size_bytes: int,
    codes: set[ErrorCode],
) -> None:
    monkeypatch.setattr(batch_decoding, "GROWTH_BYTES_MAX", 2_000_000)
    async with OneBroker(tmp_path).serving() as broker:
        write_topic(
            broker, TOPIC, *(partition_image(at, replicas=(ME,)) for at in range(PARTITIONS))
        )
        broker.metadata.write(ConfigRecord(ResourceType.TOPIC, TOPIC, *config))
        bomb = batch(bytes(size_bytes), compression=Compression.ZSTD)
        rows, peak_bytes = await produce_to_all(broker, bomb)
        assert {row.error_code for row in rows} == codes
        assert peak_bytes < PARTITIONS * size_bytes / 2


def test_a_response_names_a_limited_number_of_invalid_records() -> None:
    error = admission.InvalidRecordsError(tuple(range(200_000)), "has no key")
    assert len(error.records) == admission.RECORD_ERRORS_MAX


# Regular expressions.

WRITTEN_BY_PEOPLE = (
    r"orders-.*",
    r"(?i)^(prod|stage)\.(?P<team>[a-z]+)\.[\w.-]{1,249}$",
    r".{1,249}",
    r"\p{L}{1,20}-\d+",
    "|".join(f"shop\\.orders-{number}" for number in range(200)),
)
EXPENSIVE = "(?:" + "[!-z]?" * 5 + "){1000}"


@pytest.mark.parametrize("pattern", WRITTEN_BY_PEOPLE, ids=lambda pattern: pattern[:20])
def test_patterns_that_people_write_are_accepted(pattern: str) -> None:
    names = ["orders-1", "prod.shop.orders", "shop.orders-199"]
    assert any(map(topic_patterns.compile_and_check(pattern).fullmatch, names))


def test_a_pattern_that_compiles_to_too_much_is_refused() -> None:
    with pytest.raises(ApiError, match="at most 25000 instructions"):
        topic_patterns.compile_and_check("(?:" + "[!-z]?" * 15 + "){1000}")


def test_the_groups_of_a_pattern_are_not_captured() -> None:
    """With five hundred, that took two seconds and 300 MB for each name."""
    assert topic_patterns.compile_and_check("([!-z]*)" * 500).groups == 0


async def test_an_expensive_pattern_is_matched_in_pieces_and_gets_its_assignment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other tasks run between the pieces. Transactional ids are matched in a thread."""
    honest = topic_patterns.match_some
    pieces: list[tuple[int, bool]] = []

    def counted(expression: Any, names: list[str], steps: int) -> tuple[list[str], int]:
        found, left = honest(expression, names, steps)
        pieces.append((steps - left, threading.current_thread() is threading.main_thread()))
        return found, left

    monkeypatch.setattr(topic_patterns, "match_some", counted)
    monkeypatch.setattr(transaction_admin, "match_some", counted)
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        for number in range(12):
            write_topic(broker, f"{number}-".ljust(60, "x"), partition_image(replicas=(ME,)))
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        key = ApiKey.CONSUMER_GROUP_HEARTBEAT
        member = {"group_id": "greedy", "member_id": "m", "rebalance_timeout_ms": 60_000}
        member |= {"subscribed_topic_regex": EXPENSIVE, "topic_partitions": []}
        response = await client.ask(key, 1, message(key, member))
        async with asyncio.timeout(DEADLINE_S):
            while not (response.assignment and response.assignment.topic_partitions):
                assert response.error_code == ErrorCode.NONE
                member["member_epoch"] = response.member_epoch
                response = await client.ask(key, 1, message(key, member))
        assert len(response.assignment.topic_partitions) == len(broker.metadata.image.topics.by_id)
        assert len(pieces) > 3
        assert max(steps for steps, _ in pieces) < 2 * topic_patterns.STEPS_PER_SLICE

        pieces.clear()
        key = ApiKey.LIST_TRANSACTIONS
        response = await client.ask(key, 2, message(key, {"transactional_id_pattern": EXPENSIVE}))
        assert [state.transactional_id for state in response.transaction_states] == ["billing"]
        assert [is_on_the_loop for _, is_on_the_loop in pieces] == [False]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pattern", "code"),
    [("bill.*", ErrorCode.NONE), (".*a.{1000}", ErrorCode.INVALID_REGULAR_EXPRESSION)],
)
async def test_a_large_pattern_is_not_matched_with_a_very_long_transactional_id(
    tmp_path: Path, pattern: str, code: ErrorCode
) -> None:
    """That is one call, for which the batches of all producers would wait in the thread."""
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        key = ApiKey.INIT_PRODUCER_ID
        fields = {"transactional_id": "ab" * 16_000, "transaction_timeout_ms": 60_000}
        async with asyncio.timeout(DEADLINE_S):  # Its coordinator may still be loading.
            while (await client.ask(key, 4, message(key, fields))).error_code:
                pass
        key = ApiKey.LIST_TRANSACTIONS
        response = await client.ask(key, 2, message(key, {"transactional_id_pattern": pattern}))
        assert response.error_code == code
