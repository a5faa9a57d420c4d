"""DescribeAcls (key 29), CreateAcls (30) and DeleteAcls (31). Source: KIP-140, KIP-290.

ACLs are read from this broker's metadata image. Changes are forwarded to the active controller, and
the broker responds once it has applied them. As in Kafka, these APIs return SECURITY_DISABLED if no
authorizer is configured.
"""

from collections.abc import Iterable
from enum import IntEnum
from itertools import groupby
from typing import TypeVar

from broker import records_thread
from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import ALTER, DESCRIBE, Api, Limit, Rule, on_cluster
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.request_limits import ACLS_MAX
from klamm.metadata.access import (
    AccessControlEntry,
    AclFilter,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    matches_filter,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.create_acls import (
    AclCreation,
    AclCreationResult,
    CreateAclsRequest,
    CreateAclsResponse,
)
from klamm.protocol.messages.delete_acls import (
    DeleteAclsFilter,
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from klamm.protocol.messages.describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from klamm.v1 import admin_pb2 as pb
from klamm.v1 import records_pb2

ALTER_TIMEOUT_MS = 30_000
"""These requests have no timeout; this is Kafka's default `request.timeout.ms`."""

EnumType = TypeVar("EnumType", bound=IntEnum)


async def describe(
    services: BrokerServices, context: RequestContext, request: DescribeAclsRequest
) -> DescribeAclsResponse:
    """Return the ACLs that match the filter, grouped by resource."""
    _check_enabled(services, "No Authorizer is configured on the broker")
    acl_filter = AclFilter(
        _parse_enum(AclResourceType, request.resource_type_filter),
        request.resource_name_filter,
        _parse_enum(PatternType, request.pattern_type_filter),
        request.principal_filter,
        request.host_filter,
        _parse_enum(AclOperation, request.operation),
        _parse_enum(Permission, request.permission_type),
    )
    return await records_thread.run(_describe_response, services.image.acls, acl_filter)


def _describe_response(
    acls: Iterable[AccessControlEntry], acl_filter: AclFilter
) -> DescribeAclsResponse:
    matching = sorted(acl for acl in acls if matches_filter(acl, acl_filter))
    return DescribeAclsResponse(
        resources=[
            DescribeAclsResource(
                resource_type=kind,
                resource_name=name,
                pattern_type=pattern,
                acls=[
                    AclDescription(
                        principal=entry.principal,
                        host=entry.host,
                        operation=entry.operation,
                        permission_type=entry.permission,
                    )
                    for entry in resource_acls
                ],
            )
            for (kind, name, pattern), resource_acls in groupby(matching, key=lambda acl: acl[:3])
        ]
    )


async def create(
    services: BrokerServices, context: RequestContext, request: CreateAclsRequest
) -> CreateAclsResponse:
    """Create ACLs. Each one has its own result."""
    _check_enabled(services)
    candidates = [_to_record(creation) for creation in request.creations]
    valid = [
        candidate
        for candidate in candidates
        if isinstance(candidate, records_pb2.AccessControlEntryRecord)
    ]
    response = await _alter(services, context, pb.AlterAclsRequest(added=valid))
    results = iter(response.added)
    return CreateAclsResponse(
        results=[
            AclCreationResult(error_code=candidate.code, error_message=candidate.message)
            if isinstance(candidate, ApiError)
            else _creation_result(next(results))
            for candidate in candidates
        ]
    )


async def delete(
    services: BrokerServices, context: RequestContext, request: DeleteAclsRequest
) -> DeleteAclsResponse:
    """Delete all ACLs that match one of the filters, and return them."""
    _check_enabled(services)
    controller_request = pb.AlterAclsRequest(
        deleted=[_filter(acl_filter) for acl_filter in request.filters]
    )
    return await records_thread.run(
        _delete_response, await _alter(services, context, controller_request)
    )


def _delete_response(response: pb.AlterAclsResponse) -> DeleteAclsResponse:
    return DeleteAclsResponse(
        filter_results=[
            DeleteAclsFilterResult(
                matching_acls=[
                    DeleteAclsMatchingAcl(
                        resource_type=entry.resource_type,
                        resource_name=entry.resource_name,
                        pattern_type=entry.pattern_type,
                        principal=entry.principal,
                        host=entry.host,
                        operation=entry.operation,
                        permission_type=entry.permission,
                    )
                    for entry in result.entries
                ]
            )
            for result in response.deleted
        ]
    )


async def _alter(
    services: BrokerServices, context: RequestContext, controller_request: pb.AlterAclsRequest
) -> pb.AlterAclsResponse:
    controller_request.principal = context.principal
    controller_request.request_id = request_id(context)

    async def send(timeout_ms: int) -> pb.AlterAclsResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.alter_acls(controller_request, timeout_ms=timeout_ms)

    return await forward_change(services, ALTER_TIMEOUT_MS, send)


def _check_enabled(services: BrokerServices, why: str = "No Authorizer is configured.") -> None:
    if services.config.authorizer is None:
        raise ApiError(ErrorCode.SECURITY_DISABLED, why)


def _to_record(creation: AclCreation) -> records_pb2.AccessControlEntryRecord | ApiError:
    try:
        entry = AccessControlEntry(
            resource_type=_parse_enum(AclResourceType, creation.resource_type),
            resource_name=creation.resource_name,
            pattern_type=_parse_enum(PatternType, creation.resource_pattern_type),
            principal=creation.principal,
            host=creation.host,
            operation=_parse_enum(AclOperation, creation.operation),
            permission=_parse_enum(Permission, creation.permission_type),
        )
    except ApiError as error:
        return error
    return records_pb2.AccessControlEntryRecord(**entry._asdict())


def _creation_result(result: pb.AddedAcl) -> AclCreationResult:
    return AclCreationResult(
        error_code=result.error_code, error_message=result.error_message or None
    )


def _filter(acl_filter: DeleteAclsFilter) -> pb.AclFilter:
    parsed = AclFilter(
        resource_type=_parse_enum(AclResourceType, acl_filter.resource_type_filter),
        resource_name=acl_filter.resource_name_filter,
        pattern_type=_parse_enum(PatternType, acl_filter.pattern_type_filter),
        principal=acl_filter.principal_filter,
        host=acl_filter.host_filter,
        operation=_parse_enum(AclOperation, acl_filter.operation),
        permission=_parse_enum(Permission, acl_filter.permission_type),
    )
    return pb.AclFilter(**parsed._asdict())


def _parse_enum(kind: type[EnumType], number: int) -> EnumType:
    """Return the member of the enum `kind` with this number.

    Raises:
        ApiError: INVALID_REQUEST if Kafka does not define the number.
    """
    try:
        return kind(number)
    except ValueError:
        raise ApiError(
            ErrorCode.INVALID_REQUEST, f"{number} is not a valid {kind.__name__}"
        ) from None


APIS = (
    Api(ApiKey.DESCRIBE_ACLS, describe, Rule(on_cluster(DESCRIBE)), has_large_responses=True),
    Api(
        ApiKey.CREATE_ACLS,
        create,
        Rule(on_cluster(ALTER)),
        is_change=True,
        resource_of=id,  # Results are matched by their position.
        limits=[Limit(ACLS_MAX, "ACLs", ["creations"])],
    ),
    Api(
        ApiKey.DELETE_ACLS,
        delete,
        Rule(on_cluster(ALTER)),
        is_change=True,
        resource_of=id,  # Results are matched by their position.
        limits=[Limit(ACLS_MAX, "filters", ["filters"])],
        has_large_responses=True,
    ),
)
