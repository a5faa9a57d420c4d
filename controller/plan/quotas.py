"""Validates and decides client quota changes (KIP-546).

A quota is for a user, a client id, a combination of both, or an IP address. Kafka also accepts host
names, which each broker resolves for itself; Klamm accepts only addresses. The error messages match
Kafka's.
"""

import math
from collections import Counter
from collections.abc import Mapping
from ipaddress import ip_address
from typing import NamedTuple

from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.quotas import (
    CLIENT_ID,
    CLIENT_QUOTAS,
    CONNECTION_CREATION_RATE,
    CONSUMER_BYTE_RATE,
    DEFAULT,
    IP,
    IP_QUOTAS,
    PRODUCER_BYTE_RATE,
    USER,
)
from klamm.metadata.records import ClientQuotaRecord, MetadataRecord, QuotaEntity

_ROUNDING_ERROR = 1e-6
"""How far a quota may exceed a whole number and still count as whole, as in Kafka."""

_INTEGER_QUOTAS = {
    PRODUCER_BYTE_RATE: (2**63 - 1, "a LONG"),
    CONSUMER_BYTE_RATE: (2**63 - 1, "a LONG"),
    CONNECTION_CREATION_RATE: (2**31 - 1, "an INT"),
}
"""The quotas that must be whole numbers, each with the largest value that Kafka allows."""

ENTITIES_MAX = 10_000
"""Maximum number of entities with quotas. Brokers scan them all for DescribeClientQuotas."""


class AlterQuotas(NamedTuple):
    """The changes to one entity's quotas."""

    entity: QuotaEntity
    """The user, client id or address, as the client has sent it: neither validated nor sorted."""
    values: tuple[tuple[str, float | None], ...]
    """Pairs each quota key with its new limit. A limit of None removes the quota."""


class AlterQuotasResult(NamedTuple):
    error: ErrorCode = ErrorCode.NONE
    message: str = ""


def alter(
    view: View, alterations: tuple[AlterQuotas, ...], *, validate_only: bool = False
) -> Decision[tuple[AlterQuotasResult, ...]]:
    """Change quotas. Each entity succeeds or fails as a whole, independently of the others.

    No record is written for an unchanged value.
    """
    records: list[MetadataRecord] = []
    results: list[AlterQuotasResult] = []
    capacity = ENTITIES_MAX - len(view.image.quotas)
    entity_counts = Counter(frozenset(alteration.entity) for alteration in alterations)
    for alteration in alterations:
        try:
            if entity_counts[frozenset(alteration.entity)] > 1:
                raise _invalid("duplicate entity in the request")
            altered = _alter(view, alteration)
            if any(record.entity not in view.image.quotas for record in altered):
                capacity -= 1
                if capacity < 0:
                    why = f"{ENTITIES_MAX} users, client ids and addresses already have quotas"
                    raise ApiError(ErrorCode.POLICY_VIOLATION, f"{why}; use a default")
            records += altered
        except ApiError as error:
            results.append(AlterQuotasResult(error.code, error.message))
        else:
            results.append(AlterQuotasResult())
    return Decision(() if validate_only else tuple(records), tuple(results))


def _alter(view: View, alteration: AlterQuotas) -> list[ClientQuotaRecord]:
    entity = _entity(alteration.entity)
    valid_keys = IP_QUOTAS if entity[0][0] == IP else CLIENT_QUOTAS
    keys = [key for key, _ in alteration.values]
    if len(set(keys)) < len(keys):
        raise _invalid(f"Duplicate quota key {max(keys, key=keys.count)}")
    current: Mapping[str, float] = view.image.quotas.get(entity, {})
    for key, value in alteration.values:
        if value is not None:
            if key not in valid_keys:
                raise _invalid(f"Invalid configuration key {key}")
            _check_value(key, value)
    return [
        ClientQuotaRecord(entity, key, value)
        for key, value in alteration.values
        if value != current.get(key)
    ]


def _entity(parts: QuotaEntity) -> QuotaEntity:
    """Validate a quota entity, and return it with its parts sorted.

    Raises:
        ApiError: The entity is invalid.
    """
    kinds = [kind for kind, _ in parts]
    if not parts:
        raise _invalid("Invalid empty client quota entity")
    if len(set(kinds)) < len(kinds):
        duplicate = max(kinds, key=kinds.count)
        raise _invalid(f"Invalid client quota entity, duplicate entity entry {duplicate}")
    for kind in kinds:
        if kind not in (USER, CLIENT_ID, IP):
            raise _invalid(f"Unhandled client quota entity type: {kind}")
    if IP in kinds:
        if len(kinds) > 1:
            raise _invalid(f"{IP} cannot be combined with {USER} or {CLIENT_ID}")
        _check_address(parts[0][1])
    return tuple(sorted(parts))


def _check_address(name: str) -> None:
    if name != DEFAULT:
        try:
            ip_address(name)
        except ValueError:
            raise _invalid(f"{name!r} is not an IP address; host names are not supported") from None


def _check_value(key: str, value: float) -> None:
    if not math.isfinite(value):
        raise _invalid(f"Quota {key} must be a finite number")
    if value <= 0:
        raise _invalid(f"Quota {key} must be greater than 0")
    largest, kind = _INTEGER_QUOTAS.get(key, (math.inf, ""))
    if value > largest:
        raise _invalid(f"Proposed value for {key} is too large for {kind}.")
    if kind and (value < 1 or value % 1 > _ROUNDING_ERROR):
        raise _invalid(f"{key} cannot be a fractional value.")


def _invalid(why: str) -> ApiError:
    return ApiError(ErrorCode.INVALID_REQUEST, why)
