"""Converts lines of standard input to records, like Kafka's `LineMessageReader`.

It works with bytes, so that values need not be text.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from klamm_tools.kafka_cli.command import ToolError

_EXCEPTION = "org.apache.kafka.common.KafkaException: "
"""Kafka's tool prints it before these messages."""

PROPERTIES = (
    "parse.key",
    "key.separator",
    "parse.headers",
    "headers.delimiter",
    "headers.separator",
    "headers.key.separator",
    "null.marker",
    "ignore.error",
)

Headers = list[tuple[str, str | bytes | None]]


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: Headers


class LineReader:
    """Parses lines `headers<tab>key<tab>value`, where headers and keys are optional.

    Raises:
        ToolError: Two separators are the same.
    """

    def __init__(self, properties: Mapping[str, str]) -> None:
        """
        Args:
            properties: See PROPERTIES. headers.separator is a regular expression.
        """
        self._parses_key = is_true(properties.get("parse.key"))
        self._parses_headers = is_true(properties.get("parse.headers"))
        self._ignores_errors = is_true(properties.get("ignore.error"))
        texts = {
            name: properties.get(name, default)
            for name, default in (
                ("headers.delimiter", "\t"),
                ("headers.separator", ","),
                ("headers.key.separator", ":"),
                ("key.separator", "\t"),
            )
        }
        null = properties.get("null.marker")
        _check_distinct(texts, null)
        self._null = None if null is None else null.encode()
        self._key_separator = texts["key.separator"].encode()
        self._headers_delimiter = texts["headers.delimiter"].encode()
        self._header_key_separator = texts["headers.key.separator"].encode()
        try:
            self._headers_separator = re.compile(texts["headers.separator"].encode())
        except re.error as error:
            raise ToolError(f"headers.separator is an invalid regex: {error}") from None

    def records(self, lines: Iterable[bytes]) -> Iterator[Record]:
        """The record of each line.

        Raises:
            ToolError: A line lacks a separator.
        """
        is_plain = not self._parses_key and not self._parses_headers
        for number, line in enumerate(lines, start=1):
            if is_plain:
                yield Record(None, self._unless_null(line), [])
            else:
                yield self._record(line, number)

    def _record(self, line: bytes, number: int) -> Record:
        headers = None
        rest = line
        if self._parses_headers:
            headers, rest = self._split(rest, self._headers_delimiter, "headers delimiter", number)
        key = None
        if self._parses_key:
            key, rest = self._split(rest, self._key_separator, "key separator", number)
        return Record(
            self._unless_null(key),
            self._unless_null(rest),
            [] if self._unless_null(headers) is None else self._headers(headers or b"", number),
        )

    def _split(
        self, line: bytes, separator: bytes, name: str, number: int
    ) -> tuple[bytes | None, bytes]:
        first, has_separator, rest = line.partition(separator)
        if has_separator:
            return first, rest
        if self._ignores_errors:
            return None, line
        raise ToolError(f"{_EXCEPTION}No {name} found on line number {number}: '{_text(line)}'")

    def _headers(self, text: bytes, number: int) -> Headers:
        headers: Headers = []
        for pair in self._headers_separator.split(text):
            name, has_separator, value = pair.partition(self._header_key_separator)
            if not has_separator and not self._ignores_errors:
                raise ToolError(
                    f"{_EXCEPTION}No header key separator found in pair '{_text(pair)}' on line "
                    f"number {number}"
                )
            if name == self._null:
                raise ToolError(
                    f"{_EXCEPTION}Header keys should not be equal to the null marker "
                    f"'{_text(name)}' as they can't be null"
                )
            headers.append((_text(name), self._unless_null(value) if has_separator else None))
        return headers

    def _unless_null(self, value: bytes | None) -> bytes | None:
        return None if value == self._null else value


def split_lines(blocks: Iterable[bytes]) -> Iterator[bytes]:
    r"""Remove the ends of lines. As in Java, \r alone ends a line, too.

    Args:
        blocks: Each ends with \n, except perhaps the last one.
    """
    for block in blocks:
        line = block.removesuffix(b"\n").removesuffix(b"\r")
        if b"\r" in line:
            yield from line.split(b"\r")
        else:
            yield line


def is_true(text: str | None) -> bool:
    """Whether a property is true, as `Boolean.parseBoolean` says."""
    return text is not None and text.strip().lower() == "true"


def _check_distinct(texts: Mapping[str, str], null: str | None) -> None:
    delimiter = "headers.delimiter"
    separator = "headers.separator"
    key_separator = "headers.key.separator"
    for one, other in (
        (delimiter, separator),
        (delimiter, key_separator),
        (separator, key_separator),
    ):
        if texts[one] == texts[other]:
            raise ToolError(f"{_EXCEPTION}{one} and {other} may not be equal")
    for name in ("key.separator", separator, delimiter, key_separator):
        if texts[name] == null:
            raise ToolError(f"{_EXCEPTION}null.marker and {name} may not be equal")


def _text(value: bytes) -> str:
    return value.decode(errors="replace")
