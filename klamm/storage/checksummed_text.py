"""Text files in Kafka's formats with a checksum added.

    {"leaderId":2,…,"crc32c":"89ab01cd"}        JSON: the last field, over all bytes before it
    version=1⏎…⏎checksum.crc32c=89ab01cd⏎       properties: the last line, over all lines before it

Kafka and Klamm ignore unknown fields. A format change that readers must not ignore therefore needs
a new version number.
"""

import io
import json
from collections.abc import Iterable

from crc32c import crc32c

_JSON_KEY = "crc32c"
_LINE_KEY = "checksum.crc32c"
_LINE_WORDS = (b"checksum", b"crc32c")
"""If one byte is damaged, at least one of these words is still intact."""


class LaterVersionError(ValueError):
    """The file is valid, but has a later version than this program knows."""


def encode_json(fields: dict[str, object]) -> bytes:
    """Encode `fields` as one line of JSON that ends with a checksum."""
    return add_checksum(json.dumps(fields, separators=(",", ":")).encode())


def add_checksum(body: bytes) -> bytes:
    """Add the checksum to an encoded JSON object."""
    assert body.endswith(b"}"), "an object"
    return body[:-1] + _json_checksum(body[:-1])


def join_with_checksum(pieces: Iterable[bytes]) -> bytes:
    """Like `add_checksum`, for a large object in pieces, which lack its closing brace."""
    data = io.BytesIO()
    data.writelines(pieces)
    with data.getbuffer() as body:
        checksum = _json_checksum(body)
    data.write(checksum)
    return data.getvalue()


def verify_json(data: bytes) -> int:
    """Verify the checksum of a JSON object without decoding it.

    Returns:
        The position at which the last field before the checksum ends.

    Raises:
        ValueError: The checksum is missing or wrong.
    """
    end = max(0, data.rfind(f',"{_JSON_KEY}":"'.encode()))
    if data[end:] != _json_checksum(memoryview(data)[:end]):
        raise ValueError("its checksum does not match its contents")
    return end


def decode_json(data: bytes, kafka_keys: frozenset[str] | None = None) -> dict[str, object]:
    """Decode a file that `encode_json` has written.

    Args:
        data: The whole file.
        kafka_keys: A file with exactly these fields was written by Kafka or by hand, and needs no
            checksum. A damaged checksum is still detected, because it shows up as an extra field.

    Raises:
        ValueError: The file is damaged. The message says what is wrong.
    """
    try:
        fields = json.loads(data)
    except ValueError as error:
        raise ValueError(f"it is not valid JSON: {error}") from error
    except RecursionError as error:
        raise ValueError("its JSON is nested too deeply") from error
    if not isinstance(fields, dict):
        raise ValueError("it is not a JSON object")
    if fields.keys() == kafka_keys:
        return fields
    verify_json(data)
    del fields[_JSON_KEY]
    return fields


def encode_lines(text: bytes) -> bytes:
    """Add a line with the checksum to lines of properties."""
    assert text.endswith(b"\n"), "whole lines"
    return text + _checksum_line(text)


def has_checksum_line(data: bytes) -> bool:
    """Whether lines of properties have a checksum, even if one of its bytes is damaged."""
    return any(word in data for word in _LINE_WORDS)


def decode_lines(data: bytes) -> bytes:
    """Verify the checksum, and return the lines before it.

    Raises:
        ValueError: The checksum is missing or wrong.
    """
    text, _, _ = data.rpartition(f"{_LINE_KEY}=".encode())
    if data != text + _checksum_line(text):
        raise ValueError("its checksum does not match its contents")
    return text


def check_version(fields: dict[str, object], known: int) -> None:
    """Check `data_version` in the fields that `decode_json` has returned.

    Raises:
        LaterVersionError: It is later than `known`.
        ValueError: It is missing or invalid.
    """
    version = fields.get("data_version")
    if isinstance(version, int) and version > known:
        raise LaterVersionError(f"its data_version is {version}, but only {known} is supported")
    if version != known:
        raise ValueError(f"its data_version is {version}, but only {known} is supported")


def _json_checksum(body: bytes | memoryview) -> bytes:
    return f',"{_JSON_KEY}":"{crc32c(body):08x}"}}'.encode()


def _checksum_line(text: bytes) -> bytes:
    return f"{_LINE_KEY}={crc32c(text):08x}\n".encode()
