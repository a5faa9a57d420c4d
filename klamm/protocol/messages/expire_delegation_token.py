"""ExpireDelegationToken (key 40), versions 1-2: expires a delegation token (KIP-48)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int16, Int32, Int64, message


@message
class ExpireDelegationTokenRequest(Request["ExpireDelegationTokenResponse"]):
    api_key = ApiKey.EXPIRE_DELEGATION_TOKEN

    hmac: Bytes = b""
    expiry_time_period_ms: Int64 = 0


@message
class ExpireDelegationTokenResponse:
    error_code: Int16 = 0
    expiry_timestamp_ms: Int64 = 0
    throttle_time_ms: Int32 = 0
