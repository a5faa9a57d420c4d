"""Names of users from certificates."""

import pytest

from klamm.common.security.principals import PrincipalRules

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
        ("RULE:^UID=(.*?)$/$1/", SUBJECT),
    ],
)
def test_the_user_of_a_certificate(rules: str, user: str) -> None:
    assert PrincipalRules(rules).principal(SUBJECT) == f"User:{user}"


@pytest.mark.parametrize("rules", ["CN", "RULE:(/x/", "RULE:a/$1/", "RULE:a/b/X", "DEFAULT,x"])
def test_invalid_rules_are_refused(rules: str) -> None:
    with pytest.raises(ValueError, match=r"must be DEFAULT or RULE|not a valid regular expression"):
        PrincipalRules(rules)
