"""Very large requests, derived from the schemas, and the longest event loop step that each causes.

A *flood* fills one array of a request, at any depth, in one of these ways:

    repeated    every row is the same
    distinct    the rows name different things, which exist as far as `large_state` has them
    everything  like distinct, but the other arrays are null, which asks for all that there is
    new         the rows name things that do not exist, and their own arrays are empty
    spread      like distinct, but the rows are spread over the rows of the enclosing array
"""

import asyncio
import socket
from collections.abc import Callable, Iterator
from copy import copy
from dataclasses import fields, is_dataclass, replace
from enum import StrEnum
from typing import Any, NamedTuple

from broker.api.metadata import REQUESTED_TOPICS_MAX
from broker.api.served import APIS
from klamm.common import event_loop
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import CONTROL_BYTES_MAX, REQUEST, message_layout
from klamm.protocol.layout import FieldLayout, StructLayout
from klamm.protocol.reader import ELEMENTS_MAX
from klamm.protocol.schema import Kind
from tests.deadline import wait_until
from tests.unit.broker.api import large_state
from tests.unit.broker.api.costly_requests import (
    GROUP_NAMES,
    NUMBERS,
    TOPIC_NAMES,
    Path,
    Requests,
    arrays,
    frame_of,
    has_ids,
)
from tests.unit.broker.api.one_broker import OneBroker

SPREAD_OVER = 1_000
"""Many APIs accept at most so many rows in their outermost array."""

OTHER_ELEMENTS_MAX = 20
"""Room for the elements of a request's other arrays."""

RESPONSE_TIMEOUT_S = 300


class Shape(StrEnum):
    REPEATED = "repeated"
    DISTINCT = "distinct"
    EVERYTHING = "everything"
    NEW = "new"
    SPREAD = "spread"


class Flood(NamedTuple):
    key: ApiKey
    version: int
    path: Path
    """Empty for a request without any large array."""
    shape: Shape

    def __str__(self) -> str:
        return f"v{self.version} {self.shape} {'.'.join(self.path)}".strip()


KEYS = sorted(map(ApiKey, APIS), key=lambda key: ("DELETE" in key.name, APIS[key].is_change, key))
"""All APIs. Those that change or delete what the others read come last."""


def floods_of(key: ApiKey) -> Iterator[Flood]:
    """List the floods of an API: for each array, in the latest version that has it, and in the
    latest one that names topics instead of giving their ids."""
    served = [version for version in key.versions if version >= APIS[key].min_version]
    yield Flood(key, served[-1], (), Shape.EVERYTHING)
    latest: dict[tuple[Path, bool], int] = {}
    for version in served:
        layout = message_layout(key, version, REQUEST)
        latest |= {(path, has_ids(layout)): version for path in arrays(layout)}
    for (path, _), version in latest.items():
        row = _array_at(message_layout(key, version, REQUEST), path).struct
        yield Flood(key, version, path, Shape.REPEATED)
        yield Flood(key, version, path, Shape.DISTINCT)
        if row is not None and any(field.is_array and field.is_nullable for field in row.fields):
            yield Flood(key, version, path, Shape.EVERYTHING)
        if row is not None and len(path) == 1 and APIS[key].is_change:
            yield Flood(key, version, path, Shape.NEW)
        if len(path) > 1:
            yield Flood(key, version, path, Shape.SPREAD)


def sizes_of(flood: Flood) -> list[int]:
    """List the numbers of rows at which a flood may cost the most: the most that are handled at
    once, each limit of the API, and the most that are read at all."""
    if not flood.path:
        return [1]
    api = APIS[flood.key]
    path = ".".join(flood.path)
    limits = {limit.maximum for limit in api.limits if path in limit.arrays}
    if flood.key is ApiKey.METADATA:
        limits.add(REQUESTED_TOPICS_MAX)
    return sorted({api.elements_at_once, *limits, ELEMENTS_MAX})


def frame_for(broker: OneBroker, flood: Flood, rows: int) -> bytes:
    """Encode a flood with so many rows, or fewer if a broker would not read such a request."""
    frame = frame_of(flood.key, flood.version, _request(broker, flood, rows))
    if len(frame) <= CONTROL_BYTES_MAX:
        return frame
    return frame_for(broker, flood, int(0.9 * rows * CONTROL_BYTES_MAX / len(frame)))


async def longest_step_s(broker: OneBroker, frame: bytes) -> float:
    """Send a request, and return the CPU time of the longest step until the broker has responded.

    The broker must run on a loop from `event_loop.new_event_loop`. The client runs in a thread, so
    that its own work is not measured.
    """
    await asyncio.sleep(0)  # Ends the step in which the caller has made the request.
    event_loop.reset_longest_step()
    await asyncio.to_thread(_exchange, broker.listeners.ports["PLAINTEXT"], frame)
    await wait_until(lambda: broker.listeners.count == 0)
    return event_loop.longest_step_s()


def _exchange(port: int, frame: bytes) -> None:
    with (
        socket.create_connection(("127.0.0.1", port), RESPONSE_TIMEOUT_S) as connection,
        connection.makefile("rb") as responses,
    ):
        connection.sendall(frame)
        responses.read(int.from_bytes(responses.read(4)))


def _request(broker: OneBroker, flood: Flood, rows: int) -> Any:
    requests = Requests(broker, flood.key, flood.version, _VALUES.get(flood.key))
    is_null = flood.shape is Shape.EVERYTHING
    request = requests.make(flood.path, "everything" if is_null else "repeated", 1)
    if not flood.path:
        return request
    layout = requests.layout
    if flood.shape is Shape.SPREAD:
        outer_rows = min(SPREAD_OVER, max(1, rows // 10))
        request = _filled(request, layout, flood.path, rows // outer_rows, flood.shape)
        return _filled(request, layout, flood.path[:-1], outer_rows, flood.shape)
    return _filled(request, layout, flood.path, rows, flood.shape)


def _filled(message: Any, layout: StructLayout, path: Path, count: int, shape: Shape) -> Any:
    """Copy a message, and multiply the first row of the array at `path`."""
    field = _array_at(layout, path[:1])
    row = getattr(message, field.name)[0]
    if len(path) > 1:
        assert field.struct is not None
        rows = [_filled(row, field.struct, path[1:], count, shape)]
        return replace(message, **{field.name: rows})
    first = 0
    if shape is Shape.NEW:
        assert field.struct is not None
        row = replace(row, **{inner.name: [] for inner in field.struct.fields if inner.is_array})
        first = ELEMENTS_MAX
    count = min(count, (ELEMENTS_MAX - OTHER_ELEMENTS_MAX) // (1 + _count_elements(row)))
    numbers = range(first, first + count)
    if shape is Shape.REPEATED:
        rows = [row] * count
    elif field.struct is None:
        rows = list(map(_namer(field) or _small_number, numbers))
    else:
        rows = _distinct(row, field.struct, numbers)
    return replace(message, **{field.name: rows})


def _small_number(number: int) -> int:
    """Return a number that fits into a field of any size."""
    return number % 100


def _distinct(row: Any, layout: StructLayout, numbers: range) -> list[Any]:
    rows = [copy(row) for _ in numbers]
    for field in layout.fields:
        if not field.is_array and (namer := _namer(field)) is not None:
            for number, own in enumerate(rows):
                setattr(own, field.name, namer(number))
    return rows


def _namer(field: FieldLayout) -> Callable[[int], object] | None:
    """Return what makes different values for a field; None if it does not identify anything."""
    if field.kind is Kind.UUID:
        return large_state.topic_id
    if field.kind is not Kind.STRING:
        return int if field.name in NUMBERS else None
    if field.name in TOPIC_NAMES or field.name == "resource_name":
        return large_state.topic_name
    if field.name in GROUP_NAMES:
        return large_state.group_name
    if field.name.startswith("transactional_id"):
        return large_state.transaction_name
    return None if field.name in _CONSTANT_STRINGS else large_state.user_name


_CONSTANT_STRINGS = {"host", "principal", "entity_type", "path"}

_ANY_ACL = {
    "resource_type_filter": 1,
    "pattern_type_filter": 1,
    "operation": 1,
    "permission_type": 1,
    **dict.fromkeys(("resource_name_filter", "principal_filter", "host_filter")),
}

_VALUES: dict[ApiKey, dict[str, Any]] = {
    ApiKey.METADATA: {"include_topic_authorized_operations": True},
    ApiKey.DESCRIBE_ACLS: _ANY_ACL,
    ApiKey.DELETE_ACLS: _ANY_ACL,
    ApiKey.DESCRIBE_CLIENT_QUOTAS: {"entity_type": "user", "match_type": 2, "match": None},
    ApiKey.ALTER_CLIENT_QUOTAS: {"entity_type": "user", "key": "producer_byte_rate", "value": 1},
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: {"mechanism": 1, "iterations": 4_096},
    ApiKey.CREATE_TOPICS: {"timeout_ms": 60_000},
    ApiKey.LIST_CONFIG_RESOURCES: {"resource_types": 2},
    ApiKey.UPDATE_FEATURES: {"upgrade_type": 1},
    ApiKey.CONSUMER_GROUP_HEARTBEAT: {"rebalance_timeout_ms": 60_000, "group_id": "flooded"},
}
"""What makes the requests of an API valid, or lets them match the most."""


def _array_at(layout: StructLayout, path: Path) -> FieldLayout:
    field = next(field for field in layout.fields if field.name == path[0])
    if len(path) == 1:
        return field
    assert field.struct is not None
    return _array_at(field.struct, path[1:])


def _count_elements(value: object) -> int:
    """Count the elements in all arrays of a message."""
    if isinstance(value, list):
        return len(value) + sum(map(_count_elements, value))
    if is_dataclass(value):
        return sum(_count_elements(getattr(value, field.name)) for field in fields(value))
    return 0
