"""Piped lines stay bytes, except for a byte-order mark at the very start."""

import io

import pytest

from klamm.common.errors import CommandError
from klamm_tools.piped_lines import read_lines

MARK = b"\xef\xbb\xbf"


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        (b"", []),
        (MARK, []),
        (b"a\r\n\n\xe9\0", [b"a\r\n", b"\n", b"\xe9\0"]),
        (MARK + b"12345\r\n" + MARK + b"\n\xff\xfe", [b"12345\r\n", MARK + b"\n", b"\xff\xfe"]),
    ],
)
def test_lines(data: bytes, lines: list[bytes]) -> None:
    assert list(read_lines(io.BytesIO(data).readline, 5)) == lines


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
def test_utf_16_is_refused(encoding: str) -> None:
    with pytest.raises(CommandError, match="UTF-16"):
        next(read_lines(io.BytesIO("\ufeffa\n".encode(encoding)).readline, 5))


@pytest.mark.parametrize(
    "line", [b"123456", b"123456\n", b"12345" + b"\r" * 9, bytes(100_000)], ids=len
)
def test_a_long_line_is_refused_before_it_is_read(line: bytes) -> None:
    stream = io.BytesIO(b"a\n" + line)
    with pytest.raises(CommandError, match="Line 2 of the input exceeds 5 bytes"):
        list(read_lines(stream.readline, 5))
    assert stream.tell() < 20
