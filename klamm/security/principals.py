"""Builds principals, the user names that appear in ACLs, such as `User:alice`.

With TLS client certificates, the name is the certificate's whole subject in the order of RFC 2253
(`User:CN=alice,OU=shop,O=Example`), unless `ssl.principal.mapping.rules` changes it. Source:
Kafka's SslPrincipalMapper, KIP-371.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass

from klamm.common.errors import ApiError, ErrorCode
from klamm.config.security import ANONYMOUS as ANONYMOUS

USER = "User:"

_SEPARATOR = re.compile(r",\s*(?=DEFAULT|RULE:)")
_RULE = re.compile(r"RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?)")
_GROUP = re.compile(r"\$(\d+)")


@dataclass(frozen=True, slots=True)
class _Rule:
    """A rule. Without a pattern, it is DEFAULT, which keeps the subject as it is."""

    pattern: re.Pattern[str] | None
    replacement: str = ""
    case: str = ""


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

    def principal(self, subject: str) -> str:
        """The user name for a certificate's subject.

        Raises:
            ApiError: No rule matches. Operators omit DEFAULT to keep such certificates out.
        """
        for rule in self._rules:
            if rule.pattern is None:
                return USER + subject
            if (match := rule.pattern.fullmatch(subject)) is not None:
                name = match.expand(rule.replacement)
                return USER + {"L": name.lower(), "U": name.upper()}.get(rule.case, name)
        if USER + subject in self._super_users:
            return USER + subject
        raise ApiError(
            ErrorCode.SASL_AUTHENTICATION_FAILED,
            f"no rule of ssl.principal.mapping.rules matches the certificate of {subject}",
        )


def _rule(text: str) -> _Rule:
    if text == "DEFAULT":
        return _Rule(None)
    match = _RULE.fullmatch(text)
    if match is None:
        raise ValueError(f"must be DEFAULT or RULE:pattern/replacement/[LU], got {text!r}")
    pattern, replacement, case = match.groups()
    try:
        # Groups are $1 in Java, and \g<1> in Python.
        rule = _Rule(re.compile(pattern), _GROUP.sub(r"\\g<\1>", replacement), case)
        re.sub(rule.pattern or "", rule.replacement, "")
    except (re.error, IndexError) as error:
        raise ValueError(
            f"contains {text!r}, which is not a valid regular expression: {error}"
        ) from None
    return rule
