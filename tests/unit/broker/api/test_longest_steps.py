"""No request holds a broker's event loop for long, however large it is and whatever is stored.

These tests catch work that is not divided at all, so their budget is ten times the 100 ms of
docs/decisions/053-one-rule-for-the-event-loop.md. `benchmarks.longest_steps_kafka` has the exact
figures, for larger requests.
"""

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import pytest

from broker.api.served import APIS
from klamm.common import event_loop
from klamm.common.errors import ErrorCode
from klamm.common.request_limits import CLIENT_RESOURCES_MAX
from klamm.protocol.api import ApiKey
from klamm.protocol.results import error_finder
from tests.costs import quick_collections
from tests.deadline import DEADLINE_S
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.costly_requests import TOPIC, prepare
from tests.unit.broker.api.floods import KEYS, Flood, Shape, floods_of, frame_for, longest_step_s
from tests.unit.broker.api.large_state import State, large_broker, set_privileged, topic_name
from tests.unit.broker.api.one_broker import OneBroker, RawClient

STEP_S_MAX = 1.0
"""In CPU time, which does not depend on what else the machine does."""

TOPICS = 4_000
ROWS = 12_000
DIVISIBLE_ROWS = 1_000
"""A divisible API handles a request in pieces of this size."""

NOTHING_STORED = State(names=0, broad_acls=0, groups=0, wide_groups=0, local_partitions=1)


def run_measured(test: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=event_loop.new_event_loop) as runner:
        runner.run(test)


def costliest_floods(key: ApiKey) -> list[Flood]:
    """Those that name stored things, each in only one version."""
    latest = {(flood.path, flood.shape): flood for flood in sorted(floods_of(key))}
    return [flood for flood in latest.values() if flood.shape in (Shape.DISTINCT, Shape.EVERYTHING)]


@pytest.mark.slow
def test_no_large_request_holds_the_event_loop(tmp_path: Path) -> None:
    state = State(names=TOPICS, broad_acls=1, groups=25, wide_groups=25, local_partitions=40)

    async def flood_all_apis() -> None:
        steps_s = {}
        async with large_broker(tmp_path, state) as broker:
            with quick_collections():
                for key in KEYS:
                    rows = DIVISIBLE_ROWS if APIS[key].is_divisible else ROWS
                    for flood in costliest_floods(key):
                        frame = frame_for(broker, flood, rows)
                        steps_s[f"{key.title} {flood}"] = await longest_step_s(broker, frame)
        assert {flood: step_s for flood, step_s in steps_s.items() if step_s > STEP_S_MAX} == {}

    run_measured(flood_all_apis())


@pytest.mark.slow
def test_overlapping_patterns_get_their_assignment_without_holding_the_event_loop(
    tmp_path: Path,
) -> None:
    """Each pattern excludes one digit in one place, so hardly two topics have the same members."""
    topics = 2_000
    patterns = [
        f"topic-\\d*[^{digit}]\\d{{{place}}}" for digit in range(10) for place in range(3)
    ] * 12
    key = ApiKey.CONSUMER_GROUP_HEARTBEAT

    async def join_and_heartbeat() -> None:
        async with large_broker(tmp_path, NOTHING_STORED._replace(names=topics)) as broker:
            client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
            group = {"group_id": "overlapping", "rebalance_timeout_ms": 60_000}
            describe = message(ApiKey.CONSUMER_GROUP_DESCRIBE, {"group_ids": ["overlapping"]})
            with quick_collections():
                await asyncio.sleep(0)
                event_loop.reset_longest_step()
                for number, pattern in enumerate(patterns):
                    member = {"member_id": f"m{number}", "subscribed_topic_regex": pattern}
                    join = message(key, {**group, **member, "topic_partitions": []})
                    response = await client.ask(key, 1, join)
                    assert response.error_code == ErrorCode.NONE
                epoch = response.member_epoch
                async with asyncio.timeout(DEADLINE_S):
                    while epoch <= len(patterns):
                        fields = {**group, **member, "member_epoch": epoch, "topic_partitions": []}
                        response = await client.ask(key, 1, message(key, fields))
                        assert response.error_code == ErrorCode.NONE
                        epoch = response.member_epoch
                assert event_loop.longest_step_s() < STEP_S_MAX
            (described,) = (await client.ask(ApiKey.CONSUMER_GROUP_DESCRIBE, 1, describe)).groups
            targets = [member.target_assignment.topic_partitions for member in described.members]
            assigned = [topic.topic_name for target in targets for topic in target]
            assert sorted(assigned) == sorted(map(topic_name, range(topics)))
            assert all(targets)
            await client.close()

    run_measured(join_and_heartbeat())


@pytest.mark.slow
async def test_a_request_above_a_limit_is_rejected_before_its_rows_are_authorized(
    tmp_path: Path,
) -> None:
    key = ApiKey.DESCRIBE_CONFIGS
    async with large_broker(tmp_path, NOTHING_STORED) as broker:
        set_privileged(broker, is_privileged=False)
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        for count, code in (
            (1_000, ErrorCode.TOPIC_AUTHORIZATION_FAILED),
            (CLIENT_RESOURCES_MAX + 1, ErrorCode.INVALID_REQUEST),
        ):
            rows = [{"resource_type": 2, "resource_name": f"t{number}"} for number in range(count)]
            response = await client.ask(key, 4, message(key, {"resources": rows}))
            assert error_finder(key, 4)(response) == [code] * count


async def test_a_share_group_limits_its_different_subscriptions(tmp_path: Path) -> None:
    key = ApiKey.SHARE_GROUP_HEARTBEAT
    names = list(map(topic_name, range(20_000)))
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        codes = []
        for number, subscription in enumerate((names, names[1:], names, names[:2], names[:1])):
            member = {"member_id": f"m{number}", "subscribed_topic_names": subscription}
            response = await client.ask(key, 1, message(key, {"group_id": "wide", **member}))
            codes.append(response.error_code)
        assert codes == [*[ErrorCode.NONE] * 3, ErrorCode.INVALID_REQUEST, ErrorCode.NONE]


async def test_share_group_offsets_of_a_negative_partition_are_unknown(tmp_path: Path) -> None:
    key = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS
    topics = [{"topic_name": TOPIC, "partitions": [-1_000]}]
    async with OneBroker(tmp_path).serving() as broker:
        await prepare(broker)
        client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
        request = message(key, {"groups": [{"group_id": "share", "topics": topics}]})
        (group,) = (await client.ask(key, 1, request)).groups
        assert group.error_code == ErrorCode.NONE
        assert group.topics[0].partitions[0].start_offset == -1
