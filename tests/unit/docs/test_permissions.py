"""The permissions table in docs/reference/grpc.md matches what the controller enforces."""

import re
from typing import Any

from google.protobuf.message_factory import GetMessageClass

from controller.server.call_authorizer import METHODS
from docgen.__main__ import REFERENCE
from klamm.metadata.image import MetadataImage
from klamm.v1.records_pb2 import ConfigResourceType
from tests.grpc_calls import calls_of

Permissions = set[tuple[str, str]]
"""Pairs of an operation and a resource type, such as ("CREATE", "topic")."""

ONE_TOPIC = {"topics": [{"name": "orders"}]}
REQUEST_FIELDS: dict[str, list[dict[str, Any]]] = {
    "CreateTopics": [ONE_TOPIC],
    "DeleteTopics": [ONE_TOPIC],
    "CreatePartitions": [ONE_TOPIC],
    "IncrementalAlterConfigs": [
        {"resources": [{"resource_type": kind} for kind in ConfigResourceType.values()]}
    ],
    "DescribeTopics": [{}],
    "ListTopics": [{}],
    "WatchPartitions": [{"with_configs": True}],
    "Watch": [{}, {"kinds": ["access_control_entry"]}],
}
"""For each call whose permissions depend on the request, requests that together need them all."""


def method_name(call: Any) -> str:
    return f"{call.containing_service.name}/{call.name}"


def enforced_permissions(call: Any) -> Permissions:
    actions = METHODS[method_name(call)]
    if callable(actions):
        request_class = GetMessageClass(call.input_type)
        requests = [request_class(**fields) for fields in REQUEST_FIELDS[call.name]]
        actions = tuple(
            action for request in requests for action in actions(request, MetadataImage())
        )
    return {(action.operation.name, action.resource_type.name.lower()) for action in actions}


def documented_permissions() -> dict[str, Permissions]:
    """Parse the table. A row that names no calls covers the remaining calls of its service."""
    section = (REFERENCE / "grpc.md").read_text().partition("\n## Permissions\n")[2]
    documented: dict[str, Permissions] = {}
    for service, calls, required in re.findall(r"(?m)^\| `(\w+)` \| (.+) \| (.+) \|$", section):
        permissions = set(re.findall(r"`(\w+)` on (?:the|all) (cluster|topic|group)", required))
        named = {f"{service}/{name}" for name in re.findall(r"`(\w+)`", calls)}
        remaining = set(map(method_name, calls_of(service))) - documented.keys()
        documented |= dict.fromkeys(named or remaining, permissions)
    return documented


def test_the_table_lists_the_permissions_of_every_call() -> None:
    enforced = {method_name(call): enforced_permissions(call) for call in calls_of()}
    assert documented_permissions() == enforced
