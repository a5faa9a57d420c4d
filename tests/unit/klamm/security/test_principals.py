"""Names of users from certificates."""

import pytest
from cryptography import x509
from cryptography.x509 import NameOID

from klamm.common.errors import ApiError
from klamm.security.principals import PrincipalRules
from klamm.security.subjects import Subject, subject_of

SUBJECT = "CN=Alice,OU=Shop,O=Klamm\\, Inc"
ALICE = Subject(SUBJECT, SUBJECT)
WITH_EMAIL = Subject("1.2.840.113549.1.9.1=#1603614062,CN=a", "1.2.840.113549.1.9.1=a@b,CN=a")


@pytest.mark.parametrize(
    ("attributes", "in_java"),
    [
        ({NameOID.COMMON_NAME: "a", NameOID.EMAIL_ADDRESS: "a@b"}, WITH_EMAIL.name),
        ({NameOID.SERIAL_NUMBER: "42", NameOID.COMMON_NAME: "a"}, "CN=a,2.5.4.5=#13023432"),
        ({NameOID.TITLE: "x" * 200}, "2.5.4.12=#0c81c8" + "78" * 200),
        ({NameOID.COMMON_NAME: 'a=#,+<>;"\\ü'}, r"CN=a\=\#\,\+\<\>\;\"\\ü"),
        ({NameOID.COMMON_NAME: "  a b  "}, r"CN=\ \ a b\ \ "),
        ({NameOID.DOMAIN_COMPONENT: "d", NameOID.USER_ID: "u"}, "UID=u,DC=d"),
    ],
)
def test_a_subject_is_spelled_as_in_java(
    attributes: dict[x509.ObjectIdentifier, str], in_java: str
) -> None:
    name = x509.Name([x509.NameAttribute(*attribute) for attribute in attributes.items()])
    assert subject_of(name) == (in_java, name.rfc4514_string())


@pytest.mark.parametrize(
    ("rules", "user"),
    [
        ("DEFAULT", SUBJECT),
        ("", SUBJECT),
        ("RULE:^CN=(.*?),.*$/$1/", "Alice"),
        ("RULE:^CN=(.*?),OU=(.*?),.*$/$2-$1/L", "shop-alice"),
        ("RULE:^CN=(.*?),.*$/$1/U, DEFAULT", "ALICE"),
        ("RULE:^UID=(.*?)$/$1/,RULE:CN=(\\w+),.*/$1/L,DEFAULT", "alice"),
        (r"RULE:^CN=(.*),OU=(.*?),.*$/$2\/\$\\\n$1/", r"Shop/$\nAlice"),
        ("RULE:.*/x/", "xx"),
    ],
)
def test_the_user_of_a_certificate(rules: str, user: str) -> None:
    assert PrincipalRules(rules).principals(ALICE).principal == f"User:{user}"


def test_a_certificate_that_no_rule_matches_is_refused_unless_it_is_of_a_super_user() -> None:
    rules = "RULE:^UID=(.*?)$/$1/"
    with pytest.raises(ApiError, match=r"no rule of ssl\.principal\.mapping\.rules matches"):
        PrincipalRules(rules, {"User:Alice"}).principals(ALICE)
    assert PrincipalRules(rules, {f"User:{SUBJECT}"}).principals(ALICE) == (f"User:{SUBJECT}", None)


@pytest.mark.parametrize(
    ("rules", "names"),
    [
        ("DEFAULT", (f"User:{WITH_EMAIL.name}", f"User:{WITH_EMAIL.former_name}")),
        ("RULE:^.*CN=(.*)$/$1/", ("User:a", None)),
        ("RULE:^[0-9.]+=(.*),.*$/$1/", ("User:#1603614062", "User:a@b")),
        ("RULE:^.*=(.*)@.*$/$1/", ("User:a", None)),
        (r"RULE:^.*CN=(.*)$/x\/$1/", ("User:x/a", r"User:x\/a")),
        ("RULE:.*/x/", ("User:xx", "User:x")),
    ],
)
def test_a_user_keeps_the_name_that_stored_acls_may_have(
    rules: str, names: tuple[str, str | None]
) -> None:
    assert PrincipalRules(rules).principals(WITH_EMAIL) == names


def test_word_characters_are_ascii() -> None:
    rules = PrincipalRules(r"RULE:^CN=(\w+)$/$1/,DEFAULT")
    assert rules.principals(Subject("CN=ü", "CN=ü")) == ("User:CN=ü", "User:ü")


@pytest.mark.parametrize("replacement", ["${1}", "$1$"])
def test_a_replacement_that_java_cannot_apply_is_refused(replacement: str) -> None:
    with pytest.raises(ValueError, match="for a dollar sign"):
        PrincipalRules(f"RULE:^CN=(.*)$/{replacement}/")


@pytest.mark.parametrize("pattern", ["[a-z&&[^b]]", "[a-z[0-9]]"])
def test_a_class_that_means_something_else_in_java_is_refused(pattern: str) -> None:
    with pytest.raises(ValueError, match="is not supported"):
        PrincipalRules(f"RULE:CN=({pattern}+)/$1/")


@pytest.mark.parametrize("rules", ["CN", "RULE:(/x/", "RULE:a/$1/", "RULE:a/b/X", "DEFAULT,x"])
def test_invalid_rules_are_refused(rules: str) -> None:
    with pytest.raises(ValueError, match=r"must be DEFAULT or RULE|not a valid regular expression"):
        PrincipalRules(rules)
