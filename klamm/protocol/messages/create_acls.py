"""CreateAcls (key 30), versions 1-3 (KIP-140, KIP-290)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message, wire


@message
class AclCreation:
    resource_type: Int8 = 0
    resource_name: String = ""
    resource_pattern_type: Int8 = wire("1+", default=3)
    principal: String = ""
    host: String = ""
    operation: Int8 = 0
    permission_type: Int8 = 0


@message
class CreateAclsRequest(Request["CreateAclsResponse"]):
    api_key = ApiKey.CREATE_ACLS

    creations: list[AclCreation] = array()


@message
class AclCreationResult:
    error_code: Int16 = 0
    error_message: String | None = None


@message
class CreateAclsResponse:
    throttle_time_ms: Int32 = 0
    results: list[AclCreationResult] = array()
