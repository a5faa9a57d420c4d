"""Random messages of any API, version and direction, generated from the codec's tables.

Extreme values are frequent: null, empty, the lengths around a change of their encoding, and the
limits of each integer. kio accepts fewer error codes and timestamps than the protocol allows, so
values are within its limits.
"""

from collections.abc import Callable, Iterable
from random import Random
from struct import calcsize
from typing import Any
from uuid import UUID

import pytest

from klamm.protocol.api import ApiKey
from klamm.protocol.codec import REQUEST, RESPONSE, message_layout
from klamm.protocol.layout import DefaultFactory, FieldLayout, StructLayout
from klamm.protocol.schema import FIRST_OWN_TAG, ZERO_UUID, Kind, Outgoing

NOT_IN_KAFKA_PYTHON = frozenset(
    {
        ApiKey.CREATE_DELEGATION_TOKEN,
        ApiKey.RENEW_DELEGATION_TOKEN,
        ApiKey.EXPIRE_DELEGATION_TOKEN,
        ApiKey.DESCRIBE_DELEGATION_TOKEN,
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        ApiKey.UNREGISTER_BROKER,
        ApiKey.ADD_RAFT_VOTER,
        ApiKey.REMOVE_RAFT_VOTER,
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_DESCRIBE,
        ApiKey.SHARE_FETCH,
        ApiKey.SHARE_ACKNOWLEDGE,
        ApiKey.READ_SHARE_GROUP_STATE,
        ApiKey.WRITE_SHARE_GROUP_STATE,
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
    }
)
"""APIs that kafka-python does not define, but kio does."""

EVERY_MESSAGE = [
    (key, version, direction)
    for key in ApiKey
    for version in key.versions
    for direction in (REQUEST, RESPONSE)
]

LATER = frozenset(
    {(ApiKey.API_VERSIONS, 5), (ApiKey.DELETE_GROUPS, 3), (ApiKey.TXN_OFFSET_COMMIT, 6)}
)
"""Versions of Kafka 4.4 that kafka-python and kio lack; see
`test_messages_have_the_same_bytes_as_in_kafka`."""

Check = Callable[[ApiKey, int, str], None]
"""A test of an API, a version and a direction."""


def in_all_versions(messages: Iterable[tuple[ApiKey, int, str]]) -> Callable[[Check], Any]:
    """Runs a test with these messages: once for each API and direction, for all versions. Most
    checks take less time than pytest needs for a test."""
    versions: dict[tuple[ApiKey, str], list[int]] = {}
    for api_key, version, direction in messages:
        versions.setdefault((api_key, direction), []).append(version)

    def decorate(check: Check) -> Any:
        def test(api_key: ApiKey, direction: str) -> None:
            for version in versions[api_key, direction]:
                try:
                    check(api_key, version, direction)
                except BaseException as error:
                    error.add_note(f"in version {version}")
                    raise

        test.__name__ = check.__name__
        test.__doc__ = check.__doc__
        test.__module__ = check.__module__
        return pytest.mark.parametrize(("api_key", "direction"), list(versions))(test)

    return decorate


TEXTS = ("", "a", "orders", "käfer-☃", "x" * 126, "x" * 127, "x" * 128, "y" * 300)
TIMES_MS = (0, 1, 500, 86_400_000)
ERROR_CODES = range(-1, 120)


def random_message(api_key: int, version: int, direction: str, random: Random) -> Any:
    return random_struct(message_layout(api_key, version, direction), random)


def random_struct(layout: StructLayout, random: Random) -> Any:
    values = {field.name: random_value(field, random) for field in layout.fields}
    for field in kafkas_tagged(layout):
        if random.random() < 0.5:
            values[field.name] = tagged_value(field, random)
    return layout.cls(**values)


def kafkas_tagged(layout: StructLayout) -> list[FieldLayout]:
    """The tagged fields without Klamm's own, which other implementations do not have."""
    return [field for field in layout.tagged if field.tag in range(FIRST_OWN_TAG)]


def tagged_value(field: FieldLayout, random: Random) -> Any:
    """Not the default, because implementations may omit this or not."""
    while True:
        value = random_value(field, random)
        default = (
            field.default.make() if isinstance(field.default, DefaultFactory) else field.default
        )
        if value == default or (
            field.struct and not field.is_array and value == field.struct.cls()
        ):
            continue
        return value


def random_value(field: FieldLayout, random: Random) -> Any:
    if field.is_nullable and random.random() < 0.25:
        return None
    if not field.is_array:
        return random_element(field, random)
    counts = (0, 1, 2, 3) if field.kind is Kind.STRUCT else (0, 1, 2, 3, 127, 200)
    return [random_element(field, random) for _ in range(random.choice(counts))]


def random_element(field: FieldLayout, random: Random) -> Any:
    match field.kind:
        case Kind.STRUCT:
            assert field.struct is not None
            return random_struct(field.struct, random)
        case Kind.BOOL:
            return random.random() < 0.5
        case Kind.STRING:
            return random.choice(TEXTS)
        case Kind.BYTES | Kind.RECORDS:
            return random.randbytes(random.choice((0, 1, 61, 127, 128, 300, 2_000)))
        case Kind.UUID:
            return random.choice((ZERO_UUID, UUID(int=random.getrandbits(128))))
        case Kind.FLOAT64:
            return random.choice((0.0, -1.5, random.random()))
        case _:
            return random_integer(field, random)


def random_integer(field: FieldLayout, random: Random) -> int:
    if "error_code" in field.name:
        return random.choice(ERROR_CODES)
    if "time" in field.name or field.name.endswith("_ms"):
        return random.choice(TIMES_MS)
    bits = calcsize(field.kind.value) * 8
    if field.kind is Kind.UINT16:
        return random.choice((0, 1, 9092, 0xFFFF))
    top = 1 << (bits - 1)
    return random.choice((-top, -1, 0, 1, top - 1, random.randrange(-top, top)))


def joined(buffers: Iterable[Outgoing]) -> bytes:
    return b"".join(map(bytes, buffers))
