"""RenewDelegationToken (key 39), versions 1-2: extends the life of a token (KIP-48)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int16, Int32, Int64, message


@message
class RenewDelegationTokenRequest(Request["RenewDelegationTokenResponse"]):
    api_key = ApiKey.RENEW_DELEGATION_TOKEN

    hmac: Bytes = b""
    renew_period_ms: Int64 = 0


@message
class RenewDelegationTokenResponse:
    error_code: Int16 = 0
    expiry_timestamp_ms: Int64 = 0
    throttle_time_ms: Int32 = 0
