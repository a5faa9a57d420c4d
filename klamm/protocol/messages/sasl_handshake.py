"""SaslHandshake (key 17), versions 0-1: chooses a SASL mechanism.

Neither version uses the flexible encoding.
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, String, array, message


@message
class SaslHandshakeRequest(Request["SaslHandshakeResponse"]):
    api_key = ApiKey.SASL_HANDSHAKE

    mechanism: String = ""


@message
class SaslHandshakeResponse:
    error_code: Int16 = 0
    mechanisms: list[String] = array()
