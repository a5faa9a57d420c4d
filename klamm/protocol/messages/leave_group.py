"""LeaveGroup (key 13), versions 0-5: removes a member or, from version 3, several (KIP-345)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, array, message, wire


@message
class MemberIdentity:
    member_id: String = ""
    group_instance_id: String | None = None
    reason: String | None = wire("5+", default=None)


@message
class LeaveGroupRequest(Request["LeaveGroupResponse"]):
    api_key = ApiKey.LEAVE_GROUP

    group_id: String = ""
    member_id: String = wire("0-2", default="")
    members: list[MemberIdentity] = array("3+")


@message
class MemberResponse:
    member_id: String = ""
    group_instance_id: String | None = None
    error_code: Int16 = 0


@message
class LeaveGroupResponse:
    throttle_time_ms: Int32 = wire("1+", default=0)
    error_code: Int16 = 0
    members: list[MemberResponse] = array("3+")
