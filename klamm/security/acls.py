"""Authorizes operations using the ACLs in the metadata. The first rule that applies wins:

    1. super users may do everything
    2. a matching DENY forbids it
    3. a matching ALLOW permits it
    4. without any ACL for the resource, `allow.everyone.if.no.acl.found` decides
    5. otherwise it is forbidden

It does not matter in which order the ACLs were added, or how closely they match the resource's
name.
Source: Kafka's StandardAuthorizer.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum, auto
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from klamm.common.persistent_map import Map
from klamm.config.listeners import normalize_address
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import (
    CLUSTER,
    OPERATIONS,
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)

WILDCARD = "*"
WILDCARD_PRINCIPAL = "User:*"

CACHED_MAX = 10_000
"""Results that are cached, because clients need the same permissions for every request."""

CACHED_NAME_CHARACTERS_MAX = 256
"""Longer names are not cached, since clients could fill the memory with them. No real resource has
a longer name."""

_IMPLIED = {
    AclOperation.DESCRIBE: {
        AclOperation.READ,
        AclOperation.WRITE,
        AclOperation.DELETE,
        AclOperation.ALTER,
    },
    AclOperation.DESCRIBE_CONFIGS: {AclOperation.ALTER_CONFIGS},
}
"""Operations that include another one: a user who may READ may also DESCRIBE."""

Acls = Map[AccessControlEntry, None]


class Requester(NamedTuple):
    principal: str
    host: str
    """The client's IP address."""
    former_principal: str | None = None
    """See `principals.Principals`."""


class _Verdict(IntEnum):
    """What some ACLs say about one user and operation. To combine verdicts, take the greatest."""

    NO_ACLS = auto()
    NO_MATCH = auto()
    """There are ACLs, but only for other users, hosts or operations."""
    ALLOW = auto()
    DENY = auto()


class _Scope(IntEnum):
    """Which resources a cached result is about."""

    NAME = auto()
    ALL_WITH_PREFIX = auto()
    ANY = auto()


_CacheKey = tuple[Requester, AclOperation, AclResourceType, _Scope, str]


class _Pattern:
    """The ACLs that have the same resource type, pattern type and name."""

    __slots__ = ("_latest", "entries")

    def __init__(self) -> None:
        self.entries: list[AccessControlEntry] = []
        self._latest: dict[AclOperation, tuple[Requester, _Verdict]] = {}

    def cached_verdict(self, requester: Requester, operation: AclOperation) -> _Verdict:
        """Like `verdict`, but remember the result until another user asks about this operation.

        A request may name thousands of resources, and thousands of ACLs on `*` or on a shared
        prefix may match each of them. Without this cache, those two numbers would multiply.
        """
        latest = self._latest.get(operation)
        if latest is None or latest[0] != requester:
            latest = self._latest[operation] = requester, self.verdict(requester, operation)
        return latest[1]

    def verdict(self, requester: Requester, operation: AclOperation) -> _Verdict:
        verdict = _Verdict.NO_MATCH
        for entry in self.entries:
            if _applies_to(entry, operation) and _matches_requester(entry, requester):
                if entry.permission is Permission.DENY:
                    return _Verdict.DENY
                verdict = _Verdict.ALLOW
        return verdict


class _Index:
    """The ACLs for one type of resource, indexed by name."""

    def __init__(self) -> None:
        self.literal: dict[str, _Pattern] = defaultdict(_Pattern)
        self.prefixed: dict[str, _Pattern] = defaultdict(_Pattern)
        self.lengths: set[int] = set()
        """The lengths of all prefixes. A name's ACLs are found by looking it up truncated to each
        length, which is quick even with thousands of prefixes."""

    def add(self, entry: AccessControlEntry) -> None:
        if entry.pattern_type is PatternType.PREFIXED:
            self.prefixed[entry.resource_name].entries.append(entry)
            self.lengths.add(len(entry.resource_name))
        else:
            self.literal[entry.resource_name].entries.append(entry)

    def matching(self, name: str) -> Iterator[_Pattern]:
        """Yield the patterns that match a resource of this name."""
        if name in self.literal:
            yield self.literal[name]
        yield from self.covering(name)

    def covering(self, prefix: str) -> Iterator[_Pattern]:
        """Yield the patterns that match every name beginning with `prefix`."""
        if WILDCARD in self.literal:
            yield self.literal[WILDCARD]
        for length in self.lengths:
            if length <= len(prefix) and (pattern := self.prefixed.get(prefix[:length])):
                yield pattern

    def within(self, prefix: str) -> Iterator[tuple[_Pattern, Iterator[_Pattern]]]:
        """Yield the patterns whose own name begins with `prefix`.

        Each comes with all the patterns that match whatever it matches, including itself.
        """
        for name, pattern in self.literal.items():
            if name.startswith(prefix) and name != WILDCARD:
                yield pattern, self.matching(name)
        for name, pattern in self.prefixed.items():
            if name.startswith(prefix):
                yield pattern, self.covering(name)


class Authorizer:
    """Decides on requests to one node."""

    def __init__(self, config: AuthorizerConfig, acls: Callable[[], Acls]) -> None:
        """`acls` returns the ACLs of the latest metadata image."""
        self._config = config
        self._latest = acls
        self._acls: Acls = Map()
        self._by_type: dict[AclResourceType, _Index] = defaultdict(_Index)
        self._cache: dict[_CacheKey, bool] = {}

    @property
    def acls(self) -> Acls:
        """The current ACLs. It returns the same object for as long as they do not change."""
        return self._latest()

    def is_super_user(self, requester: Requester) -> bool:
        """Whether the user may do everything, whatever the ACLs say."""
        super_users = self._config.super_users
        return requester.principal in super_users or requester.former_principal in super_users

    def allows(
        self,
        requester: Requester,
        operation: AclOperation,
        resource_type: AclResourceType,
        name: str = CLUSTER,
    ) -> bool:
        """Whether the user may do this with the named resource."""
        return self._cached((requester, operation, resource_type, _Scope.NAME, name))

    def allowed(
        self, requester: Requester, resource_type: AclResourceType, name: str = CLUSTER
    ) -> list[AclOperation]:
        """All operations that the user may do with the named resource."""
        self._update_index()
        patterns = tuple(self._by_type[resource_type].matching(name))
        operations = OPERATIONS[resource_type]
        if self.is_super_user(requester):
            return list(operations)
        return [
            operation for operation in operations if self._decide(requester, operation, patterns)
        ]

    def allows_any(
        self, requester: Requester, operation: AclOperation, resource_type: AclResourceType
    ) -> bool:
        """Whether the user may do this with at least one possible resource of this type, which need
        not exist."""
        return self._cached((requester, operation, resource_type, _Scope.ANY, ""))

    def allows_all(
        self,
        requester: Requester,
        operation: AclOperation,
        resource_type: AclResourceType,
        prefix: str = "",
    ) -> bool:
        """Whether the user may do this with every possible resource of this type whose name begins
        with `prefix`."""
        return self._cached((requester, operation, resource_type, _Scope.ALL_WITH_PREFIX, prefix))

    def _cached(self, key: _CacheKey) -> bool:
        self._update_index()
        allowed = self._cache.get(key)
        if allowed is None:
            allowed = self._evaluate(*key)
            if len(self._cache) >= CACHED_MAX:
                self._cache.clear()
            if len(key[-1]) <= CACHED_NAME_CHARACTERS_MAX:
                self._cache[key] = allowed
        return allowed

    def _evaluate(
        self,
        requester: Requester,
        operation: AclOperation,
        resource_type: AclResourceType,
        scope: _Scope,
        name: str,
    ) -> bool:
        if self.is_super_user(requester):
            return True
        index = self._by_type[resource_type]
        match scope:
            case _Scope.NAME:
                return self._decide(requester, operation, index.matching(name))
            case _Scope.ALL_WITH_PREFIX:
                return self._decide_all(requester, operation, index, name)
            case _Scope.ANY:
                return self._decide_any(requester, operation, index)

    def _decide(
        self, requester: Requester, operation: AclOperation, patterns: Iterable[_Pattern]
    ) -> bool:
        """Whether the operation is allowed on a resource that exactly these patterns match."""
        verdict = _combined(requester, operation, patterns)
        if verdict is _Verdict.NO_ACLS:
            return self._config.allows_without_acls
        return verdict is _Verdict.ALLOW

    def _decide_all(
        self, requester: Requester, operation: AclOperation, index: _Index, prefix: str
    ) -> bool:
        if _combined(requester, operation, index.covering(prefix)) is _Verdict.ALLOW:
            below = (pattern.verdict(requester, operation) for pattern, _ in index.within(prefix))
            return _Verdict.DENY not in below
        # Every name with this prefix has the same ACLs as the prefix itself or as a longer pattern.
        return self._decide(requester, operation, index.covering(prefix)) and all(
            self._decide(requester, operation, patterns) for _, patterns in index.within(prefix)
        )

    def _decide_any(self, requester: Requester, operation: AclOperation, index: _Index) -> bool:
        global_verdict = _combined(requester, operation, index.covering(""))
        if global_verdict in (_Verdict.ALLOW, _Verdict.DENY):
            return global_verdict is _Verdict.ALLOW
        return self._config.allows_without_acls or any(
            pattern.verdict(requester, operation) is _Verdict.ALLOW
            and self._decide(requester, operation, patterns)
            for pattern, patterns in index.within("")
        )

    def _update_index(self) -> None:
        latest = self._latest()
        if latest is self._acls:
            return
        self._by_type = defaultdict(_Index)
        for entry in latest:
            self._by_type[entry.resource_type].add(entry)
        self._cache.clear()
        self._acls = latest


def _combined(
    requester: Requester, operation: AclOperation, patterns: Iterable[_Pattern]
) -> _Verdict:
    verdicts = [pattern.cached_verdict(requester, operation) for pattern in patterns]
    return max(verdicts, default=_Verdict.NO_ACLS)


def _matches_requester(entry: AccessControlEntry, requester: Requester) -> bool:
    principals = (requester.principal, requester.former_principal, WILDCARD_PRINCIPAL)
    return entry.principal in principals and (
        entry.host == WILDCARD or _includes(entry.host, requester.host)
    )


@lru_cache(CACHED_MAX)
def _includes(acl_host: str, address: str) -> bool:
    """Whether an ACL's host is this address, in any notation, or a network such as 10.0.0.0/8 that
    contains it. The result is cached, because parsing an address takes longer than everything
    else."""
    if "/" not in acl_host:
        return normalize_address(acl_host) == address
    try:
        return ip_address(address) in ip_network(acl_host, strict=False)
    except ValueError:
        return False  # The client has no IP address.


def _applies_to(entry: AccessControlEntry, operation: AclOperation) -> bool:
    """Whether an ACL applies to this operation.

    An ALLOW includes the operations that it implies, but a DENY applies only to the one that it
    names: denying READ does not deny DESCRIBE.
    """
    if entry.operation in (operation, AclOperation.ALL):
        return True
    return entry.permission is Permission.ALLOW and entry.operation in _IMPLIED.get(operation, ())
