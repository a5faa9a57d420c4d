"""CreateTopics and DeleteTopics: checks by the broker, the request to the controllers, and its
result."""

import asyncio
from uuid import UUID

import pytest

from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    KlammError,
    NotControllerError,
    OverloadedError,
    UnreachableError,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from klamm.protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from klamm.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from klamm.rpc.status import BadRequestError
from tests.deadline import DEADLINE_MS
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker

CREATE = ApiKey.CREATE_TOPICS
DELETE = ApiKey.DELETE_TOPICS


def topic(name: str, partitions: int = 2, replicas: int = 1, **keys: str | None) -> CreatableTopic:
    return CreatableTopic(
        name=name,
        num_partitions=partitions,
        replication_factor=replicas,
        configs=[
            CreatableTopicConfig(name=key.replace("_", "."), value=value)
            for key, value in keys.items()
        ],
    )


def creation(*topics: CreatableTopic, validate_only: bool = False) -> CreateTopicsRequest:
    return CreateTopicsRequest(
        topics=list(topics), timeout_ms=DEADLINE_MS, validate_only=validate_only
    )


@pytest.mark.parametrize("version", versions(CREATE))
async def test_a_created_topic_is_in_this_brokers_image(one: OneBroker, version: int) -> None:
    request = creation(topic("orders", retention_ms="1000"))
    (row,) = (await ask(one, CREATE, request, version)).topics
    image = one.metadata.image.topics.named("orders")
    assert image is not None
    assert one.metadata.waited == [one.metadata.image.provenance.offset]
    assert (row.name, row.error_code, row.error_message) == ("orders", 0, None)
    if version >= 7:
        assert row.topic_id == image.topic_id
    if version >= 5:
        assert (row.num_partitions, row.replication_factor) == (2, 1)
        by_name = {config.name: config for config in row.configs}
        assert (by_name["retention.ms"].value, by_name["retention.ms"].config_source) == ("1000", 1)
        assert by_name["segment.bytes"].config_source == 5


async def test_the_request_to_the_controllers_names_the_client(one: OneBroker) -> None:
    await ask(one, CREATE, creation(topic("orders")))
    (request,) = one.controllers.asked
    assert request.principal == "User:ANONYMOUS"
    assert request.request_id == "test at 127.0.0.1"
    assert 0 < request.timeout_ms <= DEADLINE_MS


async def test_invalid_topics_do_not_affect_valid_ones(one: OneBroker) -> None:
    assigned = topic("assigned", partitions=3)
    assigned.assignments = [CreatableReplicaAssignment(partition_index=0, broker_ids=[1])]
    response = await ask(
        one,
        CREATE,
        creation(
            topic("twice"),
            topic("good"),
            topic("twice", partitions=9),
            topic("no good"),
            topic("x" * 250),
            topic("null", retention_ms=None),
            assigned,
            topic("wide", replicas=3),
        ),
    )
    assert {row.name: ErrorCode(row.error_code).name for row in response.topics} == {
        "twice": "INVALID_REQUEST",
        "good": "NONE",
        "no good": "INVALID_TOPIC_EXCEPTION",
        "x" * 250: "INVALID_TOPIC_EXCEPTION",
        "null": "INVALID_CONFIG",
        "assigned": "INVALID_REQUEST",
        "wide": "INVALID_REPLICATION_FACTOR",
    }
    assert all(row.error_message for row in response.topics if row.error_code)
    assert all(row.configs == [] for row in response.topics if row.error_code)
    assert list(one.metadata.image.topics.by_name) == ["good"]


async def test_validate_only_creates_no_topic(one: OneBroker) -> None:
    (row,) = (await ask(one, CREATE, creation(topic("orders"), validate_only=True))).topics
    assert row.error_code == 0
    assert not one.metadata.image.topics.by_name


FAILURES: list[tuple[KlammError, ErrorCode, str]] = [
    (ApiError(ErrorCode.POLICY_VIOLATION, "no"), ErrorCode.POLICY_VIOLATION, "no"),
    (BadRequestError({"topics": "at most 3"}), ErrorCode.INVALID_REQUEST, "topics: at most 3"),
    (UnreachableError("none"), ErrorCode.REQUEST_TIMED_OUT, "nothing was changed"),
    (NotControllerError(), ErrorCode.REQUEST_TIMED_OUT, "nothing was changed"),
    (OverloadedError("inbox"), ErrorCode.REQUEST_TIMED_OUT, "nothing was changed"),
    (CommitUnknownError("lost"), ErrorCode.REQUEST_TIMED_OUT, "the change may have been applied"),
]


@pytest.mark.parametrize(("failure", "code", "says"), FAILURES)
async def test_errors_say_whether_the_topic_may_exist(
    one: OneBroker, failure: KlammError, code: ErrorCode, says: str
) -> None:
    one.controllers.failure = failure
    (created,) = (await ask(one, CREATE, creation(topic("orders")))).topics
    assert (created.error_code, says in created.error_message) == (code, True)
    (deleted,) = (await ask(one, DELETE, by_name("orders"))).responses
    assert (deleted.error_code, says in deleted.error_message) == (code, True)


async def test_a_change_is_not_sent_again_after_a_lost_response(one: OneBroker) -> None:
    """A second deletion could hit a topic that another client has created in between."""
    one.controllers.lost = 3
    more = CreatePartitionsRequest(
        topics=[CreatePartitionsTopic(name="orders", count=3)], timeout_ms=DEADLINE_MS
    )
    rows = [
        *(await ask(one, CREATE, creation(topic("orders")))).topics,
        *(await ask(one, ApiKey.CREATE_PARTITIONS, more)).results,
        *(await ask(one, DELETE, by_name("orders"))).responses,
    ]
    assert len(one.controllers.asked) == 3
    assert [row.error_code for row in rows] == [ErrorCode.REQUEST_TIMED_OUT] * 3
    assert all(row.error_message.startswith("the change may have been applied") for row in rows)


async def test_a_timeout_if_this_broker_does_not_apply_the_change_in_time(one: OneBroker) -> None:
    one.metadata.is_late = True
    (row,) = (await ask(one, CREATE, creation(topic("orders")))).topics
    assert row.error_code == ErrorCode.REQUEST_TIMED_OUT
    assert row.error_message.startswith("the change may have been applied")


async def test_a_topic_that_is_named_twice_is_not_deleted(one: OneBroker) -> None:
    await ask(one, CREATE, creation(topic("orders"), topic("old")))
    rows = (await ask(one, DELETE, by_name("orders", "old", "orders"))).responses
    codes = {row.name: ErrorCode(row.error_code).name for row in rows}
    assert (codes, len(rows)) == ({"old": "NONE", "orders": "INVALID_REQUEST"}, 2)
    assert list(one.metadata.image.topics.by_name) == ["orders"]


def by_name(*names: str) -> DeleteTopicsRequest:
    return DeleteTopicsRequest(
        topics=[DeleteTopicState(name=name) for name in names],
        topic_names=list(names),
        timeout_ms=DEADLINE_MS,
    )


@pytest.mark.parametrize("version", versions(DELETE))
async def test_topics_can_be_deleted_by_name(one: OneBroker, version: int) -> None:
    await ask(one, CREATE, creation(topic("orders")))
    gone, unknown = (await ask(one, DELETE, by_name("orders", "nope"), version)).responses
    assert (gone.name, gone.error_code) == ("orders", 0)
    assert (unknown.name, unknown.error_code) == ("nope", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    assert not one.metadata.image.topics.by_name
    assert one.metadata.waited[-1] == one.metadata.image.provenance.offset


async def test_deleting_a_topic_with_an_invalid_name_is_refused(one: OneBroker) -> None:
    await ask(one, CREATE, creation(topic("orders")))
    answer = await ask(one, DELETE, by_name("x" * 32_767, "orders"))
    assert [response.error_code for response in answer.responses] == [
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NONE,
    ]


async def test_topics_can_be_deleted_by_id(one: OneBroker) -> None:
    await ask(one, CREATE, creation(topic("orders")))
    (topic_id,) = one.metadata.image.topics.by_id
    rows = [
        DeleteTopicState(name=None, topic_id=topic_id),
        DeleteTopicState(name="both", topic_id=topic_id),
        DeleteTopicState(name=None),
        DeleteTopicState(name=None, topic_id=UUID(int=5)),
    ]
    responses = (await ask(one, DELETE, DeleteTopicsRequest(topics=rows, timeout_ms=1))).responses
    assert {(response.name, ErrorCode(response.error_code).name) for response in responses} == {
        ("orders", "NONE"),
        ("both", "INVALID_REQUEST"),
        (None, "INVALID_REQUEST"),
        (None, "UNKNOWN_TOPIC_ID"),
    }


async def test_a_client_can_disconnect_during_a_change(one: OneBroker) -> None:
    one.controllers.gate = asyncio.Event()
    asked = asyncio.create_task(ask(one, CREATE, creation(topic("orders"))))
    while not one.controllers.asked:
        await asyncio.sleep(0)
    asked.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asked
