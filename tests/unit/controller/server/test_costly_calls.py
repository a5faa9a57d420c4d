"""A small call cannot cost much. The requests are derived from the protos: one list repeats an
element, or has elements with long names; or the request's own strings are long."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import UUID

import grpc.aio
import pytest
from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor

from controller.plan.decision import Decision
from klamm.common.ids import NodeId, TopicId
from klamm.metadata.records import (
    Cause,
    PartitionRecord,
    RegisterBrokerRecord,
    TopicRecord,
)
from tests.costs import Cost, measured, quick_collections
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.grpc_calls import SERVICES
from tests.unit.broker.api.worlds import partition_image
from tests.unit.controller.server.secured import CLUSTER_ID, secured

TOPIC_ID = TopicId(UUID(int=1))
COUNT = 100
LONG_COUNT = 25
LONG_CHARACTERS = 30_000

CALLS_FOR_AN_ELEMENT = 400
CALLS_BESIDES = 30_000
CALLS_IN_A_SECOND = 10_000
"""A controller's timers run meanwhile, and make half as many."""
RESULT_BYTES = 320
KEPT_BYTES = 500_000
"""Less than the long names of a request. Code that runs for the first time keeps up to 160 KB."""

_USUAL = {
    "name": "orders",
    "names": "orders",
    "topic": "orders",
    "topics": "orders",
    "resource_name": "orders",
    "topic_id": TOPIC_ID.bytes,
    "cluster_id": CLUSTER_ID,
    "resource_type": 2,
    "broker_id": 1,
    "allow_stale": True,
    "validate_only": True,
}

FieldPath = tuple[str, ...]


def is_list(field: Any) -> bool:
    is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
    return bool(field.is_repeated) and not is_map


def lists(descriptor: Any) -> Iterator[FieldPath]:
    for field in descriptor.fields:
        if is_list(field):
            yield (field.name,)
            if field.message_type is not None:
                yield from ((field.name, *rest) for rest in lists(field.message_type))


def fields_of(descriptor: Any, path: FieldPath, count: int, long_name: str) -> dict[str, Any]:
    """A message with `count` elements in the list at `path`. At the end of the path, strings are
    `long_name`, unless that is empty."""
    fields: dict[str, Any] = {}
    for field in descriptor.fields:
        is_on_path = path[:1] == (field.name,)
        is_long = bool(long_name) and (not path or (is_on_path and len(path) == 1))
        if field.is_repeated and not is_on_path:
            continue
        if field.message_type is not None and is_on_path:
            value: Any = fields_of(field.message_type, path[1:], count, long_name)
        elif field.type == FieldDescriptor.TYPE_STRING and is_long:
            value = long_name
        elif field.message_type is None and field.name in _USUAL:
            value = _USUAL[field.name]
        elif is_on_path:
            value = field.default_value or {FieldDescriptor.TYPE_STRING: "x"}.get(field.type, 0)
            value = bytes(16) if field.type == FieldDescriptor.TYPE_BYTES else value
        else:
            continue
        if is_on_path and len(path) == 1:
            value = [numbered(value, number) if long_name else value for number in range(count)]
        elif is_on_path:
            value = [value]
        fields[field.name] = value
    return fields


def numbered(element: Any, number: int) -> Any:
    """An element with strings of its own: a repetition may be refused, or kept only once."""
    if isinstance(element, dict):
        return {name: numbered(value, number) for name, value in element.items()}
    return f"{number}-{element}" if isinstance(element, str) else element


async def cost_of(channel: Any, method: Any, fields: dict[str, Any]) -> Cost:
    """Up to the first response, or the error."""
    request = message_factory.GetMessageClass(method.input_type)(**fields).SerializeToString()

    async def exchange() -> int:
        name = f"/{method.containing_service.full_name}/{method.name}"
        call: Any = channel.stream_stream(name)(iter([request]), timeout=DEADLINE_S)
        try:
            response = await call.read()
        except grpc.aio.AioRpcError as error:
            return sum(len(value) for _, value in error.trailing_metadata() or ())
        finally:
            call.cancel()
            await asyncio.sleep(0)
        return len(response) if isinstance(response, bytes) else 0

    return await measured(len(request), exchange())


@pytest.mark.slow
@pytest.mark.parametrize("service", SERVICES.values(), ids=SERVICES)
async def test_a_small_call_costs_a_controller_little(tmp_path: Path, service: Any) -> None:
    partitions = tuple(partition_image(index, replicas=(NodeId(1),)) for index in range(100))
    records = (
        RegisterBrokerRecord(
            broker_id=NodeId(1), incarnation_id=UUID(int=1), history_id=UUID(int=0), endpoints=()
        ),
        TopicRecord(topic_id=TOPIC_ID, name="orders"),
        PartitionRecord(topic_id=TOPIC_ID, partitions=partitions),
    )
    async with secured(tmp_path, 1) as cluster:
        log = cluster.running[1]._active.metadata
        cause = Cause(principal="User:test", request="test")
        await log.decide(lambda *_: Decision(records, None), cause, DEADLINE_MS)
        channel = cluster.channel("admin")
        # Deletions come last, so that the others find the topic.
        methods = sorted(service.methods, key=lambda method: method.name.startswith(("Del", "Un")))
        with quick_collections():
            for method in methods:
                kind = method.input_type
                for path in ((), *lists(kind)):
                    once = await cost_of(channel, method, fields_of(kind, path, 1, ""))
                    for count, name in ((COUNT, ""), (LONG_COUNT, "x" * LONG_CHARACTERS)):
                        cost = await cost_of(channel, method, fields_of(kind, path, count, name))
                        case = f"{method.name}, {count} of {path}: {cost}; once: {once}"
                        response_bytes = 2 * cost.request_bytes + count * RESULT_BYTES
                        assert cost.response_bytes <= once.response_bytes + response_bytes, case
                        calls = CALLS_BESIDES + count * CALLS_FOR_AN_ELEMENT
                        timers = cost.elapsed_s * CALLS_IN_A_SECOND
                        assert cost.calls <= 2 * once.calls + calls + timers, case
                        # A stream has its request until the server learns of the cancellation.
                        open_bytes = cost.request_bytes * method.server_streaming
                        assert cost.kept_bytes <= KEPT_BYTES + open_bytes, case
