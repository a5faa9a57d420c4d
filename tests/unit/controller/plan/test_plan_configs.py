"""Incremental changes of configs."""

import pytest

from controller.plan import configs, producer_ids
from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.metadata.records import ConfigRecord, ResourceType, TopicsAlteredRecord
from tests.unit.controller.plan.views import cluster, replayed, with_topic

VIEW = with_topic(cluster(), ((1,), (1,), 1))
SESSION = "consumer.session.timeout.ms"


def on_orders(*alterations: tuple[str, Operation, str | None]) -> AlterResource:
    return AlterResource(
        resource_type=ResourceType.TOPIC,
        resource_name="orders",
        alterations=tuple(
            Alteration(key=key, operation=operation, value=value)
            for key, operation, value in alterations
        ),
    )


def on_group(name: str, *alterations: tuple[str, Operation, str | None]) -> AlterResource:
    kind = ResourceType.GROUP
    return on_orders(*alterations)._replace(resource_type=kind, resource_name=name)


def own(view: View) -> dict[str, str]:
    return dict(view.image.config(ResourceType.TOPIC, "orders"))


def altered(view: View, *alterations: tuple[str, Operation, str | None]) -> View:
    decision = configs.alter(view, (on_orders(*alterations),))
    assert decision.results[0].error is ErrorCode.NONE, decision.results[0].message
    return replayed(view, decision.records)


def test_set_and_delete() -> None:
    view = altered(VIEW, ("retention.ms", Operation.SET, "5"))
    assert own(view) == {"retention.ms": "5"}
    assert own(altered(view, ("retention.ms", Operation.DELETE, None))) == {}


def test_large_invalid_configs_do_not_stay_in_the_cache() -> None:
    configs._cached_violations.cache_clear()
    large = on_orders(("x" * configs.CACHED_CHARACTERS_MAX, Operation.SET, "5"))
    assert configs.alter(VIEW, (large,)).results[0].error is ErrorCode.INVALID_CONFIG
    assert configs._cached_violations.cache_info().currsize == 0


def test_append_and_subtract_change_lists_without_duplicates() -> None:
    view = altered(VIEW, ("cleanup.policy", Operation.APPEND, "compact"))
    assert own(view) == {"cleanup.policy": "delete,compact"}
    view = altered(view, ("cleanup.policy", Operation.APPEND, "compact,delete"))
    assert own(view) == {"cleanup.policy": "delete,compact"}
    view = altered(view, ("cleanup.policy", Operation.SUBTRACT, "delete"))
    assert own(view) == {"cleanup.policy": "compact"}


def test_lists_of_brokers_begin_with_the_default() -> None:
    def change(view: View, operation: Operation) -> str:
        change = Alteration("log.cleanup.policy", operation, "compact")
        decision = configs.alter(view, (AlterResource(ResourceType.BROKER, "1", (change,)),))
        view = replayed(view, decision.records)
        return view.image.config(ResourceType.BROKER, "1")["log.cleanup.policy"]

    assert change(VIEW, Operation.APPEND) == "delete,compact"
    assert change(VIEW, Operation.SUBTRACT) == "delete"
    spaces = ConfigRecord(ResourceType.BROKER, "1", "log.cleanup.policy", "delete, compact")
    assert change(replayed(VIEW, [spaces]), Operation.SUBTRACT) == "delete"


def test_an_unchanged_value_writes_nothing() -> None:
    view = altered(VIEW, ("retention.ms", Operation.SET, "5"))
    assert not configs.alter(view, (on_orders(("retention.ms", Operation.SET, "5")),)).records


@pytest.mark.parametrize(
    ("resource", "code"),
    [
        (on_orders(("no.such", Operation.SET, "1")), ErrorCode.INVALID_CONFIG),
        (on_orders(("retention.ms", Operation.SET, "soon")), ErrorCode.INVALID_CONFIG),
        (on_orders(("retention.ms", Operation.SET, None)), ErrorCode.INVALID_REQUEST),
        (on_orders(("retention.ms", Operation.APPEND, "1")), ErrorCode.INVALID_CONFIG),
        (on_orders(*[("retention.ms", Operation.SET, "1")] * 2), ErrorCode.INVALID_REQUEST),
        (
            AlterResource(resource_type=ResourceType.TOPIC, resource_name="nobody", alterations=()),
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ),
        (
            AlterResource(resource_type=ResourceType.TOPIC, resource_name="", alterations=()),
            ErrorCode.INVALID_REQUEST,
        ),
        (
            AlterResource(resource_type=ResourceType.BROKER, resource_name="9", alterations=()),
            ErrorCode.INVALID_REQUEST,
        ),
        (on_group("", (SESSION, Operation.SET, "50000")), ErrorCode.INVALID_REQUEST),
        (on_group("g", (SESSION, Operation.SET, "soon")), ErrorCode.INVALID_CONFIG),
        (on_group("g", (SESSION, Operation.APPEND, "50000")), ErrorCode.INVALID_CONFIG),
        (on_group("g", ("retention.ms", Operation.SET, "1")), ErrorCode.INVALID_CONFIG),
        *(
            (on_group("g", (key, Operation.SET, value)), ErrorCode.INVALID_CONFIG)
            for key, value in (
                ("share.auto.offset.reset", "never"),
                ("share.auto.offset.reset", "by_duration:-PT1H"),
                ("share.auto.offset.reset", "by_duration:P1000000000000D"),
                ("share.isolation.level", "READ_COMMITTED"),
                ("errors.deadletterqueue.topic.name", "__failed"),
            )
        ),
        (
            on_group(
                "g",
                ("share.session.timeout.ms", Operation.SET, "500"),
                ("share.heartbeat.interval.ms", Operation.SET, "500"),
            ),
            ErrorCode.INVALID_CONFIG,
        ),
    ],
)
def test_one_invalid_key_refuses_all_changes_of_a_resource(
    resource: AlterResource, code: ErrorCode
) -> None:
    decision = configs.alter(VIEW, (resource,))
    assert decision.results[0].error is code
    assert not decision.records


@pytest.mark.parametrize("name", ["", "1"])
def test_defaults_of_topics_can_be_set_on_brokers(name: str) -> None:
    """For all brokers, or for one (KIP-226)."""
    keep = Alteration("log.retention.ms", Operation.SET, "5")
    decision = configs.alter(VIEW, (AlterResource(ResourceType.BROKER, name, (keep,)),))
    assert decision.records == (ConfigRecord(ResourceType.BROKER, name, "log.retention.ms", "5"),)


@pytest.mark.parametrize(
    ("name", "key", "value", "code", "why"),
    [
        ("", "log.retention.ms", "x", "INVALID_REQUEST", "Invalid value x for configuration log"),
        ("1", "compression.gzip.level", "0", "INVALID_REQUEST", "Invalid value 0 for conf"),
        ("1", "max.connections.per.ip.overrides", "x", "INVALID_REQUEST", "Error parsing conf"),
        ("", "broker.rack", "r1", "INVALID_REQUEST", "Cannot update these configs dynamically: [b"),
        ("1", "broker.id", "2", "INVALID_REQUEST", "Cannot update these configs dynamically"),
        ("1", "listeners", "A://:1", "INVALID_REQUEST", "Cannot update these configs dynamically"),
        ("1", "listener.name.a.ssl.keystore.location", "x", "INVALID_REQUEST", "Cannot update the"),
        ("", "ssl.provider", "x", "INVALID_REQUEST", "Cannot update these configs at default"),
        ("1", "cordoned.log.dirs", "*", "INVALID_REQUEST", "Klamm does not support cordoned.log"),
        ("1", "sasl.kerberos.service.name", "x", "INVALID_REQUEST", "Klamm does not support GSSA"),
        ("1", "min.insync.replicas", "2", "INVALID_CONFIG", "Broker-level min.insync.replicas"),
        ("1", "min.insync.replicas", None, "INVALID_CONFIG", "Broker-level min.insync.replicas"),
        ("9", "log.retention.ms", "5", "INVALID_REQUEST", "broker '9' does not exist"),
    ],
)
def test_which_keys_cannot_be_set_on_brokers(
    name: str, key: str, value: str | None, code: str, why: str
) -> None:
    view = replayed(VIEW, [ConfigRecord(ResourceType.BROKER, "", "min.insync.replicas", "1")])
    operation = Operation.DELETE if value is None else Operation.SET
    asked = AlterResource(ResourceType.BROKER, name, (Alteration(key, operation, value),))
    (result,) = configs.alter(view, (asked,)).results
    assert (result.error.name, result.message.startswith(why)) == (code, True), result.message


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("background.threads", "9"),
        ("sasl.kerberos.min.time.before.relogin", "58000"),
        ("leader.replication.throttled.rate", "1000"),
        ("cleanup.policy", "delete"),
    ],
)
def test_keys_without_effect_can_be_set_on_brokers(key: str, value: str) -> None:
    """Apache Kafka accepts unknown ones, too: they may be for plugins. Their number is limited."""
    change = Alteration(key, Operation.SET, value)
    decision = configs.alter(VIEW, (AlterResource(ResourceType.BROKER, "1", (change,)),))
    assert decision.records == (ConfigRecord(ResourceType.BROKER, "1", key, value),)


def test_the_number_of_configs_of_a_broker_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(configs, "BROKER_CONFIGS_MAX", 1)
    view = replayed(VIEW, [ConfigRecord(ResourceType.BROKER, "1", "a", "1")])

    def change(key: str, value: str | None) -> ErrorCode:
        operation = Operation.DELETE if value is None else Operation.SET
        asked = AlterResource(ResourceType.BROKER, "1", (Alteration(key, operation, value),))
        return configs.alter(view, (asked,)).results[0].error

    assert change("b", "1") is ErrorCode.POLICY_VIOLATION
    assert (change("a", "2"), change("a", None)) == (0, 0)


@pytest.mark.parametrize(
    ("key", "value", "code"),
    [
        ("interval.ms", "5000", "NONE"),
        ("interval.ms", "99", "INVALID_REQUEST"),
        ("interval.ms", "x", "INVALID_CONFIG"),
        ("match", "client_id=a.*,client_software_name=java", "NONE"),
        ("match", "client_id=(", "INVALID_CONFIG"),
        ("match", "name=a", "INVALID_CONFIG"),
        ("no.such", "1", "INVALID_REQUEST"),
    ],
)
def test_subscriptions_to_metrics_have_kafkas_keys(key: str, value: str, code: str) -> None:
    change = Alteration(key, Operation.SET, value)
    asked = AlterResource(ResourceType.CLIENT_METRICS, "m", (change,))
    assert configs.alter(VIEW, (asked,)).results[0].error.name == code


def test_configs_of_groups_need_a_feature_level(monkeypatch: pytest.MonkeyPatch) -> None:
    """The groups need not exist. The number of groups with configs is limited, but configs can
    always be deleted."""
    decision = configs.alter(VIEW, (on_group("g", (SESSION, Operation.SET, "50000")),))
    view = replayed(VIEW, decision.records)
    assert dict(view.image.config(ResourceType.GROUP, "g")) == {SESSION: "50000"}
    monkeypatch.setattr(configs, "RESOURCES_MAX", 1)
    more = tuple(on_group(name, (SESSION, Operation.SET, "1")) for name in ("g", "h"))
    assert [result.error for result in configs.alter(view, more).results] == [
        0,
        ErrorCode.POLICY_VIOLATION,
    ]
    gone = configs.alter(view, (on_group("g", (SESSION, Operation.DELETE, None)),))
    assert not replayed(view, gone.records).image.configs


def test_the_groups_of_one_request_count_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(configs, "RESOURCES_MAX", 1)
    both = tuple(on_group(name, (SESSION, Operation.SET, "50000")) for name in ("g", "h"))
    errors = [result.error for result in configs.alter(VIEW, both).results]
    assert errors == [ErrorCode.NONE, ErrorCode.POLICY_VIOLATION]


def test_the_throttle_of_an_unknown_broker_can_be_deleted() -> None:
    """kafka-reassign-partitions does this after each reassignment."""
    gone = Alteration("leader.replication.throttled.rate", Operation.DELETE)
    decision = configs.alter(VIEW, (AlterResource(ResourceType.BROKER, "1", (gone,)),))
    assert decision.results[0].error is ErrorCode.NONE
    assert not decision.records


def test_resources_are_independent_and_atomic() -> None:
    good = on_orders(("retention.ms", Operation.SET, "5"), ("segment.ms", Operation.SET, "9"))
    bad = on_orders(("segment.ms", Operation.SET, "9"), ("retention.ms", Operation.SET, "x"))
    assert not configs.alter(VIEW, (bad,)).records
    other = good._replace(resource_name="nobody")
    decision = configs.alter(VIEW, (other, good))
    assert [result.error for result in decision.results] == [
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NONE,
    ]
    assert decision.records[2:] == (TopicsAlteredRecord(("orders",)),)
    assert not configs.alter(VIEW, (good,), validate_only=True).records
    decision = configs.alter(VIEW, (good, bad, good))
    assert {result.error for result in decision.results} == {ErrorCode.INVALID_REQUEST}
    assert not decision.records, "a refused resource must not change"


@pytest.mark.parametrize("order", [1, -1])
def test_keys_that_exclude_each_other_are_refused_in_any_order(order: int) -> None:
    """The second key is refused because of the first one, which can be deleted."""
    pair = [("min.compaction.lag.ms", "5"), ("max.compaction.lag.ms", "4")][::order]
    (first, value), (second, excluded) = pair
    view = altered(VIEW, (first, Operation.SET, value))
    asked = on_orders((second, Operation.SET, excluded))
    (result,) = configs.alter(view, (asked,)).results
    assert result.error is ErrorCode.INVALID_CONFIG
    assert "(5) > max.compaction.lag.ms (4)" in result.message
    view = altered(view, (first, Operation.DELETE, None), (second, Operation.SET, excluded))
    assert own(view) == {second: excluded}


def test_invalid_values_of_other_keys_do_not_refuse_a_change() -> None:
    """An earlier version may have accepted them."""
    wrong = (
        ("retention.ms", "soon"),
        ("min.compaction.lag.ms", "5"),
        ("max.compaction.lag.ms", "4"),
    )
    rows = [ConfigRecord(ResourceType.TOPIC, "orders", *key_and_value) for key_and_value in wrong]
    view = altered(replayed(VIEW, rows), ("segment.ms", Operation.SET, "9"))
    assert own(view) == {**dict(wrong), "segment.ms": "9"}


def test_blocks_of_producer_ids_never_overlap() -> None:
    view = cluster()
    epoch = view.image.brokers[NodeId(1)].broker_epoch
    firsts = []
    for _ in range(3):
        decision = producer_ids.allocate(view, NodeId(1), epoch, lowest_id=500)
        firsts.append(decision.results.first_producer_id)
        view = replayed(view, decision.records)
    assert firsts == [500, 1_500, 2_500]
    with pytest.raises(ApiError) as raised:
        producer_ids.allocate(view, NodeId(1), Offset(epoch + 1), lowest_id=500)
    assert raised.value.code is ErrorCode.STALE_BROKER_EPOCH


PER_IP = "max.connections.per.ip"
OVERRIDES = "max.connections.per.ip.overrides"


@pytest.mark.parametrize(
    ("before", "name", "changes", "is_refused"),
    [
        ([], "", {PER_IP: "0"}, True),
        ([], "1", {"max.connections": "0"}, True),
        ([], "", {PER_IP: "0", OVERRIDES: "10.0.0.1:0"}, True),
        ([], "", {PER_IP: "0", OVERRIDES: "10.0.0.1:5"}, False),
        ([("", OVERRIDES, "10.0.0.1:5")], "1", {PER_IP: "0"}, False),
        ([("", OVERRIDES, "10.0.0.1:5"), ("1", PER_IP, "0")], "", {OVERRIDES: None}, True),
        ([("", PER_IP, "0"), ("", "max.connections", "0")], "", {PER_IP: None}, False),
    ],
)
def test_limits_that_lock_all_clients_out_are_refused(
    before: list[tuple[str, str, str]], name: str, changes: dict[str, str | None], is_refused: bool
) -> None:
    view = replayed(VIEW, [ConfigRecord(ResourceType.BROKER, *config) for config in before])
    alterations = tuple(
        Alteration(key, Operation.DELETE if value is None else Operation.SET, value)
        for key, value in changes.items()
    )
    decision = configs.alter(view, (AlterResource(ResourceType.BROKER, name, alterations),))
    expected = ErrorCode.INVALID_REQUEST if is_refused else ErrorCode.NONE
    assert decision.results[0].error is expected
    assert bool(decision.records) != is_refused


@pytest.mark.parametrize("order", [1, -1])
def test_two_resources_of_one_request_cannot_lock_all_clients_out(order: int) -> None:
    view = replayed(VIEW, [ConfigRecord(ResourceType.BROKER, "", OVERRIDES, "10.0.0.1:5")])
    asked = (
        AlterResource(ResourceType.BROKER, "1", (Alteration(PER_IP, Operation.SET, "0"),)),
        AlterResource(ResourceType.BROKER, "", (Alteration(OVERRIDES, Operation.DELETE),)),
    )
    results = configs.alter(view, asked[::order]).results
    assert [result.error for result in results] == [ErrorCode.NONE, ErrorCode.INVALID_REQUEST]
