"""Names of users from certificates."""

import pytest

from klamm.common.errors import ApiError
from klamm.security.principals import PrincipalRules

SUBJECT = "CN=Alice,OU=Shop,O=Klamm\\, Inc"


@pytest.mark.parametrize(
    ("rules", "user"),
    [
        ("DEFAULT", SUBJECT),
        ("", SUBJECT),
        ("RULE:^CN=(.*?),.*$/$1/", "Alice"),
        ("RULE:^CN=(.*?),OU=(.*?),.*$/$2-$1/L", "shop-alice"),
        ("RULE:^CN=(.*?),.*$/$1/U, DEFAULT", "ALICE"),
        ("RULE:^UID=(.*?)$/$1/,RULE:CN=(\\w+),.*/$1/L,DEFAULT", "alice"),
    ],
)
def test_the_user_of_a_certificate(rules: str, user: str) -> None:
    assert PrincipalRules(rules).principal(SUBJECT) == f"User:{user}"


def test_a_certificate_that_no_rule_matches_is_refused_unless_it_is_of_a_super_user() -> None:
    rules = "RULE:^UID=(.*?)$/$1/"
    with pytest.raises(ApiError, match=r"no rule of ssl\.principal\.mapping\.rules matches"):
        PrincipalRules(rules, {"User:Alice"}).principal(SUBJECT)
    assert PrincipalRules(rules, {f"User:{SUBJECT}"}).principal(SUBJECT) == f"User:{SUBJECT}"


@pytest.mark.parametrize("rules", ["CN", "RULE:(/x/", "RULE:a/$1/", "RULE:a/b/X", "DEFAULT,x"])
def test_invalid_rules_are_refused(rules: str) -> None:
    with pytest.raises(ValueError, match=r"must be DEFAULT or RULE|not a valid regular expression"):
        PrincipalRules(rules)
