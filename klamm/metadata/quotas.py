"""Defines the client quotas, and finds the one that applies to a client.

    producer_byte_rate, consumer_byte_rate   bytes per second, per broker
    request_percentage                       percent of one CPU's time, per broker
    controller_mutation_rate                 partitions created or deleted per second, cluster-wide
    connection_creation_rate                 connections per second from one address, per broker

Only the most specific quota applies, in this order:

    user and client id ▶ user, any client ▶ user ▶ any user, client id ▶ any user, any client
        ▶ any user ▶ client id ▶ any client

Source: KIP-13, KIP-55, KIP-124, KIP-599, KIP-612.
"""

from collections.abc import Mapping
from typing import NamedTuple

from klamm.metadata.records import QuotaEntity

USER = "user"
CLIENT_ID = "client-id"
IP = "ip"
"""The types in a QuotaEntity."""

DEFAULT = ""
"""The name for the default quota of a type."""

THROTTLE_MS_MAX = 2**31 - 1
"""The longest throttle time that fits in a response, about 25 days."""

CLIENT_ID_CHARACTERS_MAX = 1_024
"""Longer client ids are truncated, since they are kept in memory."""

PRODUCER_BYTE_RATE = "producer_byte_rate"
CONSUMER_BYTE_RATE = "consumer_byte_rate"
REQUEST_PERCENTAGE = "request_percentage"
CONTROLLER_MUTATION_RATE = "controller_mutation_rate"
CONNECTION_CREATION_RATE = "connection_creation_rate"

CLIENT_QUOTAS = frozenset(
    {PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE, REQUEST_PERCENTAGE, CONTROLLER_MUTATION_RATE}
)
"""Quotas for users and client ids."""

IP_QUOTAS = frozenset({CONNECTION_CREATION_RATE})

Quotas = Mapping[QuotaEntity, Mapping[str, float]]


class Client(NamedTuple):
    """A client, as quotas distinguish them."""

    user: str
    """The name after `User:`."""
    client_id: str
    """Empty if the client did not send one."""


class Limit(NamedTuple):
    """The quota that applies to a client."""

    value: float
    shared_by: Client
    """The clients that share the limit. An empty field means any."""


def entity(**names: str) -> QuotaEntity:
    """For example `entity(user="u", client_id="")`. The parts are sorted by type."""
    return tuple(sorted((kind.replace("_", "-"), name) for kind, name in names.items()))


def limit_of(quotas: Quotas, key: str, client: Client) -> Limit | None:
    """The quota that applies to a client; None if there is none."""
    user, client_id = client
    of_user = Client(user, "")
    of_client = Client("", client_id)
    for quota_entity, shared_by in (
        (entity(user=user, client_id=client_id), client),
        (entity(user=user, client_id=DEFAULT), client),
        (entity(user=user), of_user),
        (entity(user=DEFAULT, client_id=client_id), client),
        (entity(user=DEFAULT, client_id=DEFAULT), client),
        (entity(user=DEFAULT), of_user),
        (entity(client_id=client_id), of_client),
        (entity(client_id=DEFAULT), of_client),
    ):
        value = quotas.get(quota_entity, {}).get(key)
        if value is not None:
            return Limit(value, shared_by)
    return None


def client_of(principal: str, client_id: str | None) -> Client:
    """The client with this principal, such as `User:u`, and client id."""
    return Client(principal.partition(":")[2], (client_id or "")[:CLIENT_ID_CHARACTERS_MAX])


def throttle_ms(excess: float, limit: float) -> int:
    """How long a client must wait after it has used `excess` more than `limit` per second allows.

    A quota can be any positive number, so the excess or the quotient may be infinite.
    """
    return round(max(0, min(1_000 * excess / limit, THROTTLE_MS_MAX)))
