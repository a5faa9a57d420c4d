"""DeleteAcls (key 31), versions 1-3: deletes all ACLs that match a filter (KIP-140, KIP-290)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message, wire


@message
class DeleteAclsFilter:
    resource_type_filter: Int8 = 0
    resource_name_filter: String | None = None
    pattern_type_filter: Int8 = wire("1+", default=3)
    principal_filter: String | None = None
    host_filter: String | None = None
    operation: Int8 = 0
    permission_type: Int8 = 0


@message
class DeleteAclsRequest(Request["DeleteAclsResponse"]):
    api_key = ApiKey.DELETE_ACLS

    filters: list[DeleteAclsFilter] = array()


@message
class DeleteAclsMatchingAcl:
    error_code: Int16 = 0
    error_message: String | None = None
    resource_type: Int8 = 0
    resource_name: String = ""
    pattern_type: Int8 = wire("1+", default=3)
    principal: String = ""
    host: String = ""
    operation: Int8 = 0
    permission_type: Int8 = 0


@message
class DeleteAclsFilterResult:
    error_code: Int16 = 0
    error_message: String | None = None
    matching_acls: list[DeleteAclsMatchingAcl] = array()


@message
class DeleteAclsResponse:
    throttle_time_ms: Int32 = 0
    filter_results: list[DeleteAclsFilterResult] = array()
