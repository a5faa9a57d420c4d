"""Keeps other people's text from controlling the terminal, and shows progress on it."""

import re
import sys
from collections.abc import Callable

_CONTROLS = r"\x00-\x08\x0b-\x1f\x7f-\x9f\u2028\u2029\u202a-\u202e\u2066-\u2069\ud800-\udfff"
"""Control characters other than tabs and line breaks, Unicode's own line breaks, the characters
that reverse the direction of the text after them, and surrogates, which cannot be written."""

_IN_A_LINE = re.compile(f"[\t\n{_CONTROLS}]")
_IN_LINES = re.compile(f"(?!\r\n)[{_CONTROLS}]")


def printable(text: str) -> str:
    """A name or a sentence, with control characters and line breaks written as escapes."""
    return _IN_A_LINE.sub(_escape, text)


def printable_lines(text: str) -> str:
    """As `printable`, but line breaks and tabs stay."""
    return _IN_LINES.sub(_escape, text)


def printable_json(text: str) -> str:
    """JSON with the same meaning, and escapes for the control characters that JSON allows."""
    return _IN_LINES.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def _escape(match: re.Match[str]) -> str:
    return ascii(match[0])[1:-1]


def record_writer() -> Callable[[bytes], object]:
    """A function that writes records to standard output. A pipe or a file gets the exact bytes."""
    write = sys.stdout.buffer.write
    if not sys.stdout.isatty():
        return write
    return lambda data: write(printable_lines(data.decode(errors="backslashreplace")).encode())


class ProgressLine:
    """One line on standard error, if that is a terminal."""

    def __init__(self) -> None:
        self._is_shown = False

    def show(self, text: str) -> None:
        """Replace the line. An empty text removes it."""
        if (text or self._is_shown) and sys.stderr.isatty():
            sys.stderr.write(f"\r\x1b[K{text}")
            sys.stderr.flush()
            self._is_shown = bool(text)
