"""`klamm.client` has all that a program needs of the controllers' services."""

import inspect
import re
from pathlib import Path

import pytest
from google.protobuf.descriptor import MethodDescriptor
from pydantic.alias_generators import to_snake

import controller.plan
from klamm.client import ControllerClient, ErrorCode, RefusedItemsError, check_items, connect, pages
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from tests.grpc_calls import calls_of

CALLS = calls_of("AdminService", "MetadataService")


@pytest.mark.parametrize("call", CALLS, ids=lambda call: str(call.name))
async def test_each_call_has_a_method_that_refuses_other_requests(call: MethodDescriptor) -> None:
    """gRPC would send an empty request instead, which asks for all topics, for example."""
    method = getattr(ControllerClient, to_snake(call.name))
    if "request" not in inspect.signature(method).parameters:
        return
    async with connect("127.0.0.1:1") as client:
        for request in ({"names": ["a"]}, metadata.BackupRequest()):
            with pytest.raises(TypeError, match=f"request must be a {call.input_type.name}, got"):
                await method(client, request, 1)


async def test_pages_follow_the_tokens_and_leave_the_request_alone() -> None:
    async def list_topics(request: metadata.ListTopicsRequest) -> metadata.ListTopicsResponse:
        assert request.name_prefix == "a"
        following = {"": "second", "second": "third", "third": ""}[request.page_token]
        return metadata.ListTopicsResponse(next_page_token=following)

    request = metadata.ListTopicsRequest(name_prefix="a")
    tokens = [page.next_page_token async for page in pages(list_topics, request)]
    assert tokens == ["second", "third", ""]
    assert request == metadata.ListTopicsRequest(name_prefix="a")


@pytest.mark.parametrize(
    ("response_type", "field", "identity", "item"),
    [
        (admin.CreateTopicsResponse, "results", {"name": "orders"}, "orders"),
        (admin.DeleteTopicsResponse, "results", {}, "item 1"),
        (admin.IncrementalAlterConfigsResponse, "results", {"resource_name": "orders"}, "orders"),
        (admin.ElectLeadersResponse, "results", {"topic": "orders"}, "orders-0"),
        (admin.AlterUserScramCredentialsResponse, "users", {"user": "alice"}, "alice"),
        (admin.AlterClientQuotasResponse, "results", {}, "item 1"),
        (admin.AlterAclsResponse, "added", {}, "item 1"),
    ],
)
def test_the_errors_of_items_are_raised_with_names(
    response_type: type, field: str, identity: dict[str, str], item: str
) -> None:
    accepted = response_type(**{field: [identity]})
    assert check_items(accepted) is accepted
    refusal = {**identity, "error_code": admin.ERROR_CODE_INVALID_REQUEST, "error_message": "no"}
    with pytest.raises(RefusedItemsError) as raised:
        check_items(response_type(**{field: [identity, refusal]}))
    assert str(raised.value) == f"1 of 2 items were rejected: {item}: INVALID_REQUEST: no"
    assert raised.value.errors[0] == (1, item, ErrorCode.INVALID_REQUEST, "no")


def test_the_enum_of_the_protos_has_the_errors_of_all_items() -> None:
    in_protos = {
        name.removeprefix("ERROR_CODE_"): int(code) for name, code in admin.ErrorCode.items()
    }
    assert in_protos == {name: ErrorCode[name].value for name in in_protos}
    without_items = {"brokers", "features", "isr"}  # Or only for brokers.
    used = {
        name
        for path in Path(controller.plan.__file__).parent.glob("*.py")
        if path.stem not in without_items
        for name in re.findall(r"ErrorCode\.([A-Z_]+)", path.read_text())
    }
    of_whole_calls = {"OFFSET_OUT_OF_RANGE"}
    assert used - of_whole_calls <= in_protos.keys()
