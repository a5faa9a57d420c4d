"""SaslAuthenticate (key 36), versions 0-2: a message of the chosen mechanism (KIP-152, KIP-368)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bytes, Int16, Int64, String, message, wire


@message
class SaslAuthenticateRequest(Request["SaslAuthenticateResponse"]):
    api_key = ApiKey.SASL_AUTHENTICATE

    auth_bytes: Bytes = b""


@message
class SaslAuthenticateResponse:
    error_code: Int16 = 0
    error_message: String | None = None
    auth_bytes: Bytes = b""
    session_lifetime_ms: Int64 = wire("1+", default=0)
