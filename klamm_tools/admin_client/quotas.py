"""Describes and changes the quotas of users, client ids and IP addresses.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request.
"""

from collections.abc import Iterable, Mapping
from enum import IntEnum

from klamm.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    OpData,
    RequestEntryData,
)
from klamm.protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    EntityData,
    EntryData,
)
from klamm_tools.admin_client.kafka_client import KafkaClient, check

Entity = Mapping[str, str | None]
"""Who a quota applies to: a name for `user` and `client-id`, or for `ip`. None is the default, for
all that have no quota of their own."""


class Match(IntEnum):
    """Which names of a type to find."""

    EXACT = 0
    DEFAULT = 1
    ANY = 2


async def describe(
    client: KafkaClient, entity: Entity, any_name: Iterable[str] = (), *, strict: bool = False
) -> list[EntryData]:
    """The entities with quotas, and their quotas.

    Args:
        client: The cluster.
        entity: The names that the entities must have.
        any_name: The types for which they must have some name.
        strict: Whether to exclude entities that have names of any other type.
    """
    components = [
        ComponentData(
            entity_type=kind, match_type=Match.DEFAULT if name is None else Match.EXACT, match=name
        )
        for kind, name in entity.items()
    ]
    components += [ComponentData(entity_type=kind, match_type=Match.ANY) for kind in any_name]
    request = DescribeClientQuotasRequest(components=components, strict=strict)
    response = await client.any(request)
    check(response)
    return list(response.entries or ())


async def alter(client: KafkaClient, entity: Entity, values: Mapping[str, float | None]) -> None:
    """Set quotas of an entity, and remove those that are None. All of them are changed, or none."""
    names = [EntityData(entity_type=kind, entity_name=name) for kind, name in entity.items()]
    changes = [
        OpData(key=key, value=value or 0.0, remove=value is None) for key, value in values.items()
    ]
    request = AlterClientQuotasRequest(entries=[RequestEntryData(entity=names, ops=changes)])
    response = await client.any(request)
    check(response.entries[0])
