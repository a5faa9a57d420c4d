"""The rules of ACLs, as in Kafka, and the index compared with a simple implementation."""

import random
import tracemalloc
from itertools import combinations

import pytest

from klamm.common.persistent_map import Map
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm.security.acls import Authorizer, Requester

TOPIC = AclResourceType.TOPIC
READ = AclOperation.READ
WRITE = AclOperation.WRITE
DESCRIBE = AclOperation.DESCRIBE
ALICE = Requester("User:alice", "10.0.0.1")


def entry(rule: str) -> AccessControlEntry:
    """An ACL from a text such as `allow alice 10.0.0.1 read shop*`, where a star at the end means a
    prefix."""
    permission, user, host, operation, name = rule.split()
    is_prefix = len(name) > 1 and name.endswith("*")
    return AccessControlEntry(
        resource_type=TOPIC,
        resource_name=name.rstrip("*") if is_prefix else name,
        pattern_type=PatternType.PREFIXED if is_prefix else PatternType.LITERAL,
        principal=f"User:{user}",
        host=host,
        operation=AclOperation[operation.upper()],
        permission=Permission[permission.upper()],
    )


def authorizer(*rules: str, everyone: bool = False) -> Authorizer:
    config = AuthorizerConfig(super_users=frozenset({"User:root"}), allows_without_acls=everyone)
    acls = Map({entry(rule): None for rule in rules})
    return Authorizer(config, lambda: acls)


@pytest.mark.parametrize(
    ("rules", "operation", "name", "may"),
    [
        ([], READ, "shop", False),
        (["allow alice * read shop"], READ, "shop", True),
        (["allow alice * read shop"], READ, "shop-1", False),
        (["allow alice * read shop*"], READ, "shop-1", True),
        (["allow alice * read *"], READ, "shop", True),
        (["allow * * read shop"], READ, "shop", True),
        (["allow bob * read shop"], READ, "shop", False),
        (["allow alice 10.0.0.2 read shop"], READ, "shop", False),
        (["allow alice 10.0.0.1 all shop"], WRITE, "shop", True),
        (["allow alice 10.1.2.3/8 read shop"], READ, "shop", True),
        (["allow alice 10.1.0.0/16 read shop"], READ, "shop", False),
        (["allow alice * read shop", "deny * 0.0.0.0/0 read shop"], READ, "shop", False),
        (["allow alice ::/0 read shop"], READ, "shop", False),
        # The right to read, write, delete or alter includes the right to describe.
        (["allow alice * read shop"], DESCRIBE, "shop", True),
        (["allow alice * create shop"], DESCRIBE, "shop", False),
        (["allow alice * alter_configs shop"], AclOperation.DESCRIBE_CONFIGS, "shop", True),
        (["allow alice * describe shop"], READ, "shop", False),
        # A DENY counts more than an ALLOW, but only for the same operation.
        (["allow alice * all *", "deny alice * read shop*"], READ, "shop", False),
        (["allow alice * read shop", "deny * 10.0.0.1 all *"], READ, "shop", False),
        (["allow alice * all *", "deny alice * read shop"], DESCRIBE, "shop", True),
        (["allow alice * read shop", "deny alice * read shop-1"], READ, "shop", True),
    ],
)
def test_which_acls_allow_an_operation(
    rules: list[str], operation: AclOperation, name: str, may: bool
) -> None:
    made = authorizer(*rules)
    assert made.allows(ALICE, operation, TOPIC, name) is may
    assert made.allows(Requester("User:root", "x"), operation, TOPIC, name), (
        "a super user may do everything"
    )


def test_different_notations_of_an_address_are_the_same() -> None:
    """Java writes IPv6 addresses without abbreviations."""
    made = authorizer("allow alice * read shop", "deny alice 0:0:0:0:0:0:0:1 read shop")
    assert not made.allows(Requester("User:alice", "::1"), READ, TOPIC, "shop")


def test_resources_without_acls() -> None:
    made = authorizer("allow bob * read shop", everyone=True)
    assert made.allows(ALICE, READ, TOPIC, "other")
    assert not made.allows(ALICE, READ, TOPIC, "shop")


@pytest.mark.parametrize(
    ("rules", "may"),
    [
        ([], False),
        (["allow alice * write shop"], True),
        (["allow alice * write shop*"], True),
        (["allow alice * write shop", "deny alice * write shop"], False),
        (["allow alice * write shop-1*", "deny alice * write shop*"], False),
        (["allow alice * write shop*", "deny alice * write shop-1*"], True),
        (["allow alice * write shop*", "deny alice * write *"], False),
        (["allow alice * write *", "deny alice * write shop"], True),
    ],
)
def test_when_a_user_may_do_something_with_any_resource(rules: list[str], may: bool) -> None:
    assert authorizer(*rules).allows_any(ALICE, WRITE, TOPIC) is may


@pytest.mark.parametrize(
    ("rules", "everyone", "may"),
    [
        ([], False, False),
        (["allow alice * read *"], False, True),
        (["allow alice * read *", "allow bob * all shop"], False, True),
        (["allow alice * read *", "deny bob * all shop"], False, True),
        (["allow alice * read *", "deny alice * read shop"], False, False),
        (["allow alice * read *", "deny alice * read shop*"], False, False),
        ([], True, True),
        (["allow bob * read shop"], True, False),
        (["allow bob * read shop*"], True, False),
        (["allow alice * read shop*"], True, True),
    ],
)
def test_when_a_user_may_do_something_with_all_resources(
    rules: list[str], everyone: bool, may: bool
) -> None:
    made = authorizer(*rules, everyone=everyone)
    assert made.allows_all(ALICE, READ, TOPIC) is may
    assert made.allows_all(Requester("User:root", "x"), READ, TOPIC)


@pytest.mark.parametrize("everyone", [False, True])
def test_a_prefix_is_allowed_if_every_name_with_it_is(everyone: bool) -> None:
    rules = [
        f"{who} * read {pattern}"
        for who in ("allow alice", "deny alice", "allow bob")
        for pattern in ("*", "a", "a*", "ab", "ab*", "abb", "abb*", "b*")
    ]
    for pair in combinations(rules, 2):
        made = authorizer(*pair, everyone=everyone)
        may = all(made.allows(ALICE, READ, TOPIC, name) for name in ("ab", "abb", "abbx", "abx"))
        assert made.allows_all(ALICE, READ, TOPIC, "ab") is may, pair


def test_new_acls_apply_at_once() -> None:
    acls = Map({entry("allow alice * read shop"): None})
    config = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
    made = Authorizer(config, lambda: acls)
    assert made.allows(ALICE, READ, TOPIC, "shop")
    acls = Map()
    assert not made.allows(ALICE, READ, TOPIC, "shop")


def test_checking_unknown_names_takes_no_memory() -> None:
    made = authorizer("allow alice * read shop")
    tracemalloc.start()
    try:
        for number in range(100):
            assert not made.allows(ALICE, READ, TOPIC, f"{number:04}" * 2_000)
        assert tracemalloc.get_traced_memory()[0] < 100_000
    finally:
        tracemalloc.stop()


def test_the_index_gives_the_same_result_as_a_check_of_each_acl() -> None:
    rng = random.Random(1)
    names = ["a", "ab", "abc", "b", "*"]
    for _ in range(300):
        rules = [
            f"{rng.choice(['allow', 'deny'])} {rng.choice(['alice', '*', 'bob'])} * "
            f"{rng.choice(['read', 'all', 'write'])} {rng.choice(names)}{rng.choice(['', '*'])}"
            for _ in range(rng.randrange(5))
        ]
        entries = [entry(rule.replace("**", "*")) for rule in rules]
        made = authorizer(*(rule.replace("**", "*") for rule in rules))
        for name in names[:-1]:
            fits = [
                one_entry
                for one_entry in entries
                if one_entry.principal in ("User:alice", "User:*")
                and one_entry.operation in (READ, AclOperation.ALL)
                and (
                    name.startswith(one_entry.resource_name)
                    if one_entry.pattern_type is PatternType.PREFIXED
                    else one_entry.resource_name in ("*", name)
                )
            ]
            expected = bool(fits) and all(acl.permission is Permission.ALLOW for acl in fits)
            assert made.allows(ALICE, READ, TOPIC, name) is expected, (rules, name)


def test_acls_and_super_users_match_a_former_name() -> None:
    renamed = ALICE._replace(former_principal="User:old")
    assert authorizer("allow old * read shop").allows(renamed, READ, TOPIC, "shop")
    denying = authorizer("allow alice * read shop", "deny old * read shop")
    assert denying.allows(ALICE, READ, TOPIC, "shop")
    assert not denying.allows(renamed, READ, TOPIC, "shop")
    assert authorizer().is_super_user(ALICE._replace(former_principal="User:root"))
