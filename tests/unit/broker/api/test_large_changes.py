"""A request that is too large for one call to the controller is handled in pieces."""

from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from broker.listener import pieces
from klamm.common.errors import NOTHING_CHANGED, CommitUnknownError, ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.results import results_of
from tests.deadline import DEADLINE_MS
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import OneBroker, RawClient

NAMES = [f"topic-{number}" for number in range(1_001)]


@pytest.fixture
async def one(tmp_path: Path) -> AsyncIterator[OneBroker]:
    async with OneBroker(tmp_path).serving() as broker:
        yield broker


async def results(one: OneBroker, key: ApiKey, rows: list[Any], **fields: Any) -> list[Any]:
    arrays = results_of(key, key.max_version)
    assert arrays is not None
    client = await RawClient.connect(one.listeners.ports["PLAINTEXT"])
    request = message(key, {arrays.elements: rows, **fields})
    response = await client.ask(key, key.max_version, request)
    await client.close()
    return list(getattr(response, arrays.results))


async def create(one: OneBroker, names: list[str], configs: int = 0, **fields: Any) -> list[Any]:
    keys = ["retention.ms", "retention.bytes", "segment.ms", "flush.ms", "flush.messages"]
    keys += (
        "delete.retention.ms",
        "file.delete.delay.ms",
        "max.message.bytes",
        "segment.jitter.ms",
    )
    row = {
        "num_partitions": 1,
        "replication_factor": 1,
        "configs": [{"name": key, "value": "100000"} for key in keys[:configs]],
    }
    rows = [{"name": name, **row} for name in names]
    return await results(one, ApiKey.CREATE_TOPICS, rows, timeout_ms=DEADLINE_MS, **fields)


def codes(rows: list[Any]) -> dict[int, int]:
    return Counter(row.error_code for row in rows)


@pytest.mark.slow
async def test_each_element_gets_its_result(one: OneBroker) -> None:
    assert codes(await create(one, NAMES, configs=9)) == {0: len(NAMES)}
    resources = [{"resource_type": 2, "resource_name": name} for name in NAMES]
    changes = [row | {"configs": [{"name": "flush.ms", "value": "7"}]} for row in resources]
    entities = [[{"entity_type": "user", "entity_name": name}] for name in NAMES]
    rate = [{"key": "producer_byte_rate", "value": 5.0}]
    for key, rows in (
        (ApiKey.INCREMENTAL_ALTER_CONFIGS, changes),
        (ApiKey.ALTER_CONFIGS, changes),
        (ApiKey.DESCRIBE_CONFIGS, resources),
        (ApiKey.ALTER_CLIENT_QUOTAS, [{"entity": entity, "ops": rate} for entity in entities]),
    ):
        assert codes(await results(one, key, rows)) == {0: len(NAMES)}, key
    rows = [{"name": name} for name in NAMES]
    deleted = await results(one, ApiKey.DELETE_TOPICS, rows, timeout_ms=DEADLINE_MS)
    assert [row.name for row in deleted] == NAMES
    assert not one.metadata.image.topics.by_name


async def test_conflicts_are_found_across_pieces(one: OneBroker) -> None:
    rows = await create(one, ["a.b", "twice", *NAMES, "twice", "a_b"], validate_only=True)
    assert {row.name: row.error_code for row in rows if row.error_code} == {
        "twice": ErrorCode.INVALID_REQUEST,
        "a_b": ErrorCode.INVALID_TOPIC_EXCEPTION,
    }


async def test_a_failed_piece_does_not_hide_the_earlier_ones(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pieces, "PIECE_ELEMENTS_MAX", 400)
    create_topics = one.controllers.create_topics

    async def fail_afterwards(*arguments: Any) -> Any:
        response = await create_topics(*arguments)
        one.controllers.failure = CommitUnknownError("no response")
        return response

    monkeypatch.setattr(one.controllers, "create_topics", fail_afterwards)
    rows = await create(one, NAMES, validate_only=True)
    assert codes(rows[:400]) == {0: 400}
    assert codes(rows[400:]) == {ErrorCode.REQUEST_TIMED_OUT: 601}
    assert all("may have been applied" in row.error_message for row in rows[400:800])
    assert all(row.error_message.startswith(NOTHING_CHANGED) for row in rows[800:])
    assert len(one.controllers.asked) == 2


async def test_too_many_are_refused_by_the_broker(
    one: OneBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pieces, "CLIENT_RESOURCES_MAX", 1_000)
    rows = await create(one, NAMES)
    assert codes(rows) == {ErrorCode.INVALID_REQUEST: len(NAMES)}
    assert rows[0].error_message == "at most 1000 topics are allowed, got 1001"
    assert not one.controllers.asked
