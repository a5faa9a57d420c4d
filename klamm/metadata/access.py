"""ACLs and SCRAM credentials, as stored in the metadata log.

The enum values match Kafka's AclOperation, ResourceType, PatternType, AclPermissionType and
ScramMechanism.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import NamedTuple

CLUSTER = "kafka-cluster"
"""The name of the only resource of type CLUSTER."""


class AclResourceType(IntEnum):
    """ANY is for filters only."""

    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class PatternType(IntEnum):
    """ANY and MATCH are for filters only."""

    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class AclOperation(IntEnum):
    """ANY is for filters only."""

    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


OPERATIONS: Mapping[AclResourceType, tuple[AclOperation, ...]] = {
    AclResourceType.TOPIC: (
        AclOperation.READ,
        AclOperation.WRITE,
        AclOperation.CREATE,
        AclOperation.DELETE,
        AclOperation.ALTER,
        AclOperation.DESCRIBE,
        AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
    ),
    AclResourceType.GROUP: (
        AclOperation.READ,
        AclOperation.DELETE,
        AclOperation.DESCRIBE,
        AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
    ),
    AclResourceType.CLUSTER: (
        AclOperation.CREATE,
        AclOperation.ALTER,
        AclOperation.DESCRIBE,
        AclOperation.CLUSTER_ACTION,
        AclOperation.DESCRIBE_CONFIGS,
        AclOperation.ALTER_CONFIGS,
        AclOperation.IDEMPOTENT_WRITE,
    ),
    AclResourceType.TRANSACTIONAL_ID: (
        AclOperation.WRITE,
        AclOperation.DESCRIBE,
        AclOperation.TWO_PHASE_COMMIT,
    ),
    AclResourceType.DELEGATION_TOKEN: (AclOperation.DESCRIBE,),
    AclResourceType.USER: (AclOperation.CREATE_TOKENS, AclOperation.DESCRIBE_TOKENS),
}
"""The operations for each type of resource. An ACL may also have ALL."""


class Permission(IntEnum):
    """ANY is for filters only."""

    ANY = 1
    DENY = 2
    ALLOW = 3


class ScramMechanism(IntEnum):
    SCRAM_SHA_256 = 1
    SCRAM_SHA_512 = 2


class AccessControlEntry(NamedTuple):
    """An ACL: allows or denies a principal an operation on the resources that match a pattern."""

    resource_type: AclResourceType
    resource_name: str
    """`*` with LITERAL matches all resources."""
    pattern_type: PatternType
    principal: str
    """For example `User:alice`; `User:*` matches all users."""
    host: str
    """An IP address, or a network such as 10.0.0.0/8; `*` matches all."""
    operation: AclOperation
    permission: Permission


class ScramCredential(NamedTuple):
    """What a server stores in place of a password (RFC 5802). It cannot be used to log in."""

    salt: bytes
    stored_key: bytes
    server_key: bytes
    iterations: int


ScramUser = tuple[str, ScramMechanism]


class AclFilter(NamedTuple):
    """Selects ACLs. None and ANY match everything."""

    resource_type: AclResourceType = AclResourceType.ANY
    resource_name: str | None = None
    pattern_type: PatternType = PatternType.ANY
    """With MATCH, selects all ACLs that apply to a resource with this name."""
    principal: str | None = None
    host: str | None = None
    operation: AclOperation = AclOperation.ANY
    permission: Permission = Permission.ANY


def matches_filter(entry: AccessControlEntry, acl_filter: AclFilter) -> bool:
    """Whether the filter selects this ACL."""
    return (
        acl_filter.resource_type in (AclResourceType.ANY, entry.resource_type)
        and _matches_pattern(entry, acl_filter)
        and acl_filter.principal in (None, entry.principal)
        and acl_filter.host in (None, entry.host)
        and acl_filter.operation in (AclOperation.ANY, entry.operation)
        and acl_filter.permission in (Permission.ANY, entry.permission)
    )


def _matches_pattern(entry: AccessControlEntry, acl_filter: AclFilter) -> bool:
    name = acl_filter.resource_name
    if acl_filter.pattern_type is PatternType.MATCH and name is not None:
        if entry.pattern_type is PatternType.PREFIXED:
            return name.startswith(entry.resource_name)
        return entry.resource_name in (name, "*")
    is_pattern = acl_filter.pattern_type in (PatternType.ANY, PatternType.MATCH, entry.pattern_type)
    return is_pattern and name in (None, entry.resource_name)
