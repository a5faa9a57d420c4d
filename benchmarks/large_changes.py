"""The part of `longest_steps_kafka` that applies large changes of the metadata to a real broker."""

import asyncio
from collections.abc import Iterator
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from benchmarks.results import Results, Row, Table, Unit
from benchmarks.systems import longest_step_at_s
from klamm.metadata.access import AclOperation, AclResourceType, PatternType, Permission
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.results import error_finder
from klamm.security.principals import ANONYMOUS
from klamm_tools.testing import Cluster
from tests.deadline import DEADLINE_MS
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.large_state import AUTHORIZER, group_name, topic_name, user_name
from tests.unit.broker.api.one_broker import RawClient

CONFIG = {"authorizer.class.name": AUTHORIZER, "super.users": ANONYMOUS}

REQUESTS = 10
"""How many requests make each kind of change. Each has the most rows that its API accepts."""

LONG_LIST = ",".join(f"{number}:1" for number in range(4_000))
"""Throttled replicas, with nearly the most characters that a config value may have."""

LONG_LISTS_AT_ONCE = 30
"""So many fit into a request to the controllers."""

Fields = dict[str, Any]


class Change(NamedTuple):
    what: str
    key: ApiKey
    requests: list[Fields]


def measure(*, is_small: bool) -> Table:
    """Make each change, and note the broker's longest step up to then."""
    changes = list(_changes(2 if is_small else 1_000))
    results = Results("Klamm")
    with (
        results.part("large changes"),
        TemporaryDirectory() as directory,  # Without one, the nodes would skip fsync.
        Cluster(brokers=2, config=CONFIG, directory=directory) as cluster,
    ):
        for change in changes:
            asyncio.run(_make(cluster, change))
            step_s = longest_step_at_s(cluster.layout.brokers[0].http_port)
            results.note(Row(change.what, Unit.MILLISECONDS), 1_000 * step_s)
    rows = [Row(change.what, Unit.MILLISECONDS) for change in changes]
    return Table("longest step so far, after", rows, [results])


async def _make(cluster: Cluster, change: Change) -> None:
    client = await RawClient.connect(cluster.layout.brokers[0].port)
    key = change.key
    for fields in change.requests:
        response = await client.ask(key, key.max_version, message(key, fields))
        if error_finder(key, key.max_version)(response):
            raise RuntimeError(f"{change.what} failed: {response!s:.500}")
    await client.close()


def _changes(rows: int) -> Iterator[Change]:
    batches = [range(begin, begin + rows) for begin in range(0, REQUESTS * rows, rows)]
    yield Change(
        "creating ACLs",
        ApiKey.CREATE_ACLS,
        [{"creations": list(map(_acl, numbers))} for numbers in batches],
    )
    yield Change(
        "setting quotas",
        ApiKey.ALTER_CLIENT_QUOTAS,
        [{"entries": list(map(_quota, numbers))} for numbers in batches],
    )
    yield Change(
        "creating users",
        ApiKey.ALTER_USER_SCRAM_CREDENTIALS,
        [{"upsertions": list(map(_user, numbers))} for numbers in batches],
    )
    groups = [list(map(group_name, numbers)) for numbers in batches]
    yield _configs("groups", ResourceType.GROUP, groups, "consumer.session.timeout.ms", "50000")
    topics = [list(map(topic_name, numbers)) for numbers in batches]
    yield Change(
        "creating topics",
        ApiKey.CREATE_TOPICS,
        [{"topics": list(map(_topic, names)), "timeout_ms": DEADLINE_MS} for names in topics],
    )
    yield _configs("topics", ResourceType.TOPIC, topics, "retention.ms", "1000000")
    begins = range(0, rows, LONG_LISTS_AT_ONCE)
    throttled = [topics[0][begin : begin + LONG_LISTS_AT_ONCE] for begin in begins]
    replicas_key = "leader.replication.throttled.replicas"
    yield _configs("topics", ResourceType.TOPIC, throttled, replicas_key, LONG_LIST)
    for key in ("leader.replication.throttled.rate", "log.retention.ms"):
        yield _configs("all brokers", ResourceType.BROKER, [[""]], key, "2000000")
    anything = dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter"))
    kinds = ("resource_type_filter", "pattern_type_filter", "operation", "permission_type")
    filters = [anything | dict.fromkeys(kinds, AclOperation.ANY)]
    yield Change("deleting all ACLs", ApiKey.DELETE_ACLS, [{"filters": filters}])
    yield Change(
        "deleting topics",
        ApiKey.DELETE_TOPICS,
        [
            {"topics": [{"name": name} for name in names], "timeout_ms": DEADLINE_MS}
            for names in topics
        ],
    )


def _configs(of: str, kind: ResourceType, batches: list[list[str]], key: str, value: str) -> Change:
    fields = {"resource_type": kind, "configs": [{"name": key, "value": value}]}
    return Change(
        f"setting {key} of {of}",
        ApiKey.INCREMENTAL_ALTER_CONFIGS,
        [{"resources": [{"resource_name": name, **fields} for name in names]} for names in batches],
    )


def _acl(number: int) -> Fields:
    return {
        "resource_type": AclResourceType.TOPIC,
        "resource_name": topic_name(number),
        "resource_pattern_type": PatternType.PREFIXED,
        "principal": f"User:{user_name(number)}",
        "host": "*",
        "operation": AclOperation.READ,
        "permission_type": Permission.ALLOW,
    }


def _quota(number: int) -> Fields:
    return {
        "entity": [{"entity_type": "ip", "entity_name": f"10.0.{number // 256}.{number % 256}"}],
        "ops": [{"key": "connection_creation_rate", "value": 100.0}],
    }


def _user(number: int) -> Fields:
    secrets = {"salt": bytes(16), "salted_password": bytes(32)}
    return {"name": user_name(number), "mechanism": 1, "iterations": 4_096, **secrets}


def _topic(name: str) -> Fields:
    return {"name": name, "num_partitions": 1, "replication_factor": 1}
