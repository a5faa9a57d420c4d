"""Spells a certificate's subject as Java does, so that Kafka's ACLs name the same users.

    1.2.840.113549.1.9.1=#160d61406578616d706c652e636f6d,CN=a\\=b      Java, and `Subject.name`
    1.2.840.113549.1.9.1=a@example.com,CN=a=b                         `Subject.former_name`

Source: `X500Principal.getName`, which follows RFC 2253.
"""

import re
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from cryptography import x509

_KEYWORDS = frozenset({"CN", "C", "L", "ST", "O", "OU", "STREET", "DC", "UID"})
_ESCAPED = re.compile(r'[,=+<>#;"\\]')
_PADDING = " \r"
_LONG_LENGTH = 0x80


class Subject(NamedTuple):
    name: str
    former_name: str
    """The spelling of RFC 4514, which stored ACLs and nodes of commit 6beb3b15 use."""


def subject_of(name: "x509.Name") -> Subject:
    """Both spellings of a certificate's `subject`."""
    parts = ("+".join(map(_attribute, part)) for part in reversed(name.rdns))
    return Subject(",".join(parts), name.rfc4514_string())


def _attribute(attribute: "x509.NameAttribute[str | bytes]") -> str:
    from cryptography import x509

    keyword = attribute.rfc4514_attribute_name
    if keyword in _KEYWORDS and isinstance(attribute.value, str):
        return f"{keyword}={_escaped(attribute.value)}"
    der = x509.Name([attribute]).public_bytes()
    for _ in ("name", "part", "attribute"):
        der = _content(der)
    value = _content(der)[der[1] :]  # It follows the OID.
    return f"{attribute.oid.dotted_string}=#{value.hex()}"


def _content(der: bytes) -> bytes:
    """Whatever follows the first tag and length."""
    return der[2 + (der[1] - _LONG_LENGTH if der[1] & _LONG_LENGTH else 0) :]


def _escaped(value: str) -> str:
    text = _ESCAPED.sub(r"\\\g<0>", value).replace("\0", r"\00")
    start = len(text) - len(text.lstrip(_PADDING))
    end = len(text.rstrip(_PADDING))
    return "".join(
        character if start <= index < end else "\\" + character
        for index, character in enumerate(text)
    )
