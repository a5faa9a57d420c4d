"""Requests that are made to cost much, derived from the schemas; and what they cost.

    repeated    one array names the same thing many times
    everything  the same, with null in the arrays within, which asks for all that there is
    numbered    one array names many things, in a topic with a long name
    refused     the same in a request whose own names, such as that of its group, are long
    long        one array names many things, each with a name that is as long as possible

All other fields name what `prepare` has created, so that handlers have something to work on.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

from broker import records_thread
from klamm.common.errors import ErrorCode
from klamm.metadata.access import AclOperation, AclResourceType, PatternType, Permission
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, encode_request, message_layout
from klamm.protocol.header import request_frame
from klamm.protocol.layout import FieldLayout, StructLayout
from klamm.protocol.schema import STRING_BYTES_MAX, ZERO_UUID, Kind
from tests.costs import Cost, measured
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.broker.api.asking import message
from tests.unit.broker.api.one_broker import ME, OneBroker, RawClient, write_topic
from tests.unit.broker.api.worlds import batch, partition_image

TOPIC = "orders"
PARTITIONS = 40
COUNTS = {"repeated": 60, "everything": 60, "numbered": 60, "refused": 60, "long": 5}
"""The elements of the array, for each kind of request."""

QUOTED_CHARACTERS = 1_000
"""A name of this length adds little to a request, but much to each error that quotes it."""

TOPIC_NAMES = {"name", "topic", "topic_name", "topic_names", "subscribed_topic_names"}
GROUP_NAMES = {"group_id", "group_ids", "groups", "groups_names", "key", "coordinator_keys"}
NUMBERS = {"index", "partition", "partition_index", "partitions", "partition_indexes"}
_USUAL = {
    "acks": 1,
    "replica_id": -1,
    "session_epoch": 0,
    "max_wait_ms": 0,
    "timeout_ms": 1,
    "max_bytes": 2**30,
    "partition_max_bytes": 2**30,
    "max_records": 1_000,
    "session_timeout_ms": 60_000,
    "rebalance_timeout_ms": 1,
    "transaction_timeout_ms": 60_000,
    "num_partitions": 1,
    "replication_factor": 1,
    "include_synonyms": True,
    "include_documentation": True,
    "protocol_type": "consumer",
    "resource_type": ResourceType.TOPIC,
    "resource_name": TOPIC,
    "transactional_id": "billing",
    "transactional_ids": "billing",
}
_OF_AN_ACL = {
    "resource_type": AclResourceType.TOPIC,
    "resource_pattern_type": PatternType.LITERAL,
    "principal": "User:alice",
    "host": "*",
    "operation": AclOperation.READ,
    "permission_type": Permission.ALLOW,
}
_OF_API: dict[ApiKey, dict[str, Any]] = {
    ApiKey.PRODUCE: {"transactional_id": None},
    ApiKey.CREATE_ACLS: _OF_AN_ACL,
    ApiKey.JOIN_GROUP: {"group_id": "classic", "member_id": ""},
    ApiKey.OFFSET_COMMIT: {"group_id": "idle", "member_id": ""},
    ApiKey.OFFSET_FETCH: {"group_id": "idle"},
    ApiKey.OFFSET_DELETE: {"group_id": "idle"},
}

Path = tuple[str, ...]
"""The names of the fields that lead to an array."""


def arrays(layout: StructLayout) -> Iterator[Path]:
    """All arrays of a message, also nested ones."""
    for field in layout.fields:
        if field.is_array:
            yield (field.name,)
        if field.struct is not None:
            yield from ((field.name, *rest) for rest in arrays(field.struct))


def has_ids(layout: StructLayout) -> bool:
    return any(
        field.kind is Kind.UUID or (field.struct is not None and has_ids(field.struct))
        for field in layout.fields
    )


class Requests:
    """Makes the requests of one API and version."""

    def __init__(
        self, broker: OneBroker, key: ApiKey, version: int, values: Mapping[str, Any] | None = None
    ) -> None:
        """`values` replace the usual ones of fields with these names, at any depth."""
        self.layout = message_layout(key, version, REQUEST)
        self._topic_id = broker.metadata.image.topics.by_name.get(TOPIC, ZERO_UUID)
        group = "share" if "SHARE" in key.name else "consumer"
        self._usual = {
            **dict.fromkeys(TOPIC_NAMES, TOPIC),
            **dict.fromkeys(GROUP_NAMES, group),
            **_USUAL,
            **_OF_API.get(key, {}),
            **(values or {}),
        }
        if key is ApiKey.JOIN_GROUP and version == 0:
            # This version has no rebalance timeout, so each join waits a whole session timeout for
            # the previous member. Use the shortest one that a broker accepts.
            self._usual["session_timeout_ms"] = 6_000

    def make(self, path: Path, kind: str, count: int) -> Any:
        """A request with `count` elements in one array, and one in all others."""
        return self._struct(self.layout, path, kind, count, 0)

    def _struct(self, layout: StructLayout, path: Path, kind: str, count: int, number: int) -> Any:
        values: dict[str, Any] = {}
        if layout is self.layout:
            length = QUOTED_CHARACTERS if kind == "refused" else 0
        elif path:
            length = QUOTED_CHARACTERS if kind == "numbered" else 0
        else:
            length = STRING_BYTES_MAX if kind == "long" else 0
        for field in layout.fields:
            rest = path[1:] if path[:1] == (field.name,) else None
            if kind == "everything" and rest is None and field.is_array and field.is_nullable:
                values[field.name] = None
                continue
            numbers = [number]
            if rest == ():
                numbers = [0] * count if kind in ("repeated", "everything") else [*range(count)]
            elements = []
            for own in numbers:
                if field.struct is None:
                    of_element = STRING_BYTES_MAX if kind == "long" else 0
                    elements.append(self._value(field, own, of_element if rest == () else length))
                elif rest is None:
                    elements.append(self._struct(field.struct, (), "repeated", 1, 0))
                else:
                    elements.append(self._struct(field.struct, rest, kind, count, own))
            values[field.name] = elements if field.is_array else elements[0]
        return layout.cls(**values)

    def _value(self, field: FieldLayout, number: int, length: int) -> Any:
        """`length`: that of a string; 0 for the usual one."""
        if field.kind is Kind.STRING and length:
            return f"{number}-".ljust(length, "x")
        if field.kind is Kind.UUID:
            return self._topic_id
        if field.kind is Kind.RECORDS:
            return batch(b"x")
        if field.name in NUMBERS:
            return self._usual.get(field.name, number)
        if field.name in self._usual:
            return self._usual[field.name]
        if field.is_array or field.default == "":
            return "m" if field.kind is Kind.STRING else number % 100
        return field.default


async def prepare(broker: OneBroker) -> None:
    """Create a topic with records, groups with members and offsets, and an open transaction."""
    partitions = range(PARTITIONS)
    write_topic(broker, TOPIC, *(partition_image(at, replicas=(ME,)) for at in partitions))
    client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])

    async def ask(key: ApiKey, version: int, /, **fields: Any) -> Any:
        """Ask until the coordinators have loaded their partitions."""
        async with asyncio.timeout(DEADLINE_S):
            while True:
                response = await client.ask(key, version, message(key, fields))
                codes = repr(response).split("error_code=")[1:]
                if all(code.startswith(f"{ErrorCode.NONE:d}") for code in codes):
                    return response

    for key_type in (0, 1):
        await ask(ApiKey.FIND_COORDINATOR, 1, key="any", key_type=key_type)
    rows = [{"index": 0, "records": batch(bytes(20_000))}]
    await ask(ApiKey.PRODUCE, 8, acks=1, topic_data=[{"name": TOPIC, "partition_data": rows}])
    for number in range(10):
        member = {"member_id": f"m{number}", "subscribed_topic_names": [TOPIC]}
        await ask(ApiKey.SHARE_GROUP_HEARTBEAT, 1, group_id="share", **member)
        member |= {"rebalance_timeout_ms": 60_000, "topic_partitions": []}  # type: ignore[dict-item]
        await ask(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, group_id="consumer", **member)
    offsets = [{"partition_index": at, "committed_metadata": "x" * 4_000} for at in partitions]
    await ask(
        ApiKey.OFFSET_COMMIT, 8, group_id="idle", topics=[{"name": TOPIC, "partitions": offsets}]
    )
    billing = {"transactional_id": "billing", "transaction_timeout_ms": 60_000}
    producer = await ask(ApiKey.INIT_PRODUCER_ID, 4, **billing)
    await ask(
        ApiKey.ADD_PARTITIONS_TO_TXN,
        3,
        v3_and_below_transactional_id="billing",
        v3_and_below_producer_id=producer.producer_id,
        v3_and_below_producer_epoch=producer.producer_epoch,
        v3_and_below_topics=[{"name": TOPIC, "partitions": list(partitions)}],
    )
    for number in range(50):
        rows = [{"index": 0, "records": batch(b"x", producer_id=number, **_FIRST_BATCH)}]
        await ask(ApiKey.PRODUCE, 8, acks=1, topic_data=[{"name": TOPIC, "partition_data": rows}])
    await client.close()


_FIRST_BATCH = {"producer_epoch": 0, "base_sequence": 0}


async def exchange(broker: OneBroker, frame: bytes) -> int:
    """Send a request on a new connection, and disconnect. Returns the size of the response."""
    client = await RawClient.connect(broker.listeners.ports["PLAINTEXT"])
    client.writer.write(frame)
    response_bytes = 0
    with suppress(asyncio.IncompleteReadError, ConnectionError):
        response_bytes = len(await client.receive())
    await client.close()
    await wait_until(lambda: broker.listeners.count == 0)
    broker.controllers.asked.clear()
    await records_thread.run(int)  # The thread lets go of its last work.
    return response_bytes


def frame_of(key: ApiKey, version: int, request: object) -> bytes:
    body = encode_request(key, version, request)
    return b"".join(request_frame(key, version, 1, "test", body))


async def cost_of(broker: OneBroker, key: ApiKey, version: int, request: object) -> Cost:
    frame = frame_of(key, version, request)
    return await measured(len(frame), exchange(broker, frame))
