"""DescribeGroups (key 15), versions 0-6: states and members of groups."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Bytes, Int16, Int32, String, array, message, wire


@message
class DescribeGroupsRequest(Request["DescribeGroupsResponse"]):
    api_key = ApiKey.DESCRIBE_GROUPS

    groups: list[String] = array()
    include_authorized_operations: Bool = wire("3+", default=False)


@message
class DescribedGroupMember:
    member_id: String = ""
    group_instance_id: String | None = wire("4+", default=None)
    client_id: String = ""
    client_host: String = ""
    member_metadata: Bytes = b""
    member_assignment: Bytes = b""


@message
class DescribedGroup:
    error_code: Int16 = 0
    error_message: String | None = wire("6+", default=None)
    group_id: String = ""
    group_state: String = ""
    protocol_type: String = ""
    protocol_data: String = ""
    members: list[DescribedGroupMember] = array()
    authorized_operations: Int32 = wire("3+", default=-2147483648)


@message
class DescribeGroupsResponse:
    throttle_time_ms: Int32 = wire("1+", default=0)
    groups: list[DescribedGroup] = array()
