r"""Parses Java `.properties` files, the format of Kafka's configuration.

    # a comment          ! another
    node.id=1            key, then = or : or whitespace, then the value
    listeners : A://:1,\\
                B://:2   a backslash at the end joins lines; the next line's indentation is ignored
    name=caf\\u00e9       escapes: \\t \\n \\r \\f \\uXXXX, and \\x for any other x

Source: java.util.Properties.load.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass

_SIMPLE_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_KEY = re.compile(r"(?:\\.|[^\\=:\s])*")
_SEPARATOR = re.compile(r"\s*[=:]?\s*")


@dataclass(frozen=True, slots=True)
class Property:
    key: str
    value: str
    line: int
    """The number of its first line, from 1."""


def read_properties(text: str) -> tuple[Property, ...]:
    """The properties in their order. Duplicate keys are kept."""
    return tuple(_split(line, number) for number, line in _logical_lines(text))


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Lines joined after backslashes, without empty lines and comments, each with its number."""
    first_number = 0
    parts = list[str]()
    for number, raw in enumerate(re.split(r"\r\n|\r|\n", text), start=1):
        line = raw.lstrip(" \t\f")
        if not parts:
            if not line or line[0] in "#!":
                continue
            first_number = number
        is_continued = (len(line) - len(line.rstrip("\\"))) % 2 == 1
        parts.append(line[:-1] if is_continued else line)
        if not is_continued:
            yield first_number, "".join(parts)
            parts = []
    if parts:
        yield first_number, "".join(parts)


def _split(line: str, number: int) -> Property:
    key = _KEY.match(line)
    assert key is not None, "the pattern matches the empty string"
    separator = _SEPARATOR.match(line, key.end())
    assert separator is not None, "the pattern matches the empty string"
    return Property(_unescape(key.group()), _unescape(line[separator.end() :]), number)


def _unescape(text: str) -> str:
    def replace(match: re.Match[str]) -> str:
        escape = match.group(1)
        if len(escape) == 5:
            return chr(int(escape[1:], 16))
        return _SIMPLE_ESCAPES.get(escape, escape)

    return _ESCAPE.sub(replace, text)
