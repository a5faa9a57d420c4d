"""Lists, adds and removes ACLs.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request. The code is SECURITY_DISABLED if the cluster has no authorizer.
"""

from collections.abc import Iterable, Sequence
from typing import Any

from klamm.metadata.access import (
    AccessControlEntry,
    AclFilter,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    matches_filter,
)
from klamm.protocol.messages.create_acls import AclCreation, CreateAclsRequest
from klamm.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest
from klamm.protocol.messages.describe_acls import DescribeAclsRequest
from klamm_tools.admin_client.kafka_client import KafkaClient, Result, check, error_in


async def describe(client: KafkaClient, acl_filter: AclFilter) -> list[AccessControlEntry]:
    """The ACLs that match the filter."""
    response = await client.any(DescribeAclsRequest(**_filter_fields(acl_filter)))
    check(response)
    return sorted(_entry(resource, acl) for resource in response.resources for acl in resource.acls)


async def describe_all(
    client: KafkaClient, filters: Sequence[AclFilter]
) -> set[AccessControlEntry]:
    """The ACLs that match any of the filters. A request has room for only one, so for several, this
    reads all ACLs."""
    if len(filters) == 1:
        return set(await describe(client, filters[0]))
    entries = await describe(client, AclFilter())
    by_name: dict[str | None, list[AccessControlEntry]] = {None: entries}
    for entry in entries:
        by_name.setdefault(entry.resource_name, []).append(entry)
    matching: set[AccessControlEntry] = set()
    for acl_filter in filters:
        name = None if acl_filter.pattern_type is PatternType.MATCH else acl_filter.resource_name
        matching.update(
            entry for entry in by_name.get(name, ()) if matches_filter(entry, acl_filter)
        )
    return matching


async def create(client: KafkaClient, entries: Iterable[AccessControlEntry]) -> None:
    """Add ACLs. Existing ones are kept. If one is refused, the others are still added."""
    results: list[Result] = []
    for part in client.job.parts(entries, "adding ACLs", name_of=_name):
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
            for entry in part
        ]
        response = await client.any(CreateAclsRequest(creations=creations))
        for entry, created in zip(part, response.results, strict=True):
            client.job.record(entry, error_in(created))
        results += response.results
    for result in results:
        check(result)


async def delete(client: KafkaClient, filters: Iterable[AclFilter]) -> list[AccessControlEntry]:
    """Remove all ACLs that match any filter, and return them."""
    removed = set()
    for part in client.job.parts(filters, "removing ACLs", name_of=_name):
        request = DeleteAclsRequest(
            filters=[DeleteAclsFilter(**_filter_fields(acl_filter)) for acl_filter in part]
        )
        results = (await client.any(request)).filter_results
        for acl_filter, result in zip(part, results, strict=True):
            client.job.record(acl_filter, error_in(result))
        for result in results:
            check(result)
            for acl in result.matching_acls:
                check(acl)
                removed.add(_entry(acl, acl))
    return sorted(removed)


def _name(acl: AccessControlEntry | AclFilter) -> str:
    """The fields of an ACL or a filter that are set, such as `TOPIC orders LITERAL`."""
    return " ".join(str(getattr(value, "name", value)) for value in acl if value is not None)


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
