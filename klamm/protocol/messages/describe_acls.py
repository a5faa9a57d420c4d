"""DescribeAcls (key 29), versions 1-3: the ACLs that match a filter (KIP-140, KIP-290)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message, wire


@message
class DescribeAclsRequest(Request["DescribeAclsResponse"]):
    api_key = ApiKey.DESCRIBE_ACLS

    resource_type_filter: Int8 = 0
    resource_name_filter: String | None = None
    pattern_type_filter: Int8 = wire("1+", default=3)
    principal_filter: String | None = None
    host_filter: String | None = None
    operation: Int8 = 0
    permission_type: Int8 = 0


@message
class AclDescription:
    principal: String = ""
    host: String = ""
    operation: Int8 = 0
    permission_type: Int8 = 0


@message
class DescribeAclsResource:
    resource_type: Int8 = 0
    resource_name: String = ""
    pattern_type: Int8 = wire("1+", default=3)
    acls: list[AclDescription] = array()


@message
class DescribeAclsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    resources: list[DescribeAclsResource] = array()
