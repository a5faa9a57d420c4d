"""Lists, adds and removes ACLs.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request. The code is SECURITY_DISABLED if the cluster has no authorizer.
"""

from collections.abc import Iterable
from typing import Any

from klamm.metadata.access import (
    AccessControlEntry,
    AclFilter,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.protocol.messages.create_acls import AclCreation, CreateAclsRequest
from klamm.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from klamm.protocol.messages.describe_acls import DescribeAclsRequest
from klamm_tools.admin_client.kafka_client import KafkaClient, check


async def describe(client: KafkaClient, acl_filter: AclFilter) -> list[AccessControlEntry]:
    """The ACLs that match the filter."""
    response = await client.any(DescribeAclsRequest(**_filter_fields(acl_filter)))
    check(response)
    return sorted(_entry(resource, acl) for resource in response.resources for acl in resource.acls)


async def create(client: KafkaClient, entries: Iterable[AccessControlEntry]) -> None:
    """Add ACLs. Existing ones are kept."""
    creations = [
        AclCreation(
            resource_type=entry.resource_type,
            resource_name=entry.resource_name,
            resource_pattern_type=entry.pattern_type,
            principal=entry.principal,
            host=entry.host,
            operation=entry.operation,
            permission_type=entry.permission,
        )
        for entry in entries
    ]
    response = await client.any(CreateAclsRequest(creations=creations))
    for result in response.results:
        check(result)


async def delete(client: KafkaClient, filters: Iterable[AclFilter]) -> list[AccessControlEntry]:
    """Remove all ACLs that match any filter, and return them."""
    request = DeleteAclsRequest(
        filters=[DeleteAclsFilter(**_filter_fields(acl_filter)) for acl_filter in filters]
    )
    removed = set()
    for result in (await client.any(request)).filter_results:
        check(result)
        for acl in result.matching_acls:
            check(acl)
            removed.add(_entry(acl, acl))
    return sorted(removed)


def _filter_fields(acl_filter: AclFilter) -> dict[str, Any]:
    """The fields of a filter, which are the same in both requests."""
    return {
        "resource_type_filter": acl_filter.resource_type,
        "resource_name_filter": acl_filter.resource_name,
        "pattern_type_filter": acl_filter.pattern_type,
        "principal_filter": acl_filter.principal,
        "host_filter": acl_filter.host,
        "operation": acl_filter.operation,
        "permission_type": acl_filter.permission,
    }


# Any: the fields are the same in the messages of several APIs.
def _entry(resource: Any, acl: Any) -> AccessControlEntry:
    return AccessControlEntry(
        AclResourceType(resource.resource_type),
        resource.resource_name,
        PatternType(resource.pattern_type),
        acl.principal,
        acl.host,
        AclOperation(acl.operation),
        Permission(acl.permission_type),
    )
