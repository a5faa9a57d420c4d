"""Reads the lines that are piped into a command to become records. They stay bytes."""

import codecs
from collections.abc import Callable, Iterator
from itertools import count

from klamm.common.errors import CommandError


def read_lines(readline: Callable[[int], bytes], bytes_max: int) -> Iterator[bytes]:
    """Yield each line with its ending. A UTF-8 byte-order mark at the very start is left out.

    Args:
        readline: Reads a line, but at most this many bytes.
        bytes_max: The limit for a line without its ending.

    Raises:
        CommandError: A line is too long, or the input is UTF-16.
    """
    for number in count(1):
        line = readline(len(codecs.BOM_UTF8) + bytes_max + len(b"\r\n"))
        if number == 1:
            if line.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
                raise CommandError(
                    "The input begins with the byte-order mark of UTF-16, whose lines cannot be "
                    "split as bytes. Convert it first: iconv -f UTF-16 -t UTF-8"
                )
            line = line.removeprefix(codecs.BOM_UTF8)
        if not line:
            return
        if len(line) > bytes_max and len(line.removesuffix(b"\n").removesuffix(b"\r")) > bytes_max:
            raise CommandError(
                f"Line {number} of the input exceeds {bytes_max:,} bytes. Only the lines before it "
                "were sent."
            )
        yield line
