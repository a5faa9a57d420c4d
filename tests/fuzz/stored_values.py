"""Stores odd values in every field, and checks that a controller can still do all its work.

    round n: the n-th value of every field ──▶ store ──▶ use ──▶ snapshot ──▶ restart ──▶ use

The fields come from the tables of config keys and quotas, and from the protos, so a new key or a
new string in a request is covered automatically. A new call needs a valid request in `_EXAMPLES`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache
from typing import Any, NamedTuple
from unittest.mock import AsyncMock, patch

import grpc
from google.protobuf import message_factory

from controller.quorum.quorum import Quorum
from klamm.config import dynamic_keys
from klamm.config.client_metrics_keys import CLIENT_METRICS_KEYS
from klamm.config.group_keys import GROUP_KEYS
from klamm.config.keys import KeyTable
from klamm.config.throttles import THROTTLES
from klamm.config.topic_keys import TOPIC_KEYS
from klamm.metadata import features, quotas
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.protocol.schema import STRING_BYTES_MAX
from klamm.v1 import admin_pb2
from tests.fuzz import whole_controller
from tests.fuzz.controller_requests import cluster
from tests.fuzz.odd_values import QUOTAS, TEXTS, odd_values
from tests.fuzz.whole_controller import CLUSTER_ID, NODE_ID, Call, WholeController
from tests.grpc_calls import calls_of

TOPIC = "orders"
GROUP = "workers"
SUBSCRIPTION = "metrics"

DEFAULT_RESPONSE_BYTES_MAX = 4 * 1024 * 1024
"""The most that a gRPC client accepts by default."""

_METHODS = {method.name: method for method in calls_of()}
_READS = [name for name in _METHODS if name.startswith(("Describe", "List", "Find", "Backup"))]

_BROKER_KEYS = {
    name: key
    for name in sorted({*dynamic_keys.DYNAMIC_KEYS, *THROTTLES})
    if (key := dynamic_keys.key_of(name)) is not None
}
RESOURCES: Mapping[tuple[ResourceType, str], KeyTable] = {
    (ResourceType.TOPIC, TOPIC): TOPIC_KEYS,
    (ResourceType.BROKER, ""): _BROKER_KEYS,
    (ResourceType.BROKER, "1"): _BROKER_KEYS,
    (ResourceType.GROUP, GROUP): GROUP_KEYS,
    (ResourceType.CLIENT_METRICS, SUBSCRIPTION): CLIENT_METRICS_KEYS,
}
"""The resources whose configs get odd values, with their keys."""


class Change(NamedTuple):
    """Requests of which the last has an odd value in one field. The others prepare for it."""

    field: str
    value: object
    requests: Sequence[Any]


def request(name: str, /, **fields: Any) -> Any:
    """A request of the call with this name."""
    return message_factory.GetMessageClass(_METHODS[name].input_type)(**fields)


async def send(controller: WholeController, message: Any) -> Call:
    method = _METHODS[message.DESCRIPTOR.name.removesuffix("Request")]
    return await controller.call(method, message.SerializeToString())


# ── A valid request of each call ──────────────────────────────────────────────────────────────


def _endpoint(number: int) -> dict[str, object]:
    return {"name": "PLAINTEXT", "host": "127.0.0.1", "port": 10_000 + number}


def _create(number: int) -> Any:
    topic = {"name": f"t{number}", "assignments": [{"broker_ids": (1, 2)}]}
    return request("CreateTopics", topics=[topic])


def _reassign(number: int) -> Any:
    move = {"topic": f"t{number}", "replicas": {"broker_ids": (2, 1)}}
    return request("AlterPartitionReassignments", partitions=[move])


def _register(number: int) -> Any:
    return request(
        "RegisterBroker",
        cluster_id=CLUSTER_ID,
        broker_id=1_000 + number,
        incarnation_id=number.to_bytes(16),
        endpoints=[_endpoint(number)],
        features=[feature._asdict() for feature in features.supported()],
    )


def _set_config(kind: ResourceType, name: str, key: str, value: str) -> Any:
    alteration = {"key": key, "operation": admin_pb2.ALTER_CONFIG_OPERATION_SET, "value": value}
    resource = {"resource_type": kind, "resource_name": name, "alterations": [alteration]}
    return request("IncrementalAlterConfigs", resources=[resource])


def _set_quota(kind: str, name: str, key: str, value: float) -> Any:
    entity = {
        "parts": [{"type": kind, "name": name}],
        "alterations": [{"key": key, "value": value}],
    }
    return request("AlterClientQuotas", entities=[entity])


def _add_acl(number: int) -> Any:
    acl = {"resource_name": f"g{number}", "principal": "User:*", "host": "*"}
    allow_all_on_prefix = {"resource_type": 3, "pattern_type": 4, "operation": 2, "permission": 3}
    return request("AlterAcls", added=[acl | allow_all_on_prefix])


def _add_user(number: int) -> Any:
    secrets = dict.fromkeys(("salt", "stored_key", "server_key"), bytes(32))
    credential = {"user": f"u{number}", "mechanism": 1, "iterations": 4_096, **secrets}
    return request("AlterUserScramCredentials", credentials=[credential])


def _set_feature(level: int, upgrade_type: int) -> Any:
    update = {"feature": "transaction.version", "level": level, "upgrade_type": upgrade_type}
    return request("UpdateFeatures", updates=[update])


_EXAMPLES: Sequence[Callable[[int], list[Any]]] = (
    lambda number: [_create(number)],
    lambda number: [_create(number), request("DeleteTopics", topics=[{"name": f"t{number}"}])],
    lambda number: [
        _create(number),
        request("CreatePartitions", topics=[{"name": f"t{number}", "num_partitions": 2}]),
    ],
    lambda number: [_create(number), _reassign(number)],
    lambda number: [
        _create(number),
        request("ChangeReplicationFactor", topic=f"t{number}", replication_factor=1),
    ],
    lambda number: [
        _create(number),
        _reassign(number),
        request("ElectLeaders", election_type=1, partitions=[{"topic": f"t{number}"}]),
    ],
    lambda number: [_set_config(ResourceType.BROKER, "", f"plugin.{number}", "on")],
    lambda number: [_set_config(ResourceType.GROUP, f"g{number}", "share.session.timeout.ms", "9")],
    lambda number: [_set_quota(quotas.USER, f"u{number}", quotas.PRODUCER_BYTE_RATE, 1)],
    lambda number: [_add_acl(number)],
    lambda number: [_add_user(number)],
    lambda _: [
        _set_feature(1, admin_pb2.FEATURE_UPGRADE_TYPE_SAFE_DOWNGRADE),
        _set_feature(2, admin_pb2.FEATURE_UPGRADE_TYPE_UPGRADE),
    ],
    lambda number: [_register(number)],
    lambda number: [_register(number), request("UnregisterBroker", broker_id=1_000 + number)],
    lambda number: [
        request("ChangeVoters", update={"voter_id": NODE_ID, "endpoint": _endpoint(number)})
    ],
)
"""Each returns requests that change the log, and that do not interfere with those for another
number. The last request is the example."""

_ONLY_IDS = {"AlterPartition", "ReportLostReplicas"}
"""These calls have no strings, and no bytes but the ids of existing topics."""


def examples() -> list[Change]:
    """A valid request of each call that can write strings or bytes to the log."""
    made = [example(number) for number, example in enumerate(_EXAMPLES)]
    return [Change(requests[-1].DESCRIPTOR.name, None, requests) for requests in made]


def calls_without_example() -> set[str]:
    covered = {change.field.removesuffix("Request") for change in examples()}
    return {
        name
        for name, method in _METHODS.items()
        if method.containing_service.name in ("AdminService", "ControllerService")
        and any(_paths_to_text(method.input_type))
    } - (covered | _ONLY_IDS)


# ── Odd values in every field ─────────────────────────────────────────────────────────────────


def _paths_to_text(descriptor: Any) -> Iterator[tuple[Any, ...]]:
    """The fields that lead to each string or bytes in a message. A map counts as one field."""
    for field in descriptor.fields:
        if field.type in (field.TYPE_STRING, field.TYPE_BYTES) or _is_map(field):
            yield (field,)
        elif field.message_type is not None:
            yield from ((field, *rest) for rest in _paths_to_text(field.message_type))


def _is_map(field: Any) -> bool:
    return field.message_type is not None and field.message_type.GetOptions().map_entry


def _put(message: Any, path: Sequence[Any], text: str) -> None:
    *parents, field = path
    for parent in parents:
        message = getattr(message, parent.name)
        if parent.is_repeated:
            message = message[0] if message else message.add()
    value = text.encode() if field.type == field.TYPE_BYTES else text
    if _is_map(field):
        getattr(message, field.name)[value] = value
    elif field.is_repeated:
        getattr(message, field.name).append(value)
    elif field.name == "principal":
        message.principal = f"User:{text}"
    else:
        setattr(message, field.name, value)


def _texts_of_round(index: int) -> Iterator[Change]:
    fields = [
        (example, path)
        for example in _EXAMPLES
        for path in _paths_to_text(example(0)[-1].DESCRIPTOR)
    ]
    for text in TEXTS[index : index + 1]:
        for number, (example, path) in enumerate(fields):
            requests = example(number)
            _put(requests[-1], path, text)
            names = (requests[-1].DESCRIPTOR.name, *(field.name for field in path))
            yield Change(".".join(names), text, requests)


@cache
def _configs_and_quotas() -> Mapping[int, list[Change]]:
    """The changes of each round, by its index."""
    rounds = defaultdict[int, list[Change]](list)
    for (kind, name), keys in RESOURCES.items():
        for key in keys.values():
            for index, text in enumerate(odd_values(key)):
                requests = [_set_config(kind, name, key.name, text)]
                rounds[index].append(Change(f"{kind.name} {name!r} {key.name}", text, requests))
    for quota in sorted(quotas.CLIENT_QUOTAS | quotas.IP_QUOTAS):
        entity = quotas.IP if quota in quotas.IP_QUOTAS else quotas.USER
        for index, limit in enumerate(QUOTAS):
            requests = [_set_quota(entity, quotas.DEFAULT, quota, limit)]
            rounds[index].append(Change(quota, limit, requests))
    return rounds


ROUNDS = range(max(len(odd_values(key)) for keys in RESOURCES.values() for key in keys.values()))


def changes_of_round(index: int) -> list[Change]:
    """One odd value for each field that has this many. Configs and quotas come last, because they
    could make the controller reject the other changes."""
    return [*_texts_of_round(index), *_configs_and_quotas()[index]]


# ── Storing and using them ────────────────────────────────────────────────────────────────────


class Stored(NamedTuple):
    image: MetadataImage
    """The metadata right after the changes."""
    accepted: list[Change]


def store_and_use(changes: Sequence[Change]) -> Stored:
    """Send the changes to a controller. Then use it, restart it from a snapshot, and use it again.

    Raises:
        Exception: Something has failed in the controller, or it has stored too long a value.
    """

    async def store(controller: WholeController) -> Stored:
        # With an offline partition, some values would be used in the decision that stores them.
        await send(controller, request("DeleteTopics", topics=[{"name": "offline"}]))
        accepted = []
        for change in changes:
            *preparations, odd_request = change.requests
            for preparation in preparations:
                await send(controller, preparation)
            before = controller.image
            await send(controller, odd_request)
            if controller.image is not before:
                accepted.append(change)
        stored = Stored(controller.image, accepted)
        await _use(controller)
        await controller.write_snapshot()
        return stored

    files = cluster().files.clone()
    with patch.object(Quorum, "check_endpoint", AsyncMock()):  # Nothing is reachable.
        stored = whole_controller.run(files, store)
    whole_controller.run(files.clone(), _use)
    disk = b"".join(files.snapshot().values())
    for text in {change.value for change in changes if isinstance(change.value, str)}:
        is_too_long = len(text.encode()) > STRING_BYTES_MAX
        assert not (is_too_long and text.encode() in disk), "a stored string is too long for Kafka"
    return stored


async def _use(controller: WholeController) -> None:
    """Unfence the brokers, create and elect partitions, read everything, and fence the brokers."""
    for broker in controller.image.brokers.values():
        epoch = broker.broker_epoch
        fields = {"broker_id": broker.broker_id, "broker_epoch": epoch, "applied_offset": epoch + 1}
        await send(controller, request("Session", **fields))
    name = f"new-{controller.image.provenance.offset}"
    topic = {"name": name, "num_partitions": 3, "replication_factor": 2}
    await send(controller, request("CreateTopics", topics=[topic], charge={"client_id": "c"}))
    await send(controller, request("ElectLeaders", election_type=1, all=True))
    for read in (*map(request, _READS), request("DescribeTopics", with_effective_configs=True)):
        call = await send(controller, read)
        assert call.code is grpc.StatusCode.OK, read.DESCRIPTOR.name
        assert max(map(len, call.responses)) <= DEFAULT_RESPONSE_BYTES_MAX, read.DESCRIPTOR.name
    async with asyncio.timeout(60):
        while not all(broker.fenced for broker in controller.image.brokers.values()):
            await asyncio.sleep(0.5)


def culprits(changes: Sequence[Change]) -> Sequence[Change]:
    """Narrow down changes that make `store_and_use` fail, by bisection."""
    middle = len(changes) // 2
    for half in (changes[:middle], changes[middle:]) if middle else ():
        try:
            store_and_use(half)
        except Exception:
            return culprits(half)
    return changes


@cache
def stored_in_round(index: int) -> Stored:
    """Run a round.

    Raises:
        Exception: As `store_and_use`, with a note that names the field and the value.
    """
    changes = changes_of_round(index)
    try:
        return store_and_use(changes)
    except Exception as error:
        for change in culprits(changes)[:10]:
            error.add_note(f"caused by {change.field} = {ascii(change.value)[-60:]}")
        raise
