"""The words and sentences of `klamm acls check`."""

from typing import Any

import pytest

from klamm.cli import acl_words
from klamm.common.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.common.security.acls import Decision, Reason, Requester

TOPIC, GROUP, CLUSTER = AclResourceType.TOPIC, AclResourceType.GROUP, AclResourceType.CLUSTER
READ, ALL = AclOperation.READ, AclOperation.ALL
ALICE = "User:alice"
DENY = {"permission": Permission.DENY}


def acl(
    kind: AclResourceType, name: str, operation: AclOperation, **other: Any
) -> AccessControlEntry:
    allows = AccessControlEntry(
        kind, name, PatternType.LITERAL, ALICE, "*", operation, Permission.ALLOW
    )
    return allows._replace(**other)


@pytest.mark.parametrize(
    ("entry", "said"),
    [
        (acl(TOPIC, "orders", READ), "alice may read topic orders."),
        (
            acl(GROUP, "shop", READ, pattern_type=PatternType.PREFIXED, host="10.0.0.7", **DENY),
            "alice from 10.0.0.7 may not read groups that begin with shop.",
        ),
        (
            acl(TOPIC, "*", ALL, principal="User:*", **DENY),
            "Nobody may do anything with all topics.",
        ),
        (
            acl(AclResourceType.TRANSACTIONAL_ID, "pay", ALL, principal="User:*"),
            "Everybody may do everything with transactional id pay.",
        ),
        (
            acl(CLUSTER, "kafka-cluster", AclOperation.DESCRIBE_CONFIGS),
            "alice may describe-configs on the cluster.",
        ),
        (acl(CLUSTER, "kafka-cluster", ALL), "alice may do everything on the cluster."),
    ],
)
def test_the_sentence_for_an_acl(entry: AccessControlEntry, said: str) -> None:
    assert acl_words.sentence(entry) == said


@pytest.mark.parametrize(
    ("text", "found"),
    [("read", READ), ("Read", READ), ("describe-configs", AclOperation.DESCRIBE_CONFIGS)]
    + [(name, AclOperation.DESCRIBE_CONFIGS) for name in ("DescribeConfigs", "DESCRIBE_CONFIGS")],
)
def test_names_of_operations(text: str, found: AclOperation) -> None:
    assert acl_words.operation(text) is found


@pytest.mark.parametrize("text", ["", "any", "eat"])
def test_unknown_operations_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="use all, read, write"):
        acl_words.operation(text)


@pytest.mark.parametrize(
    ("verdict", "said"),
    [
        (
            Decision(True, Reason.ACL, acl(GROUP, "shop", READ)),
            ("alice may read topic orders.\nThis ACL decides: alice may read group shop."),
        ),
        (
            Decision(False, Reason.NOT_ALLOWED),
            "alice may not read topic orders.\nNo ACL on topic orders allows it.",
        ),
        (
            Decision(True, Reason.SUPER_USER),
            "alice may read topic orders.\nUser:alice is in the brokers' super.users.",
        ),
        (
            Decision(False, Reason.NO_ACLS),
            (
                "alice may not read topic orders.\n"
                "There is no ACL on topic orders, and allow.everyone.if.no.acl.found is false."
            ),
        ),
    ],
)
def test_the_explanation_of_a_decision(verdict: Decision, said: str) -> None:
    assert acl_words.explanation(verdict, Requester(ALICE, "*"), READ, TOPIC, "orders") == said
