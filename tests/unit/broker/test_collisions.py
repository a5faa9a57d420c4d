"""Keys that are chosen to collide in Python's hash tables cost no more than others."""

import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from uuid import UUID

import pytest

from broker import __main__ as entry_point
from broker import collisions
from broker.api.served import APIS
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, message_layout
from klamm.protocol.layout import FieldLayout
from klamm.protocol.schema import ZERO_UUID, Kind
from tests.unit.broker.api.costly_requests import (
    Requests,
    arrays,
    exchange,
    frame_of,
    has_ids,
    prepare,
)
from tests.unit.broker.api.one_broker import OneBroker

COUNT = 100
SAME_HASH = 2**61 - 1
"""Numbers that differ by this have the same hash."""


@pytest.fixture
def salted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Prepare this process as that of a broker."""
    monkeypatch.setattr(UUID, "__hash__", UUID.__hash__)  # It is restored after the test.
    monkeypatch.setattr(entry_point, "collect_rarely", Mock())
    monkeypatch.setattr("klamm.common.event_loop.prefer_event_loop", Mock())
    monkeypatch.setattr("klamm.node.main", Mock())
    monkeypatch.setenv("GRPC_VERBOSITY", "NONE")
    entry_point.main()


class CollidingRequests(Requests):
    def _value(self, field: FieldLayout, number: int, length: int) -> Any:
        if field.kind is Kind.UUID:
            return UUID(int=(1 + number) * SAME_HASH)
        return super()._value(field, 0, 0)


@pytest.mark.slow
@pytest.mark.usefixtures("salted")
async def test_topic_ids_with_one_hash_are_not_compared_with_each_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    comparisons = 0

    def counted(one: UUID, other: object) -> bool:
        nonlocal comparisons
        comparisons += 1
        return isinstance(other, UUID) and one.int == other.int

    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        monkeypatch.setattr(UUID, "__eq__", counted)
        for key in map(ApiKey, APIS):
            version = key.versions[-1]
            if not has_ids(message_layout(key, version, REQUEST)):
                continue
            requests = CollidingRequests(broker, key, version)
            for path in arrays(requests.layout):
                request = requests.make(path, "numbered", COUNT)
                comparisons = 0
                await exchange(broker, frame_of(key, version, request))
                assert comparisons < 10 * COUNT, f"{key.title}: {path}"


def test_constants_keep_their_hash(request: pytest.FixtureRequest) -> None:
    constants = {ZERO_UUID, UUID(int=1)}
    request.getfixturevalue("salted")
    assert {UUID(int=0), UUID(int=1)} == constants


@pytest.mark.slow
def test_numbers_that_collide_are_made_distinct_as_quickly_as_others() -> None:
    """The first numbers occupy the slots in which a dict of their size looks for 0."""
    slots = 2**14
    taken = [slots]
    while len(taken) < 0.6 * slots:
        taken.append((5 * taken[-1] + 1) % slots)

    def cost_s(repeated: int) -> float:
        numbers = [*taken, *[repeated] * 10_000]
        began_s = time.thread_time()
        found = collisions.distinct(numbers)
        used_s = time.thread_time() - began_s
        assert found[: len(taken)] == taken
        return used_s

    assert min(cost_s(0) for _ in range(3)) < 10 * max(cost_s(slots) for _ in range(3))
