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
from collections.abc import Callable, Iterator, Sequence
from ipaddress import ip_address, ip_network
from typing import NamedTuple

from klamm.common.config.listeners import normal_address
from klamm.common.config.security import AuthorizerConfig
from klamm.common.metadata.access import (
    CLUSTER,
    OPERATIONS,
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.common.persistent_map import Map

ANYTHING = "*"
EVERYBODY = "User:*"

CACHED_MAX = 10_000
"""Results that are cached, because clients need the same permissions for every request."""

CACHED_NAME_CHARACTERS_MAX = 256
"""Longer names are not cached, since clients could fill the memory with them. No resource has a
longer name."""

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


_Question = tuple[Requester, AclOperation, AclResourceType, str, bool]
"""The last two are a name, and whether it stands for all names that begin with it."""


class _Index:
    """The ACLs for one type of resource, indexed by name."""

    def __init__(self) -> None:
        self.literal: dict[str, list[AccessControlEntry]] = defaultdict(list)
        self.prefixed: dict[str, list[AccessControlEntry]] = defaultdict(list)
        self.lengths: set[int] = set()
        """Lengths of all prefixes. To find the ACLs for a name, it is looked up cut to each length,
        which is quick even with thousands of prefixes."""

    def add(self, entry: AccessControlEntry) -> None:
        if entry.pattern_type is PatternType.PREFIXED:
            self.prefixed[entry.resource_name].append(entry)
            self.lengths.add(len(entry.resource_name))
        else:
            self.literal[entry.resource_name].append(entry)

    def of(self, name: str) -> Iterator[AccessControlEntry]:
        """All ACLs that match a resource of this name."""
        yield from self.literal.get(name, ())
        if name != ANYTHING:
            yield from self.literal.get(ANYTHING, ())
        yield from self.over(name)

    def over(self, prefix: str) -> Iterator[AccessControlEntry]:
        """Prefixed ACLs that match every name beginning with `prefix`."""
        for length in self.lengths:
            if length <= len(prefix):
                yield from self.prefixed.get(prefix[:length], ())


class Authorizer:
    """Decides on requests to one node."""

    def __init__(self, config: AuthorizerConfig, acls: Callable[[], Acls]) -> None:
        """`acls` returns the ACLs of the latest metadata image."""
        self._config = config
        self._latest = acls
        self._acls: Acls = Map()
        self._by_type: dict[AclResourceType, _Index] = {}
        self._cache: dict[_Question, bool] = {}

    @property
    def acls(self) -> Acls:
        """The present ACLs: the same object for as long as they do not change."""
        return self._latest()

    def is_super_user(self, who: Requester) -> bool:
        """Whether the user may do everything, whatever the ACLs say."""
        return who.principal in self._config.super_users

    def allows(
        self,
        who: Requester,
        operation: AclOperation,
        resource_type: AclResourceType,
        name: str = CLUSTER,
    ) -> bool:
        """Whether the user may do this with the named resource."""
        self._update_index()
        key = (who, operation, resource_type, name, False)
        allowed = self._cache.get(key)
        if allowed is None:
            allowed = self._decide(who, operation, self._entries(resource_type, name))
            self._remember(key, name, allowed)
        return allowed

    def _remember(self, key: _Question, name: str, allowed: bool) -> None:
        if len(self._cache) >= CACHED_MAX:
            self._cache.clear()
        if len(name) <= CACHED_NAME_CHARACTERS_MAX:
            self._cache[key] = allowed

    def allowed(
        self, who: Requester, resource_type: AclResourceType, name: str = CLUSTER
    ) -> list[AclOperation]:
        """All operations that the user may do with the named resource."""
        self._update_index()
        entries = self._entries(resource_type, name)
        operations = OPERATIONS[resource_type]
        return [operation for operation in operations if self._decide(who, operation, entries)]

    def allows_any(
        self, who: Requester, operation: AclOperation, resource_type: AclResourceType
    ) -> bool:
        """Whether there could be a resource of this type with which the user may do this. It need
        not exist."""
        self._update_index()
        if self.is_super_user(who):
            return True
        index = self._by_type.get(resource_type, _Index())
        if any(_denies(entry, who, operation) for entry in index.literal.get(ANYTHING, ())):
            return False
        for name, entries in index.literal.items():
            allowed = any(_allows(entry, who, operation) for entry in entries)
            if allowed and (name == ANYTHING or self.allows(who, operation, resource_type, name)):
                return True
        for prefix, entries in index.prefixed.items():
            denied = any(_denies(entry, who, operation) for entry in index.over(prefix))
            if not denied and any(_allows(entry, who, operation) for entry in entries):
                return True
        return self._config.allows_without_acls

    def allows_all(
        self,
        who: Requester,
        operation: AclOperation,
        resource_type: AclResourceType,
        prefix: str = "",
    ) -> bool:
        """Whether the user may do this with every possible resource of this type whose name begins
        with `prefix`."""
        self._update_index()
        key = (who, operation, resource_type, prefix, True)
        allowed = self._cache.get(key)
        if allowed is None:
            index = self._by_type.get(resource_type, _Index())
            of_all = index.literal.get(ANYTHING, ())
            # Each such name has the same ACLs as one of these names or prefixes.
            names = (name for name in index.literal if name.startswith(prefix))
            prefixes = (prefix, *(longer for longer in index.prefixed if longer.startswith(prefix)))
            allowed = all(
                self._decide(who, operation, entries)
                for entries in (
                    *(tuple(index.of(name)) for name in names),
                    *((*of_all, *index.over(start)) for start in prefixes),
                )
            )
            self._remember(key, prefix, allowed)
        return allowed

    def _update_index(self) -> None:
        latest = self._latest()
        if latest is self._acls:
            return
        self._by_type = defaultdict(_Index)
        hosts = {ANYTHING: ANYTHING}
        for entry in latest:
            # There may be 10,000 ACLs, and parsing an address takes longer than all the rest.
            if entry.host not in hosts:
                hosts[entry.host] = normal_address(entry.host)
            if hosts[entry.host] != entry.host:
                entry = entry._replace(host=hosts[entry.host])
            self._by_type[entry.resource_type].add(entry)
        self._cache.clear()
        self._acls = latest

    def _entries(self, resource_type: AclResourceType, name: str) -> Sequence[AccessControlEntry]:
        index = self._by_type.get(resource_type)
        return () if index is None else tuple(index.of(name))

    def _decide(
        self, who: Requester, operation: AclOperation, entries: Sequence[AccessControlEntry]
    ) -> bool:
        """Whether `entries`, the ACLs that match a resource, allow the operation."""
        if self.is_super_user(who):
            return True
        if not entries:
            return self._config.allows_without_acls
        if any(_denies(entry, who, operation) for entry in entries):
            return False
        return any(_allows(entry, who, operation) for entry in entries)


def _fits(entry: AccessControlEntry, who: Requester) -> bool:
    return entry.principal in (who.principal, EVERYBODY) and (
        entry.host in (who.host, ANYTHING) or ("/" in entry.host and _is_in(who.host, entry.host))
    )


def _is_in(host: str, network: str) -> bool:
    """Whether an address is in a network such as 10.0.0.0/8."""
    try:
        return ip_address(host) in ip_network(network, strict=False)
    except ValueError:
        return False  # The host is not an IP address.


def _denies(entry: AccessControlEntry, who: Requester, operation: AclOperation) -> bool:
    """A DENY is only for the operation that it names: denying DESCRIBE does not deny READ."""
    named = entry.operation in (operation, AclOperation.ALL)
    return entry.permission is Permission.DENY and named and _fits(entry, who)


def _allows(entry: AccessControlEntry, who: Requester, operation: AclOperation) -> bool:
    named = entry.operation in (operation, AclOperation.ALL)
    implied = entry.operation in _IMPLIED.get(operation, ())
    return entry.permission is Permission.ALLOW and (named or implied) and _fits(entry, who)
