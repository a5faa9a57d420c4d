"""Stored config values keep their meaning, and long ones do not slow down other decisions."""

import time
from collections.abc import Callable, Iterable, Mapping
from uuid import UUID

import pytest

from controller.plan import brokers, configs
from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.partition_leaders import ElectionRules, rules_of
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId
from klamm.config.client_metrics_keys import PATTERNS_BYTES_MAX
from klamm.metadata.records import ConfigRecord, ResourceType
from tests.unit.controller.plan.views import cluster, nodes, replayed, with_topic

THROTTLED = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")
LONG_LIST = ",".join(f"{partition}:{broker}" for partition in range(1_000) for broker in range(5))
STEP_S_MAX = 0.5
"""Several times what these decisions need. Without their precautions, they take seconds."""


def with_topics(count: int, own: Mapping[str, str]) -> View:
    view = cluster()
    for number in range(count):
        name = f"topic-{number}"
        view = with_topic(view, ((1, 2), (1, 2), 1), name=name, topic_id=TopicId(UUID(int=number)))
        view = replayed(view, [ConfigRecord(ResourceType.TOPIC, name, *row) for row in own.items()])
    return view


def on_all_topics(view: View, alterations: Iterable[Alteration]) -> tuple[AlterResource, ...]:
    rows = tuple(alterations)
    return tuple(AlterResource(ResourceType.TOPIC, topic.name, rows) for topic in view.image.topics)


def error_of(view: View, kind: ResourceType, name: str, *alterations: Alteration) -> ErrorCode:
    return configs.alter(view, (AlterResource(kind, name, alterations),)).results[0].error


def cpu_s(work: Callable[[], object]) -> float:
    before_s = time.thread_time()
    work()
    return time.thread_time() - before_s


@pytest.mark.parametrize("resource", [(ResourceType.BROKER, ""), (ResourceType.TOPIC, "topic-0")])
@pytest.mark.parametrize("padding", [" ", "\x1f", "\u2003" * 20_000], ids=["space", "1f", "long"])
def test_padded_election_rules_keep_their_meaning(
    resource: tuple[ResourceType, str], padding: str
) -> None:
    records = [
        ConfigRecord(*resource, "min.insync.replicas", f"2{padding}"),
        ConfigRecord(*resource, "unclean.leader.election.enable", f"{padding}TRUE"),
    ]
    assert rules_of(replayed(with_topics(1, {}), records), "topic-0") == ElectionRules(
        2, unclean=True
    )


def test_a_value_over_the_limit_can_be_kept_repeated_or_replaced_but_not_set() -> None:
    key = "min.compaction.lag.ms"
    padded = "5".rjust(20_000)
    view = with_topics(1, {key: padded})

    def error(*alterations: Alteration) -> ErrorCode:
        return error_of(view, ResourceType.TOPIC, "topic-0", *alterations)

    other = Alteration("retention.ms", Operation.SET, "1")
    assert error(other) is ErrorCode.NONE
    assert error(other, Alteration(key, Operation.SET, padded)) is ErrorCode.NONE
    assert error(Alteration(key, Operation.SET, "6")) is ErrorCode.NONE
    assert error(Alteration(key, Operation.DELETE)) is ErrorCode.NONE
    assert error(Alteration(key, Operation.SET, f"{padded} ")) is ErrorCode.INVALID_CONFIG
    conflicting = Alteration("max.compaction.lag.ms", Operation.SET, "4")
    assert error(conflicting) is ErrorCode.INVALID_CONFIG, "the stored value still means 5"


@pytest.mark.parametrize(
    ("kind", "name", "key"),
    [
        (ResourceType.BROKER, "", "errors.deadletterqueue.topic.name.prefix"),
        (ResourceType.BROKER, "", "a.plugins.key"),
        (ResourceType.GROUP, "g", "errors.deadletterqueue.topic.name"),
        (ResourceType.CLIENT_METRICS, "m", "metrics"),
    ],
)
def test_the_limit_for_a_value_is_in_bytes(kind: ResourceType, name: str, key: str) -> None:
    longest = "é" * 16_383 + "x"
    assert not error_of(cluster(), kind, name, Alteration(key, Operation.SET, longest))
    assert error_of(cluster(), kind, name, Alteration(key, Operation.SET, f"{longest}x"))


def test_long_lists_do_not_slow_down_decisions_that_ignore_them() -> None:
    view = with_topics(300, dict.fromkeys(THROTTLED, LONG_LIST) | {"min.insync.replicas": "1"})
    retention = on_all_topics(view, [Alteration("retention.ms", Operation.SET, "1")])
    assert cpu_s(lambda: brokers.fence(view, nodes(1))) < STEP_S_MAX
    assert cpu_s(lambda: configs.alter(view, retention)) < STEP_S_MAX


@pytest.mark.parametrize("operation", [Operation.APPEND, Operation.SUBTRACT])
def test_editing_a_list_takes_linear_time(operation: Operation) -> None:
    view = with_topics(5, dict.fromkeys(THROTTLED, LONG_LIST))
    asked = on_all_topics(view, (Alteration(key, operation, LONG_LIST) for key in THROTTLED))
    assert cpu_s(lambda: configs.alter(view, asked)) < STEP_S_MAX


def test_a_small_request_cannot_edit_any_number_of_long_lists() -> None:
    view = with_topics(100, {THROTTLED[0]: LONG_LIST})
    asked = on_all_topics(view, [Alteration(THROTTLED[0], Operation.SUBTRACT, "0:1")])
    with pytest.raises(ApiError, match="fewer resources") as raised:
        configs.alter(view, asked)
    assert raised.value.code is ErrorCode.POLICY_VIOLATION
    assert not any(result.error for result in configs.alter(view, asked[:5]).results)


@pytest.mark.parametrize(
    ("pattern", "error"),
    [
        ("(?i)" + "[ -\uffff]" * (PATTERNS_BYTES_MAX // 8), ErrorCode.NONE),
        ("(?!test-)[[a]é.*", ErrorCode.NONE),
        ("(" * 2_000 + ")" * 2_000, ErrorCode.INVALID_CONFIG),
        ("a{" + "9" * 30 + "}", ErrorCode.INVALID_CONFIG),
    ],
    ids=["wide ranges", "lookahead", "deep nesting", "huge repetition"],
)
def test_checking_a_client_pattern_is_quick(pattern: str, error: ErrorCode) -> None:
    match = Alteration("match", Operation.SET, f"client_id={pattern}")

    def check() -> None:
        assert error_of(cluster(), ResourceType.CLIENT_METRICS, "m", match) is error

    assert cpu_s(check) < STEP_S_MAX
