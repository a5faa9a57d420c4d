"""The operations that a client may perform are returned as a bit field on request (KIP-430)."""

from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from klamm.common.ids import TopicId
from klamm.metadata.access import (
    CLUSTER,
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.metadata.records import AccessControlEntryRecord, TopicRecord
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.describe_cluster import DescribeClusterRequest
from klamm.protocol.messages.describe_topic_partitions import (
    DescribeTopicPartitionsRequest,
    TopicRequest,
)
from klamm.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import ME, OneBroker

NOT_TOLD = -(2**31)
AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"

ALL_OF_CLUSTER = {
    "CREATE",
    "ALTER",
    "DESCRIBE",
    "CLUSTER_ACTION",
    "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS",
    "IDEMPOTENT_WRITE",
}
ALL_OF_TOPIC = {
    "READ",
    "WRITE",
    "CREATE",
    "DELETE",
    "ALTER",
    "DESCRIBE",
    "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS",
}


def broker(path: Path, *rights: str, **keys: str) -> OneBroker:
    """A broker with the topics `seen` and `hidden`, and the ACL `read topic seen`."""
    made = OneBroker(path, **keys)
    made.metadata.publishers.clear()
    made.register(ME, ("PLAINTEXT", 9092))
    for number, name in enumerate(("seen", "hidden")):
        made.metadata.write(TopicRecord(topic_id=TopicId(UUID(int=number + 1)), name=name))
    for right in rights:
        operation, kind, name = right.split()
        entry = AccessControlEntry(
            resource_type=AclResourceType[kind.upper()],
            resource_name=name,
            pattern_type=PatternType.LITERAL,
            principal="User:ANONYMOUS",
            host="*",
            operation=AclOperation[operation.upper()],
            permission=Permission.ALLOW,
        )
        made.metadata.write(AccessControlEntryRecord(entry))
    return made


def secured(path: Path, *rights: str) -> OneBroker:
    return broker(path, *rights, authorizer_class_name=AUTHORIZER)


def words(bits: int) -> set[str] | None:
    if bits == NOT_TOLD:
        return None
    return {operation.name for operation in AclOperation if bits >> operation & 1}


def by_name(answer: Any) -> dict[str, set[str] | None]:
    return {topic.name: words(topic.topic_authorized_operations) for topic in answer.topics}


@pytest.mark.parametrize(
    "version", [version for version in versions(ApiKey.METADATA) if version >= 8]
)
async def test_the_operations_on_topics(tmp_path: Path, version: int) -> None:
    names = [MetadataRequestTopic(name=name) for name in ("seen", "hidden", "none")]
    for asked in (None, names):
        request = MetadataRequest(topics=asked, include_topic_authorized_operations=True)
        open_ = by_name(await ask(broker(tmp_path), ApiKey.METADATA, request, version))
        assert set(map(frozenset, filter(None, open_.values()))) == {frozenset(ALL_OF_TOPIC)}
        one = secured(tmp_path, "read topic seen", "create topic none", "describe topic none")
        found = by_name(await ask(one, ApiKey.METADATA, request, version))
        rest = {"hidden": None, "none": {"CREATE", "DESCRIBE"}} if asked else {}
        assert found == {"seen": {"READ", "DESCRIBE"}, **rest}
        # Another client must not get these operations.
        silent = MetadataRequest(topics=asked, allow_auto_topic_creation=False)
        answer = await ask(one, ApiKey.METADATA, silent, version)
        assert set(by_name(answer).values()) == {None}
        assert answer.cluster_authorized_operations == NOT_TOLD


@pytest.mark.parametrize(
    ("api", "version"),
    [(ApiKey.METADATA, number) for number in (8, 9, 10)]
    + [(ApiKey.DESCRIBE_CLUSTER, version) for version in versions(ApiKey.DESCRIBE_CLUSTER)],
)
async def test_the_operations_on_the_cluster(tmp_path: Path, api: ApiKey, version: int) -> None:
    request: Any = DescribeClusterRequest(include_cluster_authorized_operations=True)
    if api is ApiKey.METADATA:
        request = MetadataRequest(include_cluster_authorized_operations=True)

    async def told(one: OneBroker) -> set[str] | None:
        return words((await ask(one, api, request, version)).cluster_authorized_operations)

    assert await told(broker(tmp_path)) == ALL_OF_CLUSTER
    assert await told(secured(tmp_path, f"create cluster {CLUSTER}")) == set()
    assert await told(secured(tmp_path, f"alter cluster {CLUSTER}")) == {"ALTER", "DESCRIBE"}


async def test_describe_topic_partitions_always_returns_the_operations(tmp_path: Path) -> None:
    """Its request has no field for this."""
    topics = [TopicRequest(name=name) for name in ("seen", "hidden")]
    request = DescribeTopicPartitionsRequest(topics=topics)
    one = secured(tmp_path, "write topic seen")
    found = by_name(await ask(one, ApiKey.DESCRIBE_TOPIC_PARTITIONS, request))
    assert found == {"seen": {"WRITE", "DESCRIBE"}, "hidden": None}
