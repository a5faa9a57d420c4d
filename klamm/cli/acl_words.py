"""The words of `klamm acls check`: parses operations, and describes ACLs in sentences. Pure."""

from typing import Any

from klamm.common.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.common.security.acls import ANYTHING, EVERYBODY, Decision, Reason, Requester
from klamm.common.security.principals import USER


def principal(user: str) -> str:
    """`alice` and `User:alice` are the same user."""
    return user if user.startswith(USER) else USER + user


def operation(text: str) -> AclOperation:
    """Parse `read` or `describe-configs`. Names of Kafka's tools are accepted, too:
    `DescribeConfigs`.

    Raises:
        ValueError: The operation is unknown. The message is a sentence.
    """
    known = {
        member.name.replace("_", ""): member for member in AclOperation if member.name != "ANY"
    }
    found = known.get(text.upper().replace("_", "").replace("-", ""))
    if found is None:
        names = ", ".join(map(_word, known.values()))
        raise ValueError(f"unknown operation {text!r}; use {names}")
    return found


def explanation(
    verdict: Decision, who: Requester, what: AclOperation, kind: AclResourceType, name: str
) -> str:
    """Whether the user may do it, and why."""
    permission = Permission.ALLOW if verdict.allowed else Permission.DENY
    answer = AccessControlEntry(
        kind, name, PatternType.LITERAL, who.principal, who.host, what, permission
    )
    match verdict.reason:
        case Reason.SUPER_USER:
            why = f"{who.principal} is in the brokers' {verdict.reason.value}."
        case Reason.NO_ACLS:
            state = "true" if verdict.allowed else "false"
            why = f"There is no ACL on {_resource(answer)}, and {verdict.reason.value} is {state}."
        case Reason.NOT_ALLOWED:
            why = f"No ACL on {_resource(answer)} allows it."
        case Reason.ACL:
            assert verdict.entry is not None
            why = f"This ACL decides: {sentence(verdict.entry)}"
    return f"{sentence(answer)}\n{why}"


def sentence(entry: AccessControlEntry) -> str:
    """Describe an ACL: `alice may read topics that begin with orders.`"""
    allows = entry.permission is Permission.ALLOW
    host = "" if entry.host == ANYTHING else f" from {entry.host}"
    if entry.principal == EVERYBODY:
        subject = f"{'Everybody' if allows else 'Nobody'}{host} may"
    else:
        subject = f"{entry.principal.removeprefix(USER)}{host} {'may' if allows else 'may not'}"
    verb = _word(entry.operation)
    if entry.operation is AclOperation.ALL:
        verb = "do everything with" if allows else "do anything with"
    if entry.resource_type is AclResourceType.CLUSTER:
        # CREATE on the cluster allows to create topics in it.
        verb = f"{verb.removesuffix(' with')} on"
    return f"{subject} {verb} {_resource(entry)}."


def as_json(entry: AccessControlEntry) -> dict[str, Any]:
    """An ACL as JSON, with Kafka's names."""
    return {key: getattr(value, "name", value) for key, value in entry._asdict().items()}


def _resource(of: AccessControlEntry) -> str:
    """`topic orders`, `topics that begin with orders`, `all topics`, `the cluster`."""
    if of.resource_type is AclResourceType.CLUSTER:
        return "the cluster"
    noun = _word(of.resource_type).replace("-", " ")
    if of.pattern_type is PatternType.PREFIXED:
        return f"{noun}s that begin with {of.resource_name}"
    return f"all {noun}s" if of.resource_name == ANYTHING else f"{noun} {of.resource_name}"


def _word(value: AclOperation | AclResourceType) -> str:
    """`describe-configs` for DESCRIBE_CONFIGS."""
    return value.name.lower().replace("_", "-")
