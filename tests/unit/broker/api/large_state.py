"""A broker in this process that stores as much as the failure model allows, for `floods`."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID

from broker.api.context import Admin
from klamm.common.ids import Offset, TopicId
from klamm.metadata.access import (
    CLUSTER,
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    ScramCredential,
    ScramMechanism,
)
from klamm.metadata.quotas import PRODUCER_BYTE_RATE, entity
from klamm.metadata.records import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    ConfigRecord,
    MetadataRecord,
    PartitionRecord,
    ResourceType,
    TopicRecord,
    UserScramCredentialRecord,
)
from klamm.protocol.api import ApiKey
from klamm.security.principals import ANONYMOUS
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.costly_requests import TOPIC, prepare
from tests.unit.broker.api.one_broker import ME, FakeControllers, FakeMetadata, OneBroker, RawClient
from tests.unit.broker.api.worlds import TWO, partition_image

AUTHORIZER = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
THROTTLED_REPLICAS = "leader.replication.throttled.replicas"

LONG_SESSIONS = {
    f"group_{kind}_{key}_timeout_ms": "36000000"
    for kind in ("consumer", "share")
    for key in ("session", "max_session")
}
"""Members stay in their groups without heartbeats."""


class State(NamedTuple):
    """How much a broker stores."""

    names: int
    """Topics, partitions of the topic `orders`, ACLs of single topics, quotas, users, and groups
    with configs."""
    broad_acls: int
    """ACLs for all topics, and as many for a prefix that all topics share."""
    groups: int
    """Groups with one offset, and transactional ids."""
    wide_groups: int
    """Groups with an offset for each of the `names` topics."""
    local_partitions: int
    """Partitions of `orders` that are on this broker. All other partitions are on another one."""


def topic_name(number: int) -> str:
    return f"topic-{number}"


def topic_id(number: int) -> TopicId:
    return TopicId(UUID(int=2**64 + number))


def group_name(number: int) -> str:
    return f"group-{number}"


def transaction_name(number: int) -> str:
    return f"transaction-{number}"


def user_name(number: int) -> str:
    return f"user-{number}"


@asynccontextmanager
async def large_broker(directory: Path, state: State) -> AsyncIterator[OneBroker]:
    """Start a broker with ACLs and this state. Its clients are privileged at first."""
    broker = OneBroker(directory, authorizer_class_name=AUTHORIZER, **LONG_SESSIONS)
    async with broker.serving():
        set_privileged(broker, is_privileged=True)
        await prepare(broker)
        broker.register(TWO, ("PLAINTEXT", 1))
        _add_partitions(broker, state)
        broker.metadata.write(*_topics(state), *_settings(state))
        await _add_groups(broker, state)
        broker.metadata.write(*_acls(state))
        _detach_controller(broker)
        yield broker


def set_privileged(broker: OneBroker, *, is_privileged: bool) -> None:
    """Give the broker's clients all rights through ACLs, or take them all away."""
    resources = (
        (AclResourceType.CLUSTER, CLUSTER),
        (AclResourceType.TOPIC, "*"),
        (AclResourceType.GROUP, "*"),
        (AclResourceType.TRANSACTIONAL_ID, "*"),
    )
    entries = (_acl(kind, name, PatternType.LITERAL, ANONYMOUS) for kind, name in resources)
    broker.metadata.write(
        *(
            AccessControlEntryRecord(entry, removed=not is_privileged)
            for entry in entries
            if (entry in broker.metadata.image.acls) != is_privileged
        )
    )


def _acl(kind: AclResourceType, name: str, pattern: PatternType, user: str) -> AccessControlEntry:
    return AccessControlEntry(kind, name, pattern, user, "*", AclOperation.ALL, Permission.ALLOW)


def _acls(state: State) -> Iterator[MetadataRecord]:
    patterns = [(number, topic_name(number), PatternType.LITERAL) for number in range(state.names)]
    for number in range(state.broad_acls):
        patterns += ((number, "*", PatternType.LITERAL), (number, "topic-", PatternType.PREFIXED))
    for number, name, pattern in patterns:
        user = f"User:{user_name(number)}"
        yield AccessControlEntryRecord(_acl(AclResourceType.TOPIC, name, pattern, user))


def _add_partitions(broker: OneBroker, state: State) -> None:
    topic = broker.metadata.image.topics.named(TOPIC)
    assert topic is not None
    partitions = []
    for number in range(len(topic.partitions), state.names):
        leader = ME if number < state.local_partitions else TWO
        partitions.append(partition_image(number, leader=leader, replicas=(leader,)))
    broker.metadata.write(PartitionRecord(topic_id=topic.topic_id, partitions=tuple(partitions)))
    while broker.replicas.partition(TOPIC, state.local_partitions - 1) is None:
        broker.replicas.roles.create_next()


def _topics(state: State) -> Iterator[MetadataRecord]:
    partitions = (partition_image(leader=TWO, replicas=(TWO,)),)
    for number in range(state.names):
        yield TopicRecord(topic_id=topic_id(number), name=topic_name(number))
        yield PartitionRecord(topic_id=topic_id(number), partitions=partitions)


def _settings(state: State) -> Iterator[MetadataRecord]:
    credential = ScramCredential(bytes(16), bytes(32), bytes(32), 4_096)
    throttled = ",".join(f"{number}:{ME}" for number in range(4_000))
    for number in range(state.names):
        user = user_name(number)
        yield ClientQuotaRecord(entity(user=user), PRODUCER_BYTE_RATE, 1e6)
        yield UserScramCredentialRecord((user, ScramMechanism(1)), credential)
        group = group_name(number)
        yield ConfigRecord(ResourceType.GROUP, group, "consumer.session.timeout.ms", "50000")
    for topic in (TOPIC, *map(topic_name, range(state.names // 10))):
        yield ConfigRecord(ResourceType.TOPIC, topic, THROTTLED_REPLICAS, throttled)


async def _add_groups(broker: OneBroker, state: State) -> None:
    client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
    topics = [
        {"name": topic_name(number), "partitions": [{"partition_index": 0}]}
        for number in range(state.names)
    ]
    key = ApiKey.OFFSET_COMMIT
    wide = message(key, {"topics": topics})
    narrow = message(key, {"topics": topics[:1]})
    for number in range(state.groups):
        request = wide if number < state.wide_groups else narrow
        request.group_id = group_name(number)
        response = await client.ask(key, 8, request)
        assert not response.topics[-1].partitions[0].error_code, response.topics[-1]
        fields = {"transactional_id": transaction_name(number), "transaction_timeout_ms": 60_000}
        await client.ask(ApiKey.INIT_PRODUCER_ID, 4, message(ApiKey.INIT_PRODUCER_ID, fields))
    await client.close()


def _detach_controller(broker: OneBroker) -> None:
    """Let the controller decide in a thread, so that its work is no step of the broker. Its
    decisions are not applied, so that each request finds the same metadata."""

    class Unchanging(FakeMetadata):
        def write(self, *records: MetadataRecord) -> Offset:
            return self.image.provenance.offset

    metadata = Unchanging()
    metadata.view = broker.metadata.view
    controllers = FakeControllers(metadata)

    def in_thread(name: str) -> Callable[..., Awaitable[Any]]:
        def call(request: Any, timeout_ms: int = 0) -> Awaitable[Any]:
            controllers.asked.clear()
            return asyncio.to_thread(asyncio.run, getattr(controllers, name)(request))

        return call

    for name in vars(Admin):
        if not name.startswith(("_", "describe")):
            setattr(broker.controllers, name, in_thread(name))
