"""The delegation token APIs (keys 38 to 41), which Klamm does not support and always rejects.

The broker still advertises them, just like a Kafka broker without `delegation.token.secret.key`.
Clients such as franz-go infer the Kafka version from the advertised APIs, and would otherwise
assume Kafka 1.0. Source: KIP-48.
"""

from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import Api, Rule
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import ApiKey


def refuse(services: BrokerServices, context: RequestContext, request: object) -> None:
    """Raise an ApiError with DELEGATION_TOKEN_AUTH_DISABLED."""
    raise ApiError(
        ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED, "Klamm does not support delegation tokens"
    )


APIS = (
    Api(ApiKey.CREATE_DELEGATION_TOKEN, refuse, Rule()),
    Api(ApiKey.RENEW_DELEGATION_TOKEN, refuse, Rule()),
    Api(ApiKey.EXPIRE_DELEGATION_TOKEN, refuse, Rule()),
    Api(ApiKey.DESCRIBE_DELEGATION_TOKEN, refuse, Rule()),
)
