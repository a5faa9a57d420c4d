"""Builds principals, the user names that appear in ACLs, such as `User:alice`.

With TLS client certificates, the name is the certificate's whole subject as Java spells it
(`User:CN=alice,OU=shop,O=Example`), unless `ssl.principal.mapping.rules` changes it. Source:
Kafka's SslPrincipalMapper, KIP-371.
"""

import re
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from klamm.common.errors import ApiError, ErrorCode, StartError
from klamm.config.security import ANONYMOUS as ANONYMOUS
from klamm.config.security import TlsConfig
from klamm.security.subjects import Subject

USER = "User:"

_SEPARATOR = re.compile(r",\s*(?=DEFAULT|RULE:)")
_RULE = re.compile(r"RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?)")
_GROUP = re.compile(r"\$(\d+)")
_GROUP_OR_ESCAPE = re.compile(r"\$(\d+)|\\(.)")
_ESCAPE = re.compile(r"\\.")
_CLASS_OPERATOR = re.compile(r"\[[^\]]*(\[|&&)")


class Principals(NamedTuple):
    """The names of one user. ACLs and `super.users` match both."""

    principal: str
    former_principal: str | None = None
    """What nodes of commit 6beb3b15 call the user of a certificate. Stored ACLs may name that."""


@dataclass(frozen=True, slots=True)
class _Rule:
    """A rule. Without a pattern, it is DEFAULT, which keeps the subject as it is."""

    pattern: re.Pattern[str] | None
    former_pattern: re.Pattern[str] | None = None
    """The same, but \\w and the like are not limited to ASCII."""
    replacement: str = ""
    """In Java's syntax."""
    case: str = ""

    def name(self, subject: str) -> str | None:
        if self.pattern is None:
            return subject
        if not self.pattern.fullmatch(subject):
            return None
        # Kafka calls replaceAll, so a pattern without anchors may be replaced more than once.
        return self._in_case(self.pattern.sub(_python_template(self.replacement), subject))

    def former_name(self, subject: str) -> str | None:
        if self.former_pattern is None:
            return subject
        if match := self.former_pattern.fullmatch(subject):
            with suppress(re.error, IndexError):  # Those nodes did not start with this rule.
                return self._in_case(match.expand(_GROUP.sub(r"\\g<\1>", self.replacement)))
        return None

    def _in_case(self, name: str) -> str:
        return {"L": name.lower(), "U": name.upper()}.get(self.case, name)


class PrincipalRules:
    """The rules of `ssl.principal.mapping.rules`. The first one whose pattern matches the whole
    subject applies."""

    def __init__(self, text: str, super_users: Collection[str] = ()) -> None:
        """Parse the rules. A subject that `super_users` names as a whole needs no rule.

        Raises:
            ValueError: The message continues a sentence that begins with the key's name.
        """
        self._super_users = super_users
        self._rules = [_rule(part.strip()) for part in _SEPARATOR.split(text.strip() or "DEFAULT")]

    def principals(self, subject: Subject) -> Principals:
        """The user names for a certificate's subject.

        Raises:
            ApiError: No rule matches. Operators omit DEFAULT to keep such certificates out.
        """
        names = [rule.name(subject.name) for rule in self._rules]
        former_names = [rule.former_name(subject.former_name) for rule in self._rules]
        current = self._first_principal(names, subject.name)
        former = self._first_principal(former_names, subject.former_name)
        if (principal := current or former) is None:
            raise ApiError(
                ErrorCode.SASL_AUTHENTICATION_FAILED,
                f"no rule of ssl.principal.mapping.rules matches the certificate of {subject.name}",
            )
        return Principals(principal, None if former == principal else former)

    def _first_principal(self, names: list[str | None], subject: str) -> str | None:
        for name in names:
            if name is not None:
                return USER + name
        return USER + subject if USER + subject in self._super_users else None


def _rule(text: str) -> _Rule:
    if text == "DEFAULT":
        return _Rule(None)
    match = _RULE.fullmatch(text)
    if match is None:
        raise ValueError(f"must be DEFAULT or RULE:pattern/replacement/[LU], got {text!r}")
    pattern, replacement, case = match.groups()
    if operator := _CLASS_OPERATOR.search(_ESCAPE.sub("", pattern)):
        raise ValueError(
            f"contains {text!r}, but {operator[1]} within […] is not supported: list the "
            "characters in one class, and put a backslash before a literal [ or &"
        )
    if "$" in _GROUP_OR_ESCAPE.sub("", replacement):
        raise ValueError(f"contains {text!r}: write $1 for a group, and \\$ for a dollar sign")
    try:
        compiled = re.compile(pattern, re.ASCII)  # In Java, \w and (?i) know only ASCII.
        compiled.sub(_python_template(replacement), "")
    except (re.error, IndexError) as error:
        raise ValueError(
            f"contains {text!r}, which is not a valid regular expression: {error}"
        ) from None
    return _Rule(compiled, re.compile(pattern), replacement, case)


def _python_template(replacement: str) -> str:
    """In Java, a group is $1, and a backslash makes any character literal."""
    return _GROUP_OR_ESCAPE.sub(
        lambda match: rf"\g<{match[1]}>" if match[1] else match[2].replace("\\", r"\\"), replacement
    )


def rules_of(config: TlsConfig) -> PrincipalRules:
    """The rules that a node's configuration has for one port.

    Raises:
        StartError: They are invalid.
    """
    try:
        return PrincipalRules(config.principal_rules, config.super_users)
    except ValueError as error:
        raise StartError(f"ssl.principal.mapping.rules {error}.") from None
