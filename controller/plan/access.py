"""Decides changes to ACLs and SCRAM credentials.

Each item in a request gets its own result. Adding an ACL that already exists, or deleting something
that does not, writes no record. The behaviour follows Kafka's AclControlManager and
ScramControlManager (KIP-140, KIP-290, KIP-554).
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from ipaddress import ip_network
from typing import NamedTuple

from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.metadata.access import (
    CLUSTER,
    AccessControlEntry,
    AclFilter,
    AclResourceType,
    PatternType,
    ScramCredential,
    ScramUser,
    matches_filter,
)
from klamm.metadata.records import AccessControlEntryRecord, UserScramCredentialRecord
from klamm.security.acls import Acls

STORED_ACLS_MAX = 50_000
"""Maximum number of stored ACLs. Every node indexes them all again whenever one changes."""

STORED_CREDENTIALS_MAX = 20_000
"""Maximum number of stored SCRAM credentials. Brokers scan them all to describe them."""

DELETED_MAX = 10_000
"""Maximum number of ACLs that one request may delete. An ACL counts once for each filter that it
matches, because the response lists it that often."""

COMPARISONS_MAX = 2 * STORED_ACLS_MAX
"""Maximum number of filter-to-ACL comparisons per request, which limits a request's CPU time.

A filter with an exact resource name is compared only with the ACLs for that name.
"""

ITERATIONS = range(4_096, 16_384 + 1)
"""The allowed SCRAM iteration counts. Fewer make passwords easy to crack, and more slow down
logins."""


class AclResult(NamedTuple):
    """The result of adding one ACL."""

    error: ErrorCode = ErrorCode.NONE
    message: str = ""


class DeletedAcls(NamedTuple):
    """The ACLs that were deleted because they matched one filter."""

    entries: tuple[AccessControlEntry, ...]


class ScramChange(NamedTuple):
    user: ScramUser
    credential: ScramCredential | None
    """The new credential, or None to delete the existing one."""


class ScramResult(NamedTuple):
    user: str
    error: ErrorCode = ErrorCode.NONE
    message: str = ""


AclResults = tuple[tuple[AclResult, ...], tuple[DeletedAcls, ...]]


CheckAcls = Callable[[Acls, Acls], None]
"""A hook that validates changes to cluster ACLs. It receives all the ACLs before and after the
change, and raises ApiError to reject it."""


def alter_acls(
    view: View,
    added: Sequence[AccessControlEntry],
    deleted: Sequence[AclFilter],
    check: CheckAcls | None = None,
) -> Decision[AclResults]:
    """Add ACLs, then delete those that match a filter.

    Raises:
        ApiError: INVALID_REQUEST if the filters match too many ACLs or are too costly to evaluate,
            or any error from `check`. Nothing is changed.
    """
    acls = view.image.acls
    records = []
    results = []
    for entry in added:
        result = _validate_acl(entry)
        if result.error is ErrorCode.NONE and entry not in acls:
            if len(acls) < STORED_ACLS_MAX:
                acls = acls.set(entry, None)
                records.append(AccessControlEntryRecord(entry))
            else:
                why = f"the cluster already has the maximum of {STORED_ACLS_MAX} ACLs; use prefixes"
                result = AclResult(ErrorCode.POLICY_VIOLATION, why)
        results.append(result)
    deleted_by_filter = _matching(acls, deleted)
    removed = dict.fromkeys(entry for acl in deleted_by_filter for entry in acl.entries)
    records += [AccessControlEntryRecord(entry, removed=True) for entry in removed]
    if check and any(record.entry.resource_type is AclResourceType.CLUSTER for record in records):
        check(view.image.acls, acls.update({}, removed))
    return Decision(tuple(records), (tuple(results), tuple(deleted_by_filter)))


def _matching(
    acls: Iterable[AccessControlEntry], filters: Sequence[AclFilter]
) -> list[DeletedAcls]:
    """The ACLs that each filter selects.

    Raises:
        ApiError: INVALID_REQUEST: COMPARISONS_MAX or DELETED_MAX would be exceeded.
    """
    by_name: dict[str | None, list[AccessControlEntry]] = defaultdict(list)
    all_acls = tuple(acls) if filters else ()
    for entry in all_acls:
        by_name[entry.resource_name].append(entry)
    found = list[DeletedAcls]()
    comparisons = 0
    match_count = 0
    for acl_filter in filters:
        has_name = (
            acl_filter.resource_name is not None
            and acl_filter.pattern_type is not PatternType.MATCH
        )
        candidates = by_name.get(acl_filter.resource_name, ()) if has_name else all_acls
        comparisons += len(candidates)
        if found and comparisons > COMPARISONS_MAX:
            raise ApiError(
                ErrorCode.INVALID_REQUEST,
                f"matching {len(filters)} filters against {len(all_acls)} ACLs is too costly for "
                "one request: send fewer filters, or name a resource in each",
            )
        matches = [entry for entry in candidates if matches_filter(entry, acl_filter)]
        match_count += len(matches)
        if match_count > DELETED_MAX:
            raise ApiError(
                ErrorCode.INVALID_REQUEST,
                f"the filters have at least {match_count} matches, but the limit per request is "
                f"{DELETED_MAX}: send fewer or narrower filters",
            )
        found.append(DeletedAcls(tuple(sorted(matches))))
    return found


def alter_scram(view: View, changes: Sequence[ScramChange]) -> Decision[tuple[ScramResult, ...]]:
    """Set and delete SCRAM credentials. Each user gets one result, and is changed atomically."""
    by_user: dict[str, list[ScramChange]] = {}
    for change in changes:
        by_user.setdefault(change.user[0], []).append(change)
    records: list[UserScramCredentialRecord] = []
    results: list[ScramResult] = []
    capacity = max(0, STORED_CREDENTIALS_MAX - len(view.image.scram))
    for user, user_changes in by_user.items():
        result = _validate_scram_changes(view, user_changes)
        new_count = sum(change.user not in view.image.scram for change in user_changes)
        if result.error is ErrorCode.NONE and new_count > capacity:
            why = f"the cluster can store at most {STORED_CREDENTIALS_MAX} SCRAM credentials"
            result = ScramResult(user, ErrorCode.POLICY_VIOLATION, why)
        if result.error is ErrorCode.NONE:
            capacity -= new_count
            records += [UserScramCredentialRecord(*change) for change in user_changes]
        results.append(result)
    return Decision(tuple(records), tuple(results))


def _validate_acl(entry: AccessControlEntry) -> AclResult:
    why = next(_violations(entry), None)
    return AclResult() if why is None else AclResult(ErrorCode.INVALID_REQUEST, why)


def _violations(entry: AccessControlEntry) -> Iterator[str]:
    if entry.pattern_type not in (PatternType.LITERAL, PatternType.PREFIXED):
        yield f"Invalid patternType {entry.pattern_type.name}"
    for name, member in (
        ("resourceType", entry.resource_type),
        ("operation", entry.operation),
        ("permissionType", entry.permission),
    ):
        if member.name == "ANY":
            yield f"Invalid {name} ANY"
    if entry.resource_type is AclResourceType.CLUSTER and entry.resource_name != CLUSTER:
        yield f"The only valid name for the CLUSTER resource is {CLUSTER}"
    if not entry.resource_name:
        yield "Invalid empty resource name"
    kind, colon, user = entry.principal.partition(":")
    if not (kind and colon and user):
        yield (
            f"Could not parse principal from `{entry.principal}` (no colon is present separating "
            "the principal type from the principal name)"
        )
    if not entry.host:
        yield "Host pattern cannot be null or empty"
    if "/" in entry.host:
        try:
            ip_network(entry.host, strict=False)
        except ValueError as error:
            yield f"Invalid CIDR notation '{entry.host}': {error}"


def _validate_scram_changes(view: View, changes: Iterable[ScramChange]) -> ScramResult:
    """Validate one user's changes. The result holds Kafka's error, or ErrorCode.NONE."""
    seen = set()
    name = ""
    for (name, mechanism), credential in changes:
        if not name:
            why = "Username must not be empty"
            return ScramResult(name, ErrorCode.UNACCEPTABLE_CREDENTIAL, why)
        if mechanism in seen:
            why = "A user credential cannot be altered twice in the same request"
            return ScramResult(name, ErrorCode.DUPLICATE_RESOURCE, why)
        seen.add(mechanism)
        if credential is None:
            if (name, mechanism) not in view.image.scram:
                why = "Attempt to delete a user credential that does not exist"
                return ScramResult(name, ErrorCode.RESOURCE_NOT_FOUND, why)
        elif credential.iterations not in ITERATIONS:
            why = f"Too {'few' if credential.iterations < ITERATIONS.start else 'many'} iterations"
            return ScramResult(name, ErrorCode.UNACCEPTABLE_CREDENTIAL, why)
    return ScramResult(name)
