"""JoinGroup (key 11), versions 0-9: a member joins the next generation of its group.

From version 4 on, a new member has to join again with the id that it gets (KIP-394). Version 5 has
static members (KIP-345). In version 9, the leader can skip the assignment (KIP-814).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Bytes, Int16, Int32, String, array, message, wire


@message
class JoinGroupRequestProtocol:
    name: String = ""
    metadata: Bytes = b""


@message
class JoinGroupRequest(Request["JoinGroupResponse"]):
    api_key = ApiKey.JOIN_GROUP

    group_id: String = ""
    session_timeout_ms: Int32 = 0
    rebalance_timeout_ms: Int32 = wire("1+", default=-1)
    member_id: String = ""
    group_instance_id: String | None = wire("5+", default=None)
    protocol_type: String = ""
    protocols: list[JoinGroupRequestProtocol] = array()
    reason: String | None = wire("8+", default=None)


@message
class JoinGroupResponseMember:
    member_id: String = ""
    group_instance_id: String | None = wire("5+", default=None)
    metadata: Bytes = b""


@message
class JoinGroupResponse:
    throttle_time_ms: Int32 = wire("2+", default=0)
    error_code: Int16 = 0
    generation_id: Int32 = -1
    protocol_type: String | None = wire("7+", default=None)
    protocol_name: String | None = wire("0+", default="", nullable="7+", is_null_empty=True)
    leader: String = ""
    skip_assignment: Bool = wire("9+", default=False)
    member_id: String = ""
    members: list[JoinGroupResponseMember] = array()
