"""CreateDelegationToken (key 38), versions 1-3: creates a delegation token (KIP-48)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int16, Int32, Int64, String, array, message, wire


@message
class CreatableRenewers:
    principal_type: String = ""
    principal_name: String = ""


@message
class CreateDelegationTokenRequest(Request["CreateDelegationTokenResponse"]):
    api_key = ApiKey.CREATE_DELEGATION_TOKEN

    owner_principal_type: String | None = wire("3+", default=None)
    owner_principal_name: String | None = wire("3+", default=None)
    renewers: list[CreatableRenewers] = array()
    max_lifetime_ms: Int64 = 0


@message
class CreateDelegationTokenResponse:
    error_code: Int16 = 0
    principal_type: String = ""
    principal_name: String = ""
    token_requester_principal_type: String = wire("3+", default="")
    token_requester_principal_name: String = wire("3+", default="")
    issue_timestamp_ms: Int64 = 0
    expiry_timestamp_ms: Int64 = 0
    max_timestamp_ms: Int64 = 0
    token_id: String = ""
    hmac: Bytes = b""
    throttle_time_ms: Int32 = 0
