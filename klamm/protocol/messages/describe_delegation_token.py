"""DescribeDelegationToken (key 41), versions 1-3: lists delegation tokens (KIP-48)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int16, Int32, Int64, String, array, message, wire


@message
class DescribeDelegationTokenOwner:
    principal_type: String = ""
    principal_name: String = ""


@message
class DescribeDelegationTokenRequest(Request["DescribeDelegationTokenResponse"]):
    api_key = ApiKey.DESCRIBE_DELEGATION_TOKEN

    owners: list[DescribeDelegationTokenOwner] | None = None


@message
class DescribedDelegationTokenRenewer:
    principal_type: String = ""
    principal_name: String = ""


@message
class DescribedDelegationToken:
    principal_type: String = ""
    principal_name: String = ""
    token_requester_principal_type: String = wire("3+", default="")
    token_requester_principal_name: String = wire("3+", default="")
    issue_timestamp: Int64 = 0
    expiry_timestamp: Int64 = 0
    max_timestamp: Int64 = 0
    token_id: String = ""
    hmac: Bytes = b""
    renewers: list[DescribedDelegationTokenRenewer] = array()


@message
class DescribeDelegationTokenResponse:
    error_code: Int16 = 0
    tokens: list[DescribedDelegationToken] = array()
    throttle_time_ms: Int32 = 0
