"""DescribeClientQuotas (key 48) and AlterClientQuotas (key 49). Source: KIP-546.

Quotas are read from this broker's image. Changes are sent to the active controller.
"""

from collections.abc import Callable

from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext, in_thread
from broker.api.declaration import ALTER_CONFIGS, DESCRIBE_CONFIGS, Api, Limit, Rule, on_cluster
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.request_limits import RESOURCES_MAX
from klamm.metadata.image import MetadataImage
from klamm.metadata.quotas import CLIENT_ID, DEFAULT, IP, USER
from klamm.metadata.records import QuotaEntity
from klamm.protocol.api import ApiKey
from klamm.protocol.messages import alter_client_quotas as altering
from klamm.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    RequestEntryData,
)
from klamm.protocol.messages.describe_client_quotas import (
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from klamm.v1 import admin_pb2 as pb
from klamm.v1 import records_pb2

PARTS_MAX = 10_000
"""The maximum number of names and values in a request. A quota has up to two names and four
values."""

ALTER_TIMEOUT_MS = 30_000
"""The request has no timeout; this is Kafka's default `request.timeout.ms`."""

EXACT = 0
DEFAULT_ONLY = 1
ANY = 2
"""Kafka's match types."""

NamePredicate = Callable[[str], bool]


def describe(
    image: MetadataImage, context: RequestContext, request: DescribeClientQuotasRequest
) -> DescribeClientQuotasResponse:
    """Return the quotas of entities that match all components of the filter. If `strict`, they may
    have no other components."""
    try:
        predicates = _parse_filter(request.components)
    except ApiError as error:
        return DescribeClientQuotasResponse(
            error_code=error.code, error_message=error.message, entries=None
        )
    quotas = image.quotas
    matching = sorted(
        quota for quota in quotas if _matches_filter(quota, predicates, strict=request.strict)
    )
    entries = [
        EntryData(
            entity=[EntityData(entity_type=kind, entity_name=name or None) for kind, name in quota],
            values=[
                ValueData(key=key, value=value) for key, value in sorted(quotas[quota].items())
            ],
        )
        for quota in matching
    ]
    return DescribeClientQuotasResponse(entries=entries)


def _parse_filter(components: list[ComponentData]) -> dict[str, NamePredicate]:
    """Returns a predicate for each entity type.

    Raises:
        ApiError: The filter is invalid.
    """
    predicates: dict[str, NamePredicate] = {}
    for component in components:
        kind = component.entity_type
        if not kind:
            raise ApiError(ErrorCode.INVALID_REQUEST, "the entity type must not be empty")
        if kind in predicates:
            raise ApiError(ErrorCode.INVALID_REQUEST, f"duplicate {kind} in the filter")
        if kind not in (USER, CLIENT_ID, IP):
            raise ApiError(ErrorCode.UNSUPPORTED_VERSION, f"unknown entity type {kind!r}")
        predicates[kind] = _predicate_for(component)
    if IP in predicates and len(predicates) > 1:
        why = f"{IP} cannot be combined with {USER} or {CLIENT_ID} in a filter"
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    return predicates


def _predicate_for(component: ComponentData) -> NamePredicate:
    kind = component.match_type
    name = component.match
    if kind not in (EXACT, DEFAULT_ONLY, ANY):
        raise ApiError(ErrorCode.INVALID_REQUEST, f"unknown match type {kind}")
    if (kind == EXACT) == (name is None):
        why = "an exact match needs a name, and other match types must not have one"
        raise ApiError(ErrorCode.INVALID_REQUEST, why)
    if kind == ANY:
        return lambda _: True
    if kind == DEFAULT_ONLY:
        return lambda entity_name: entity_name == DEFAULT
    return lambda entity_name: entity_name == name != DEFAULT


def _matches_filter(
    entity: QuotaEntity, predicates: dict[str, NamePredicate], *, strict: bool
) -> bool:
    names = dict(entity)
    if strict and len(names) != len(predicates):
        return False
    return all(kind in names and predicate(names[kind]) for kind, predicate in predicates.items())


async def alter(
    services: BrokerServices, context: RequestContext, request: AlterClientQuotasRequest
) -> AlterClientQuotasResponse:
    """Change quotas, and wait until this broker's image includes them. Each entity has its own
    result."""
    reasons = [_validation_error(entry) for entry in request.entries]
    valid = [entry for entry, why in zip(request.entries, reasons, strict=True) if why is None]
    results = iter(await _alter(services, context, request, valid) if valid else ())
    return AlterClientQuotasResponse(
        entries=[
            next(results) if why is None else _entry_result(entry, ErrorCode.INVALID_REQUEST, why)
            for entry, why in zip(request.entries, reasons, strict=True)
        ]
    )


def _validation_error(entry: RequestEntryData) -> str | None:
    """Return why the entry is invalid, if it is. In Kafka, the default entity has a null name, and
    an empty name is invalid. In the controllers' messages, an empty name means the default."""
    for entity in entry.entity:
        if entity.entity_name == "":
            return f"the {entity.entity_type} must not be empty; use null for the default entity"
    return None


async def _alter(
    services: BrokerServices,
    context: RequestContext,
    request: AlterClientQuotasRequest,
    entries: list[RequestEntryData],
) -> list[altering.EntryData]:
    controller_request = pb.AlterClientQuotasRequest(
        entities=[_entity(entry) for entry in entries],
        timeout_ms=ALTER_TIMEOUT_MS,
        validate_only=request.validate_only,
        principal=context.principal,
        request_id=request_id(context),
    )

    async def send(timeout_ms: int) -> pb.AlterClientQuotasResponse:
        return await services.controllers.alter_client_quotas(controller_request, timeout_ms)

    response = await forward_change(services, ALTER_TIMEOUT_MS, send)
    return [
        _entry_result(requested, result.error_code, result.error_message)
        for requested, result in zip(entries, response.results, strict=True)
    ]


def _entity(entry: RequestEntryData) -> pb.AlterQuotaEntity:
    return pb.AlterQuotaEntity(
        parts=[
            records_pb2.QuotaEntityPart(type=entity.entity_type, name=entity.entity_name or DEFAULT)
            for entity in entry.entity
        ],
        alterations=[
            pb.AlterQuota(key=operation.key, value=None if operation.remove else operation.value)
            for operation in entry.ops
        ],
    )


def _entry_result(entry: RequestEntryData, code: int, message: str) -> altering.EntryData:
    return altering.EntryData(error_code=code, error_message=message or None, entity=entry.entity)


APIS = (
    Api(
        ApiKey.DESCRIBE_CLIENT_QUOTAS,
        in_thread(describe),
        Rule(on_cluster(DESCRIBE_CONFIGS)),
        has_large_responses=True,
    ),
    Api(
        ApiKey.ALTER_CLIENT_QUOTAS,
        alter,
        Rule(on_cluster(ALTER_CONFIGS)),
        is_change=True,
        resource_of=lambda entry: frozenset(
            (part.entity_type, part.entity_name) for part in entry.entity
        ),
        limits=[
            Limit(RESOURCES_MAX, "entities", ["entries"]),
            Limit(PARTS_MAX, "parts of entities and quotas", ["entries.entity", "entries.ops"]),
        ],
    ),
)
