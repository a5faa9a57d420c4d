"""SaslHandshake (key 17) and SaslAuthenticate (key 36): authentication with SASL.

If authentication fails, the broker waits for `connection.failed.authentication.delay.ms`, sends an
error that does not reveal whether the user exists, and closes the connection. It handles no other
request from that connection in the meantime.

Some clients still use SaslHandshake v0. After that handshake, each SASL message is sent as a raw
frame without a Kafka header, and a failure gets no response (KIP-43).
"""

import asyncio

from broker.api.context import Authentication, BrokerServices, RequestContext, RespondAndClose
from broker.api.declaration import Api, Rule
from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.sasl_authenticate import (
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from klamm.protocol.messages.sasl_handshake import (
    SaslHandshakeRequest,
    SaslHandshakeResponse,
)

WITH_HEADERS_VERSION = 1
"""The first SaslHandshake version after which SASL messages are sent in SaslAuthenticate
requests."""


def handshake(
    services: BrokerServices, context: RequestContext, request: SaslHandshakeRequest
) -> SaslHandshakeResponse:
    """Choose a mechanism. The response lists all that are enabled."""
    authentication = context.authentication
    if authentication is None:
        return SaslHandshakeResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE)
    response = SaslHandshakeResponse(mechanisms=list(authentication.mechanisms))
    try:
        is_raw = context.api_version < WITH_HEADERS_VERSION
        authentication.choose_mechanism(request.mechanism, is_raw=is_raw)
    except KlammError as error:
        _fail(context, authentication, error)
        response.error_code = ErrorCode.ILLEGAL_SASL_STATE
        if isinstance(error, ApiError):
            response.error_code = error.code
        raise RespondAndClose(response) from error
    return response


async def authenticate(
    services: BrokerServices, context: RequestContext, request: SaslAuthenticateRequest
) -> SaslAuthenticateResponse:
    """Handle one message of the chosen mechanism."""
    authentication = context.authentication
    if authentication is None or authentication.has_failed:
        raise RespondAndClose(SaslAuthenticateResponse(error_code=ErrorCode.ILLEGAL_SASL_STATE))
    try:
        message, lifetime_ms = await authentication.authenticate(bytes(request.auth_bytes))
    except KlammError as error:
        _fail(context, authentication, error)
        response = SaslAuthenticateResponse(
            error_code=ErrorCode.SASL_AUTHENTICATION_FAILED,
            error_message="Authentication failed: invalid credentials",
        )
        if isinstance(error, ApiError):
            response = SaslAuthenticateResponse(error_code=error.code, error_message=error.message)
    else:
        return SaslAuthenticateResponse(auth_bytes=message, session_lifetime_ms=lifetime_ms)
    # Sleep outside the `except` block, because the error's traceback holds several copies of the
    # message.
    await asyncio.sleep(authentication.failure_delay_ms / 1_000)
    raise RespondAndClose(response)


def _fail(context: RequestContext, authentication: Authentication, error: KlammError) -> None:
    authentication.fail(
        peer=context.client_host,
        listener=context.listener,
        client_id=context.client_id,
        reason=error,
    )


# Their outcomes decide what the next frame is, and whether it is allowed.
HANDSHAKE = Api(ApiKey.SASL_HANDSHAKE, handshake, Rule(), is_change=True, is_exclusive=True)
AUTHENTICATE = Api(
    ApiKey.SASL_AUTHENTICATE, authenticate, Rule(), is_change=True, is_exclusive=True
)

APIS = (HANDSHAKE, AUTHENTICATE)
