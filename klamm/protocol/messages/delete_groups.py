"""DeleteGroups (key 42), versions 0-3: deletes empty groups (KIP-229)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, array, message, wire


@message
class DeleteGroupsRequest(Request["DeleteGroupsResponse"]):
    api_key = ApiKey.DELETE_GROUPS

    groups_names: list[String] = array()


@message
class DeletableGroupResult:
    group_id: String = ""
    error_code: Int16 = 0
    error_message: String | None = wire("3+", default=None)


@message
class DeleteGroupsResponse:
    throttle_time_ms: Int32 = 0
    results: list[DeletableGroupResult] = array()
