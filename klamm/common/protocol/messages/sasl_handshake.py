"""SaslHandshake (key 17), versions 0-1: choose a SASL mechanism. Never flexible."""

from klamm.common.protocol.schema import Int16, String, array, message


@message
class SaslHandshakeRequest:
    mechanism: String = ""


@message
class SaslHandshakeResponse:
    error_code: Int16 = 0
    mechanisms: list[String] = array()
