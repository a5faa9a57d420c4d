"""SyncGroup (key 14), versions 0-5: distributes the group leader's assignment to the members."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int16, Int32, String, array, message, wire


@message
class SyncGroupRequestAssignment:
    member_id: String = ""
    assignment: Bytes = b""


@message
class SyncGroupRequest(Request["SyncGroupResponse"]):
    api_key = ApiKey.SYNC_GROUP

    group_id: String = ""
    generation_id: Int32 = 0
    member_id: String = ""
    group_instance_id: String | None = wire("3+", default=None)
    protocol_type: String | None = wire("5+", default=None)
    protocol_name: String | None = wire("5+", default=None)
    assignments: list[SyncGroupRequestAssignment] = array()


@message
class SyncGroupResponse:
    throttle_time_ms: Int32 = wire("1+", default=0)
    error_code: Int16 = 0
    protocol_type: String | None = wire("5+", default=None)
    protocol_name: String | None = wire("5+", default=None)
    assignment: Bytes = b""
