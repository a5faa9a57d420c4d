"""The rights that each API requires: a request succeeds with all of them, and is refused if one is
missing."""

import inspect
from collections.abc import Iterable, Iterator
from dataclasses import fields, is_dataclass, replace
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from broker.api import error_responses
from broker.api.authorization import with_authorization
from broker.api.context import RequestContext
from broker.api.served import APIS
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId
from klamm.common.persistent_map import Map
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.metadata.records import FeatureLevelRecord, TopicRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import describe_share_group_offsets as shares
from klamm.protocol.messages.consumer_group_describe import (
    Assignment,
    ConsumerGroupDescribeResponse,
    DescribedGroup,
    Member,
    TopicPartitions,
)
from klamm.protocol.messages.create_topics import (
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsResponse,
)
from klamm.protocol.messages.fetch import ReplicaState
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopics,
)
from klamm.security.acls import Authorizer
from tests.unit.broker.api.asking import ask, message
from tests.unit.broker.api.one_broker import FakeMetadata, OneBroker

ALICE = "User:alice"
CLUSTER = "kafka-cluster"
KNOWN_ID = TopicId(UUID(int=7))

NEEDS: dict[ApiKey, tuple[dict[str, Any], list[str]]] = {
    ApiKey.PRODUCE: (
        {"transactional_id": "x", "acks": 1, "topic_data": [{"name": "t", "partition_data": [{}]}]},
        ["write transactional_id x", "write topic t"],
    ),
    ApiKey.LIST_OFFSETS: (
        {"topics": [{"name": "t", "partitions": [{}]}]},
        ["describe topic t"],
    ),
    ApiKey.OFFSET_FOR_LEADER_EPOCH: (
        {"topics": [{"topic": "t", "partitions": [{}]}]},
        ["describe topic t"],
    ),
    ApiKey.CREATE_TOPICS: (
        {"topics": [{"name": "t"}]},
        ["create topic t", "describe_configs topic t"],
    ),
    ApiKey.DELETE_TOPICS: ({"topics": [{"name": "t"}]}, ["delete topic t"]),
    ApiKey.CREATE_PARTITIONS: ({"topics": [{"name": "t"}]}, ["alter topic t"]),
    ApiKey.DELETE_RECORDS: ({"topics": [{"name": "t", "partitions": [{}]}]}, ["delete topic t"]),
    ApiKey.DESCRIBE_PRODUCERS: (
        {"topics": [{"name": "t", "partition_indexes": [0]}]},
        ["read topic t"],
    ),
    ApiKey.DESCRIBE_CONFIGS: (
        {
            "resources": [
                {"resource_type": 2, "resource_name": "t"},
                {"resource_type": 4, "resource_name": "1"},
            ]
        },
        ["describe_configs topic t", "describe_configs cluster"],
    ),
    ApiKey.ALTER_CONFIGS: (
        {"resources": [{"resource_type": 2, "resource_name": "t"}]},
        ["alter_configs topic t"],
    ),
    ApiKey.INCREMENTAL_ALTER_CONFIGS: (
        {"resources": [{"resource_type": 4, "resource_name": ""}]},
        ["alter_configs cluster"],
    ),
    ApiKey.FIND_COORDINATOR: ({"coordinator_keys": ["g"], "key_type": 0}, ["describe group g"]),
    ApiKey.JOIN_GROUP: ({"group_id": "g"}, ["read group g"]),
    ApiKey.SYNC_GROUP: ({"group_id": "g"}, ["read group g"]),
    ApiKey.HEARTBEAT: ({"group_id": "g"}, ["read group g"]),
    ApiKey.LEAVE_GROUP: ({"group_id": "g"}, ["read group g"]),
    ApiKey.CONSUMER_GROUP_HEARTBEAT: (
        {"group_id": "g", "subscribed_topic_names": ["t"]},
        ["read group g", "describe topic t"],
    ),
    ApiKey.OFFSET_COMMIT: (
        {"group_id": "g", "topics": [{"name": "t", "partitions": [{}]}]},
        ["read group g", "read topic t"],
    ),
    ApiKey.OFFSET_FETCH: (
        {"groups": [{"group_id": "g"}]},
        ["describe group g"],
    ),
    ApiKey.OFFSET_DELETE: (
        {"group_id": "g", "topics": [{"name": "t", "partitions": [{}]}]},
        ["delete group g", "read topic t"],
    ),
    ApiKey.DESCRIBE_GROUPS: ({"groups": ["g"]}, ["describe group g"]),
    ApiKey.CONSUMER_GROUP_DESCRIBE: ({"group_ids": ["g"]}, ["describe group g"]),
    ApiKey.SHARE_GROUP_HEARTBEAT: (
        {"group_id": "g", "subscribed_topic_names": ["t"]},
        ["read group g", "describe topic t"],
    ),
    ApiKey.SHARE_GROUP_DESCRIBE: ({"group_ids": ["g"]}, ["describe group g"]),
    ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS: (
        {"groups": [{"group_id": "g"}]},
        ["describe group g"],
    ),
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: (
        {"group_id": "g", "topics": [{"topic_name": "t", "partitions": [{}]}]},
        ["read group g", "read topic t"],
    ),
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: (
        {"group_id": "g", "topics": [{"topic_name": "t"}]},
        ["delete group g", "read topic t"],
    ),
    ApiKey.SHARE_FETCH: ({"group_id": "g"}, ["read group g"]),
    ApiKey.SHARE_ACKNOWLEDGE: ({"group_id": "g"}, ["read group g"]),
    ApiKey.READ_SHARE_GROUP_STATE: ({}, ["cluster_action cluster"]),
    ApiKey.WRITE_SHARE_GROUP_STATE: ({}, ["cluster_action cluster"]),
    ApiKey.DELETE_GROUPS: ({"groups_names": ["g"]}, ["delete group g"]),
    ApiKey.INIT_PRODUCER_ID: ({"transactional_id": "x"}, ["write transactional_id x"]),
    ApiKey.ADD_PARTITIONS_TO_TXN: ({"transactions": [{}]}, ["cluster_action cluster"]),
    ApiKey.ADD_OFFSETS_TO_TXN: (
        {"transactional_id": "x", "group_id": "g"},
        ["write transactional_id x", "read group g"],
    ),
    ApiKey.TXN_OFFSET_COMMIT: (
        {
            "transactional_id": "x",
            "group_id": "g",
            "topics": [{"name": "t", "partitions": [{}]}],
        },
        ["write transactional_id x", "read group g", "read topic t"],
    ),
    ApiKey.END_TXN: ({"transactional_id": "x"}, ["write transactional_id x"]),
    ApiKey.WRITE_TXN_MARKERS: (
        {"markers": [{"topics": [{"name": "t", "partition_indexes": [0]}]}]},
        ["cluster_action cluster"],
    ),
    ApiKey.DESCRIBE_TRANSACTIONS: ({"transactional_ids": ["x"]}, ["describe transactional_id x"]),
    ApiKey.DESCRIBE_CLIENT_QUOTAS: ({}, ["describe_configs cluster"]),
    ApiKey.ALTER_CLIENT_QUOTAS: ({"entries": [{}]}, ["alter_configs cluster"]),
    ApiKey.DESCRIBE_ACLS: ({}, ["describe cluster"]),
    ApiKey.CREATE_ACLS: ({"creations": [{}]}, ["alter cluster"]),
    ApiKey.DELETE_ACLS: ({"filters": [{}]}, ["alter cluster"]),
    ApiKey.DESCRIBE_USER_SCRAM_CREDENTIALS: ({}, ["describe cluster"]),
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: ({"deletions": [{"name": "a"}]}, ["alter cluster"]),
    ApiKey.ALTER_REPLICA_LOG_DIRS: ({}, ["alter cluster"]),
    ApiKey.DESCRIBE_LOG_DIRS: ({}, ["describe cluster"]),
    ApiKey.LIST_CONFIG_RESOURCES: ({}, ["describe_configs cluster"]),
    ApiKey.DESCRIBE_QUORUM: ({}, ["describe cluster"]),
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: ({}, ["alter cluster"]),
    ApiKey.LIST_PARTITION_REASSIGNMENTS: ({}, ["describe cluster"]),
    ApiKey.ELECT_LEADERS: ({}, ["alter cluster"]),
    ApiKey.UPDATE_FEATURES: ({}, ["alter cluster"]),
    ApiKey.UNREGISTER_BROKER: ({}, ["alter cluster"]),
    ApiKey.ADD_RAFT_VOTER: ({}, ["alter cluster"]),
    ApiKey.REMOVE_RAFT_VOTER: ({}, ["alter cluster"]),
}
"""For each API, the fields of a request and the rights that it needs."""

HIDES_RESULTS = {
    ApiKey.METADATA,
    ApiKey.FETCH,
    ApiKey.DESCRIBE_TOPIC_PARTITIONS,
    ApiKey.LIST_GROUPS,
    ApiKey.LIST_TRANSACTIONS,
}
"""APIs that leave out what the user may not see. They are tested with real handlers below, and with
real clients."""

FOR_ALL = {
    ApiKey.API_VERSIONS,
    ApiKey.DESCRIBE_CLUSTER,
    ApiKey.SASL_HANDSHAKE,
    ApiKey.SASL_AUTHENTICATE,
    ApiKey.CREATE_DELEGATION_TOKEN,
    ApiKey.RENEW_DELEGATION_TOKEN,
    ApiKey.EXPIRE_DELEGATION_TOKEN,
    ApiKey.DESCRIBE_DELEGATION_TOKEN,
}


def entry(right: str) -> AccessControlEntry:
    operation, kind, *name = right.split()
    return AccessControlEntry(
        resource_type=AclResourceType[kind.upper()],
        resource_name=name[0] if name else CLUSTER,
        pattern_type=PatternType.LITERAL,
        principal=ALICE,
        host="*",
        operation=AclOperation[operation.upper()],
        permission=Permission.ALLOW,
    )


def authorizer(rights: Iterable[str]) -> Authorizer:
    config = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
    acls = Map({entry(right): None for right in rights})
    return Authorizer(config, lambda: acls)


def restricted(key: ApiKey, handle: Any, rights: Authorizer) -> Any:
    """A handler that needs the rights for this API."""
    return with_authorization(replace(APIS[key], handle=handle), rights).handle


def context(key: ApiKey) -> RequestContext:
    return RequestContext(
        api_key=key,
        api_version=key.max_version,
        client_id="test",
        principal=ALICE,
        listener="PLAINTEXT",
        client_host="127.0.0.1",
    )


def codes(answer: Any) -> Iterator[int]:
    """All error codes in a response."""
    if isinstance(answer, list):
        for row in answer:
            yield from codes(row)
    elif is_dataclass(answer):
        for field in fields(answer):
            value = getattr(answer, field.name)
            if field.name.endswith("error_code") and value:
                yield value
            yield from codes(value)


async def outcome(key: ApiKey, rights: Iterable[str]) -> set[int]:
    """The error codes of a request to which the broker itself would have no objection."""
    request = message(key, NEEDS[key][0])

    def succeed(_: Any, context: RequestContext, request: Any) -> Any:
        return error_responses.error_response(key, context.api_version, request, ErrorCode.NONE)

    handle = restricted(key, succeed, authorizer(rights))
    try:
        with_names = replace(context(key), api_version=12)
        answer = handle(None, with_names if key is ApiKey.PRODUCE else context(key), request)
        answer = await answer if inspect.isawaitable(answer) else answer
    except ApiError as error:
        return {error.code}
    assert answer is not None
    return set(codes(answer))


def test_every_api_is_in_the_table() -> None:
    assert set(APIS) == set(ApiKey) == {*NEEDS, *HIDES_RESULTS, *FOR_ALL}


@pytest.mark.parametrize("key", NEEDS, ids=lambda key: key.name)
async def test_each_right_is_needed(key: ApiKey) -> None:
    rights = NEEDS[key][1]
    assert await outcome(key, rights) == set()
    for missing in rights:
        kind = missing.split()[1].upper()
        expected = ErrorCode[f"{kind}_AUTHORIZATION_FAILED"]
        assert await outcome(key, [right for right in rights if right != missing]) == {expected}


async def test_only_brokers_can_fetch_as_replicas() -> None:
    """Their offsets count for commits, and they get uncommitted records."""
    key = ApiKey.FETCH
    request = message(key, {"topics": [{"topic_id": UUID(int=1), "partitions": [{}]}]})
    request.replica_state = ReplicaState(replica_id=2)
    handle = restricted(key, lambda *_: None, authorizer(["read topic t"]))
    with pytest.raises(ApiError) as refused:
        handle(None, context(key), request)
    assert refused.value.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    node = restricted(key, lambda *_: "done", authorizer(["cluster_action cluster"]))
    assert node(None, context(key), request) == "done"


@pytest.mark.parametrize("allowed", ["b", "none"])
@pytest.mark.parametrize(
    ("key", "group"), [(ApiKey.LIST_OFFSETS, {}), (ApiKey.OFFSET_DELETE, {"group_id": "g"})]
)
async def test_allowed_parts_of_a_request_are_handled(
    key: ApiKey, group: dict[str, Any], allowed: str
) -> None:
    """The others get an error in their rows."""
    topics: Any = [{"name": name, "partitions": [{}]} for name in ("a", "b", "c")]
    handled: list[str] = []

    def handle(_: Any, context: RequestContext, request: Any) -> Any:
        handled.extend(topic.name for topic in request.topics)
        return error_responses.error_response(key, context.api_version, request, ErrorCode.NONE)

    rights = authorizer([f"read topic {allowed}", "delete group g"])
    checked = restricted(key, handle, rights)
    answer = checked(None, context(key), message(key, {**group, "topics": topics}))
    assert handled == [name for name in "abc" if name == allowed]
    rows = {topic.name: topic.partitions[0].error_code for topic in answer.topics}
    assert rows == {name: 0 if name == allowed else 29 for name in "abc"}
    assert getattr(answer, "error_code", 0) == 0


async def test_a_transaction_gets_all_partitions_or_none() -> None:
    key = ApiKey.ADD_PARTITIONS_TO_TXN
    topics = [{"name": name, "partitions": [0]} for name in ("a", "b")]
    request = message(key, {"v3_and_below_transactional_id": "x", "v3_and_below_topics": topics})
    rights = ["write transactional_id x", "write topic a"]
    handle = restricted(key, lambda *_: pytest.fail("it is not done"), authorizer(rights))
    answer = handle(None, replace(context(key), api_version=3), request)
    found = {
        result.name: result.results_by_partition[0].partition_error_code
        for result in answer.results_by_topic_v3_and_below
    }
    assert found == {"a": ErrorCode.OPERATION_NOT_ATTEMPTED, "b": 29}


@pytest.mark.parametrize(("asked", "told"), [(None, ["t"]), (["t", "u"], ["t", "u"])])
def test_offsets_of_hidden_topics_are_not_returned(
    asked: list[str] | None, told: list[str]
) -> None:
    key = ApiKey.OFFSET_FETCH
    topics = None if asked is None else [{"name": name} for name in asked]
    request = message(key, {"groups": [{"group_id": "g", "topics": topics}]})

    def handle(*_: Any) -> Any:
        rows = [OffsetFetchResponsePartitions(committed_offset=5, committed_leader_epoch=3)]
        found = [OffsetFetchResponseTopics(name=name, partitions=rows) for name in ("t", "u")]
        return OffsetFetchResponse(groups=[OffsetFetchResponseGroup(group_id="g", topics=found)])

    rights = authorizer(["describe group g", "describe topic t"])
    checked = restricted(key, handle, rights)
    (group,) = checked(None, context(key), request).groups
    assert [topic.name for topic in group.topics] == told
    nothing = OffsetFetchResponsePartitions(
        committed_offset=-1, committed_leader_epoch=-1, metadata="", error_code=29
    )
    hidden = [[nothing]] if asked else []
    assert [topic.partitions for topic in group.topics][1:] == hidden


@pytest.mark.parametrize("version", [1, 2, 8])
def test_a_refused_offset_fetch_returns_an_error_in_every_version(version: int) -> None:
    """Otherwise, the client would begin at the start of the topic."""
    topics = [{"name": "t", "partition_indexes": [3]}]
    fields = {"group_id": "g", "topics": topics, "groups": [{"group_id": "g", "topics": topics}]}
    request = message(ApiKey.OFFSET_FETCH, fields)
    code = ErrorCode.GROUP_AUTHORIZATION_FAILED
    answer: Any = error_responses.error_response(ApiKey.OFFSET_FETCH, version, request, code)
    asked = {1: [answer.topics and answer.topics[0].partitions[0]], 2: [answer], 8: answer.groups}
    assert [row.error_code for row in asked[version]] == [code]
    assert version == 1 or not any(group.topics for group in (answer, *answer.groups))


def test_an_unknown_topic_id_has_an_error_code_of_its_own() -> None:
    """Clients give up after an authorization error, but refresh their metadata after this one."""
    key = ApiKey.OFFSET_FETCH
    rows = [OffsetFetchResponsePartitions(error_code=ErrorCode.UNKNOWN_TOPIC_ID)]
    found = OffsetFetchResponseGroup(
        group_id="g", topics=[OffsetFetchResponseTopics(partitions=rows)]
    )
    rights = authorizer(["describe group g", "describe topic t"])
    checked = restricted(key, lambda *_: OffsetFetchResponse(groups=[found]), rights)
    request = message(key, {"groups": [{"group_id": "g", "topics": [{"name": ""}]}]})
    (group,) = checked(None, context(key), request).groups
    assert group.topics[0].partitions[0].error_code == ErrorCode.UNKNOWN_TOPIC_ID


@pytest.mark.parametrize(
    ("key", "topic", "rights", "code"),
    [
        # Clients would retry after UNKNOWN_TOPIC_ID.
        (ApiKey.PRODUCE, {"topic_id": KNOWN_ID}, [], ErrorCode.TOPIC_AUTHORIZATION_FAILED),
        (ApiKey.PRODUCE, {"topic_id": UUID(int=8)}, [], ErrorCode.UNKNOWN_TOPIC_ID),
        (ApiKey.PRODUCE, {"topic_id": UUID(int=0)}, [], ErrorCode.UNKNOWN_TOPIC_ID),
        (ApiKey.DELETE_TOPICS, {"topic_id": KNOWN_ID}, [], ErrorCode.TOPIC_AUTHORIZATION_FAILED),
        (ApiKey.DELETE_TOPICS, {"name": "t"}, ["t"], ErrorCode.TOPIC_AUTHORIZATION_FAILED),
        (ApiKey.DELETE_TOPICS, {"name": "u"}, ["u"], ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (ApiKey.DELETE_TOPICS, {"name": "u"}, [], ErrorCode.TOPIC_AUTHORIZATION_FAILED),
    ],
)
def test_a_refusal_tells_no_more_than_kafkas(
    key: ApiKey, topic: dict[str, Any], rights: list[str], code: ErrorCode
) -> None:
    """Only the topic `t` exists. `rights` are the topics that the user may describe."""
    metadata = FakeMetadata()
    metadata.write(TopicRecord(name="t", topic_id=KNOWN_ID))
    produced = {"acks": 1, "topic_data": [{**topic, "partition_data": [{}]}]}
    request = message(key, produced if key is ApiKey.PRODUCE else {"topics": [topic]})
    may_describe = authorizer(f"describe topic {name}" for name in rights)
    handle = restricted(key, lambda *_: pytest.fail("it is not done"), may_describe)
    response = handle(metadata, context(key), request)
    assert list(codes(response)) == [code]
    assert (response.responses[0].name or None) == topic.get("name")


@pytest.mark.parametrize("by_name", [True, False])
def test_share_offsets_of_hidden_topics_are_not_returned(by_name: bool) -> None:
    key = ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS
    topics = [{"topic_name": "t", "partitions": [3]}] if by_name else None
    request = message(key, {"groups": [{"group_id": "g", "topics": topics}]})
    row = shares.DescribeShareGroupOffsetsResponsePartition(partition_index=3, start_offset=5)
    found = shares.DescribeShareGroupOffsetsResponseTopic(
        topic_name="t", topic_id=KNOWN_ID, partitions=[row]
    )
    response = shares.DescribeShareGroupOffsetsResponse(
        groups=[shares.DescribeShareGroupOffsetsResponseGroup(group_id="g", topics=[found])]
    )
    checked = restricted(key, lambda *_: response, authorizer(["describe group g"]))
    (group,) = checked(None, context(key), request).groups
    told = [
        (topic.topic_id.int, row.partition_index, row.start_offset, row.error_code)
        for topic in group.topics
        for row in topic.partitions
    ]
    assert told == ([(0, 3, -1, ErrorCode.TOPIC_AUTHORIZATION_FAILED)] if by_name else [])


@pytest.mark.parametrize("has", ["subscribed_topic_names", "assignment", "target_assignment"])
def test_members_with_hidden_topics_are_not_described(has: str) -> None:
    """Their subscriptions and assignments have the names of the topics."""
    key = ApiKey.CONSUMER_GROUP_DESCRIBE

    def member(topic: str) -> Member:
        if has == "subscribed_topic_names":
            return Member(subscribed_topic_names=[topic])
        named: Any = {has: Assignment(topic_partitions=[TopicPartitions(topic_name=topic)])}
        return Member(**named)

    def handle(*_: Any) -> Any:
        members = {"g": [member("t")], "h": [member("t"), member("u")]}
        groups = [DescribedGroup(group_id=member, members=members[member]) for member in members]
        return ConsumerGroupDescribeResponse(groups=groups)

    rights = authorizer(["describe group g", "describe group h", "describe topic t"])
    request = message(key, {"group_ids": ["g", "h"]})
    checked = restricted(key, handle, rights)
    answer = checked(None, context(key), request)
    assert [(group.error_code, len(group.members)) for group in answer.groups] == [(0, 1), (29, 0)]


def test_the_configuration_of_a_new_topic_needs_a_right() -> None:
    """The user who creates the topic must be allowed to describe it."""
    key = ApiKey.CREATE_TOPICS
    request = message(key, {"topics": [{"name": "t"}, {"name": "u"}]})

    def handle(*_: Any) -> Any:
        configs = [CreatableTopicConfigs(name="retention.ms", value="1")]
        made = [CreatableTopicResult(name=name, configs=configs) for name in ("t", "u")]
        return CreateTopicsResponse(topics=made)

    rights = authorizer(["create cluster", "describe_configs topic t"])
    checked = restricted(key, handle, rights)
    seen, unseen = checked(None, context(key), request).topics
    assert (len(seen.configs), seen.topic_config_error_code) == (1, 0)
    assert (unseen.configs, unseen.topic_config_error_code) == (None, 29)


def test_a_topic_without_name_and_id_is_refused() -> None:
    key = ApiKey.DELETE_TOPICS
    prefixed = entry("delete topic t")._replace(pattern_type=PatternType.PREFIXED)
    config = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
    rights = Authorizer(config, lambda: acls)
    acls = Map({prefixed: None})
    checked = restricted(key, lambda *_: pytest.fail("it is not done"), rights)
    answer = checked(None, context(key), message(key, {"topics": [{"name": None}]}))
    assert list(codes(answer)) == [29]


async def test_without_an_authorizer_there_are_no_acls(tmp_path: Path) -> None:
    broker = OneBroker(tmp_path)
    broker.metadata.write(FeatureLevelRecord(name="metadata.version", level=24))
    for key in (ApiKey.DESCRIBE_ACLS, ApiKey.CREATE_ACLS, ApiKey.DELETE_ACLS):
        answer = await ask(broker, key, message(key, NEEDS[key][0]))
        assert set(codes(answer)) == {ErrorCode.SECURITY_DISABLED}
