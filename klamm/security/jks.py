"""Reads JKS keystores, the default format of `keytool` up to Java 8.

    store         FEEDFEED, version 2, the number of entries, the entries, SHA-1 checksum
    private key   1, alias, date, EncryptedPrivateKeyInfo, the number of certificates, these
    certificate   2, alias, date, the certificate

Numbers are big-endian. Source: OpenJDK's `sun.security.provider.JavaKeyStore` and `KeyProtector`.
`cryptography` does not read this format, and `pyjks` needs a compiler and four more packages.
"""

import hashlib
import hmac
import io
from typing import NamedTuple

MAGIC = b"\xfe\xed\xfe\xed"

_VERSION = 2
_PRIVATE_KEY = 1
_CERTIFICATE = 2
_SHA1_BYTES = 20
_CHECKSUM_SALT = b"Mighty Aphrodite"


class Entry(NamedTuple):
    protected_key: bytes
    """Empty for a trusted certificate."""
    chain: tuple[bytes, ...]
    """Certificates as DER, the entry's own first."""


def read(data: bytes, password: str) -> list[Entry]:
    """The entries of a store. As in Java, the checksum is verified only if there is a password.

    Raises:
        ValueError: The password is wrong, or the store is damaged.
    """
    body = data[:-_SHA1_BYTES]
    checksum = data[-_SHA1_BYTES:]
    if password and not hmac.compare_digest(_sha1(password, _CHECKSUM_SALT + body), checksum):
        raise ValueError("the keystore password is wrong, or the file is damaged")
    stream = io.BytesIO(body[len(MAGIC) :])
    if _number(stream, 4) != _VERSION:
        raise ValueError(f"the JKS file does not have version {_VERSION}")
    entries = []
    for _ in range(_number(stream, 4)):
        tag = _number(stream, 4)
        _alias = _sized(stream, 2)
        _date = _take(stream, 8)
        if tag not in (_PRIVATE_KEY, _CERTIFICATE):
            raise ValueError("the JKS file has an entry of an unknown type")
        key, count = (_sized(stream, 4), _number(stream, 4)) if tag == _PRIVATE_KEY else (b"", 1)
        typed = [(_sized(stream, 2), _sized(stream, 4)) for _ in range(count)]
        entries.append(Entry(key, tuple(certificate for _type, certificate in typed)))
    return entries


def private_key(entry: Entry, password: str) -> bytes:
    """The entry's key as PKCS#8 in DER.

    Raises:
        ValueError: The password is wrong.
    """
    # SEQUENCE { algorithm, OCTET STRING { salt, encrypted key, checksum } }
    fields = io.BytesIO(_der_value(io.BytesIO(entry.protected_key)))
    _algorithm = _der_value(fields)
    protected = _der_value(fields)
    block = protected[:_SHA1_BYTES]
    encrypted = protected[_SHA1_BYTES:-_SHA1_BYTES]
    mask = bytearray()
    while len(mask) < len(encrypted):
        block = _sha1(password, block)
        mask += block
    key = bytes(one ^ other for one, other in zip(encrypted, mask, strict=False))
    if not hmac.compare_digest(_sha1(password, key), protected[-_SHA1_BYTES:]):
        raise ValueError("the private key password is wrong")
    return key


def _sha1(password: str, data: bytes) -> bytes:
    return hashlib.sha1(password.encode("utf-16-be") + data).digest()  # noqa: S324 - the format's


def _der_value(stream: io.BytesIO) -> bytes:
    _tag, length = _take(stream, 2)
    return _take(stream, _number(stream, min(length - 0x80, 4)) if length > 0x80 else length)


def _sized(stream: io.BytesIO, length_bytes: int) -> bytes:
    return _take(stream, _number(stream, length_bytes))


def _number(stream: io.BytesIO, size: int) -> int:
    return int.from_bytes(_take(stream, size))


def _take(stream: io.BytesIO, size: int) -> bytes:
    data = stream.read(size)
    if len(data) < size:
        raise ValueError("the JKS file is truncated")
    return data
