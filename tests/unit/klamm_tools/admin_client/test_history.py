"""The metadata log in words: each decision, what led to it, and what it has changed."""

import pytest

from klamm.common.errors import ApiError
from klamm.common.ids import Offset
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2 as records
from klamm_tools.admin_client.history.entries import Broker, Decision, LogEndOf, is_internal
from klamm_tools.admin_client.history.state import History
from klamm_tools.admin_client.history.wording import LINES_MAX, Wording
from tests.unit.klamm_tools.admin_client.events import (
    ID,
    broker,
    changed,
    created,
    log,
    record,
    started,
    told,
)

AUDIT = bytes(reversed(range(16)))
WORDING = Wording()


def sentence(decision: Decision | None) -> str | None:
    return None if decision is None else WORDING.sentence(decision).text


def nodes(*ids: int) -> records.BrokerList:
    return records.BrokerList(broker_ids=ids)


def config(key: str, value: str | None, **of: object) -> records.MetadataRecord:
    resource = of or {"resource_type": 2, "resource_name": "orders"}
    made = records.ConfigRecord(key=key, **resource)  # type: ignore[arg-type]
    if value is not None:
        made.value = value
    return record(config=made)


ORDERS = ("User:alice", "CreateTopics", created("orders", ID, 2, 1))
FENCED = (
    "Controller:7",
    "FenceBroker",
    [
        changed(records.PartitionChange(partition=0, leader=1, isr=nodes(1, 3))),
        broker(2, fenced=True),
    ],
)
JOINED = changed(records.PartitionChange(partition=0, isr=nodes(1, 2, 3)))

DECISIONS = [
    (ORDERS, "alice created orders", ["orders: partitions 2"]),
    (
        FENCED,
        "broker-2 disconnected",
        ["broker-2: state fenced", "orders-0: leader 2 -> 1, ISR 1,2,3 -> 1,3"],
    ),
    (
        ("Controller:7", "FenceSilentBroker", [broker(2, fenced=True), broker(3, fenced=True)]),
        "broker-2 and broker-3 stopped sending heartbeats",
        ["broker-2: state fenced", "broker-3: state fenced"],
    ),
    (("Broker:2", "FenceBroker", [broker(2, fenced=True)]), "broker-2 was not ready", None),
    (("Broker:2", "RegisterBroker", [started(2)]), "broker-2 registered", None),
    (("Broker:2", "UnfenceBroker", [broker(2, fenced=False)]), "broker-2 became ready", None),
    (
        ("Broker:2", "ControlledShutdown", [broker(2, in_controlled_shutdown=True)]),
        "broker-2 was asked to shut down",
        ["broker-2: state controlled_shutdown"],
    ),
    (
        (
            "Broker:1",
            "AlterPartition",
            [changed(records.PartitionChange(partition=1, isr=nodes(1)))],
        ),
        "broker-2 and broker-3 fell behind or cannot reach broker-1",
        ["orders-1: ISR 1,2,3 -> 1"],
    ),
    (
        (
            "Broker:1",
            "AlterPartition",
            [changed(records.PartitionChange(partition=1, isr=nodes(1, 2)))],
        ),
        "broker-3 fell behind",
        None,
    ),
    (
        (
            "Broker:1",
            "AlterPartition",
            [changed(records.PartitionChange(partition=1, isr=nodes(2, 3), leader=2))],
        ),
        "broker-1 resigned because no follower could reach it",
        None,
    ),
    (
        (
            "Broker:1",
            "AlterPartition",
            [changed(records.PartitionChange(partition=1, replicas=nodes(4, 1), isr=nodes(1, 4)))],
        ),
        "all new replicas were in sync",
        ["orders-1: ISR 1,2,3 -> 1,4, replicas 1 -> 4,1"],
    ),
    (
        (
            "User:ANONYMOUS",
            "ElectLeaders",
            [changed(records.PartitionChange(partition=0, leader=3, unclean=True))],
        ),
        "a client elected leaders; records may be lost",
        ["orders-0: leader 2 -> 3"],
    ),
    (
        ("User:alice", "IncrementalAlterConfigs", [config("retention.ms", "60000")]),
        "alice altered the configs of orders",
        ["orders: retention.ms 60000"],
    ),
    (
        (
            "User:alice",
            "IncrementalAlterConfigs",
            [config("log.retention.ms", "1", resource_type=4, resource_name="")],
        ),
        "alice altered the configs of all brokers",
        ["all brokers: log.retention.ms 1"],
    ),
    (
        ("User:alice", "DeleteTopics", [record(remove_topic={"topic_id": ID})]),
        "alice deleted orders",
        ["orders: deleted"],
    ),
    (
        (
            "User:alice",
            "AlterAcls",
            [
                record(
                    access_control_entry=records.AccessControlEntryRecord(
                        principal="User:bob",
                        operation=records.ACL_OPERATION_READ,
                        resource_type=records.ACL_RESOURCE_TYPE_TOPIC,
                        resource_name="*",
                        permission=records.ACL_PERMISSION_ALLOW,
                        pattern_type=records.ACL_PATTERN_TYPE_LITERAL,
                    )
                )
            ],
        ),
        "alice altered ACLs",
        ["User:bob: READ TOPIC * ALLOW"],
    ),
    (
        (
            "User:alice",
            "AlterUserScramCredentials",
            [record(user_scram_credential={"user": "bob", "mechanism": 1, "iterations": 4096})],
        ),
        "alice altered the password of user bob",
        ["user bob: SCRAM_SHA_256 password set"],
    ),
    (
        (
            "User:alice",
            "AlterClientQuotas",
            [
                record(
                    client_quota=records.ClientQuotaRecord(
                        entity=[records.QuotaEntityPart(type="user", name="")],
                        key="request_percentage",
                        value=50,
                    )
                )
            ],
        ),
        "alice altered quotas",
        ["user default: request_percentage 50"],
    ),
    (
        ("Controller:x", "Later", [record(feature_level={"name": "f", "level": 2})]),
        "x sent Later",
        ["features: f 2"],
    ),
]


@pytest.mark.parametrize(
    ("decision", "what", "lines"), DECISIONS, ids=[row[1] for row in DECISIONS]
)
def test_the_sentence_for_each_decision(
    decision: tuple[str, str, list[records.MetadataRecord]], what: str, lines: list[str] | None
) -> None:
    history = History()
    if decision is not ORDERS:
        told(history, ORDERS)
    made = told(history, decision)
    assert sentence(made) == what
    if lines is not None:
        assert WORDING.changes(made) == lines


def test_the_controllers_records_are_decisions_too() -> None:
    leader = records.LeaderChangeRecord(leader_id=2)
    voters = records.VotersRecord(voters=[records.Voter(voter_id=1), records.Voter(voter_id=2)])
    events = [
        pb.WatchEvent(leader_change=leader),
        pb.WatchEvent(voters=voters),
        pb.WatchEvent(record=record(no_op=records.NoOpRecord()), principal="Controller:2"),
        pb.WatchEvent(voters=voters),  # Only an address has changed.
        pb.WatchEvent(),  # An unknown control record.
    ]
    found = list(History("controller-{}".format).decisions(events))
    assert [
        (sentence(decision), WORDING.requester(decision), WORDING.changes(decision))
        for decision in found
    ] == [
        (
            "controller-2 became the active controller",
            "",
            ["quorum: leader controller-2"],
        ),
        ("the voter set changed", "", ["quorum: voters 1,2"]),
    ]


def test_each_decision_names_the_one_that_led_to_it() -> None:
    back = changed(records.PartitionChange(partition=0, leader=2))
    found = list(
        History().decisions(
            log(
                ORDERS,
                FENCED,
                ("Broker:2", "RegisterBroker", [started(2)]),
                ("Broker:2", "UnfenceBroker", [broker(2, fenced=False)]),
                ("Broker:1", "AlterPartition", [JOINED]),
                ("Controller:7", "ElectLeaders", [back]),
            )
        )
    )
    chain = [(sentence(decision), sentence(decision.after)) for decision in found]
    assert chain == [
        ("alice created orders", None),
        ("broker-2 disconnected", None),
        ("broker-2 registered", "broker-2 disconnected"),
        ("broker-2 became ready", "broker-2 registered"),
        ("broker-2 caught up", "broker-2 became ready"),
        ("the preferred replica was back in sync", "broker-2 caught up"),
    ]


def test_each_value_has_the_decision_that_set_it() -> None:
    history = History()
    told(history, ORDERS, ("User:bob", "IncrementalAlterConfigs", [config("retention.ms", "1")]))
    told(history, FENCED)

    def reasons(partition: int | None) -> dict[str, tuple[str, str | None]]:
        facts = history.explain("orders", partition)
        return {
            f"{WORDING.subject(subject)} {WORDING.field(field)}": (
                WORDING.value(field, value),
                sentence(decision),
            )
            for subject, field, value, decision in facts
        }

    assert reasons(0) == {
        "orders-0 leader": ("1", "broker-2 disconnected"),
        "orders-0 ISR": ("1,3", "broker-2 disconnected"),
        "orders-0 replicas": ("2", "alice created orders"),
        "orders partitions": ("2", "alice created orders"),
        "orders retention.ms": ("1", "bob altered the configs of orders"),
    }
    assert len(reasons(None)) == 8
    for topic, partition in (("orders", 2), ("bills", None)):
        with pytest.raises(ApiError, match="does not exist"):
            history.explain(topic, partition)
    told(history, ("User:bob", "DeleteTopics", [record(remove_topic={"topic_id": ID})]))
    told(history, ORDERS)
    assert "orders retention.ms" not in reasons(0)


def test_a_log_that_begins_later_has_values_without_a_decision() -> None:
    history = History()
    topic = pb.Topic(
        topic_id=ID,
        name="orders",
        configs={"retention.ms": "1"},
        partitions=[pb.Partition(partition=0, leader_id=2, isr=[2, 1], replicas=[2, 1])],
    )
    history.start_at(Offset(500), [topic])
    assert [fact.decision for fact in history.explain("orders")] == [None] * 5
    assert WORDING.changes(told(history, FENCED))[1] == "orders-0: leader 2 -> 1, ISR 2,1 -> 1,3"


def test_internal_topics_are_omitted() -> None:
    history = History()
    internal = told(history, ("Broker:1", "CreateTopics", created("__offsets", AUDIT, 1)))
    assert is_internal(internal)
    assert WORDING.changes(internal) == []
    assert WORDING.changes(internal, internal=True) == ["__offsets: partitions 1"]
    change = changed(records.PartitionChange(partition=0, leader=3), topic=AUDIT)
    both = told(history, ("Controller:1", "FenceBroker", [change, broker(1, fenced=True)]))
    assert not is_internal(both)
    assert WORDING.changes(both) == ["broker-1: state fenced"]


def test_a_decision_in_two_responses_keeps_its_cause() -> None:
    history = History()
    events = list(log(ORDERS, FENCED))
    parts = [*history.decisions(events[:3]), *history.decisions(events[3:])]
    assert [part.request for part in parts] == ["CreateTopics", "FenceBroker", "FenceBroker"]


def test_long_lists_are_shortened_but_keep_leader_changes() -> None:
    history = History()
    told(history, ("User:alice", "CreateTopics", created("orders", ID, *[1] * 30)))
    moves = [records.PartitionChange(partition=number, isr=nodes(1, 2)) for number in range(30)]
    moves[-1].leader = 2
    lines = WORDING.changes(told(history, ("User:alice", "ElectLeaders", [changed(*moves)])))
    assert len(lines) == LINES_MAX + 1
    assert lines[0] == "orders-29: leader 1 -> 2, ISR 1,2,3 -> 1,2"
    assert lines[-1] == "… and 10 more"


def test_a_recovery_shows_the_end_of_each_replica_until_the_next_outage() -> None:
    short = records.LogEnd(broker_id=1, last_leader_epoch=-1, high_watermark=12)
    longest = records.LogEnd(broker_id=2, last_leader_epoch=3, end_offset=9, high_watermark=9)
    first = records.PartitionChange(recovery=records.UncleanRecovery(log_ends=[short]))
    both = records.UncleanRecovery(log_ends=[short, longest])
    elected = records.PartitionChange(leader=2, recovery=both, recovered=True, unclean=True)
    outage = ("Controller:1", "FenceBroker", [changed(records.PartitionChange(leader=-1))])
    history = History()
    events = log(
        ("User:ann", "CreateTopics", created("orders", ID, 1)),
        outage,
        ("Broker:1", "ReportLostReplicas", [changed(first)]),
        ("Broker:2", "ReportLostReplicas", [changed(elected)]),
    )
    *_, last = history.decisions(events)
    assert sentence(last) == (
        "broker-2 reported its log end offsets; the replica with the longest log was elected "
        "after a power failure; records may be lost"
    )
    assert WORDING.changes(last) == [
        "orders-0: leader none -> 2, log end of broker-2 offset 9 in epoch 3"
    ]
    values = {
        fact.field: WORDING.value(fact.field, fact.value) for fact in history.explain("orders", 0)
    }
    assert values[LogEndOf(Broker(1))] == "offset 0 (high watermark 12)"
    list(history.decisions(log(outage, begin=10)))
    assert not any(isinstance(fact.field, LogEndOf) for fact in history.explain("orders", 0))


def test_a_graceful_stop_is_not_called_a_disconnection() -> None:
    shutdown = ("Broker:2", "ControlledShutdown", [broker(2, in_controlled_shutdown=True)])
    assert sentence(told(History(), ORDERS, shutdown, FENCED)) == "broker-2 shut down"


@pytest.mark.parametrize("is_state_known", [True, False])
def test_a_broker_that_registers_before_it_was_fenced_has_restarted(is_state_known: bool) -> None:
    earlier = [("Broker:2", "UnfenceBroker", [broker(2, fenced=False)])] if is_state_known else []
    moved = changed(records.PartitionChange(partition=0, leader=1))
    registered = "Broker:2", "RegisterBroker", [moved, started(2)]
    assert sentence(told(History(), ORDERS, *earlier, registered)) == "broker-2 restarted"
