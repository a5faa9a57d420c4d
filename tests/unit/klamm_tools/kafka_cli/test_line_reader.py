"""`kafka-console-producer` makes a record of each line."""

import pytest

from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.line_reader import LineReader, Record, split_lines


def test_bytes_that_are_no_text_stay_the_same() -> None:
    reader = LineReader({"parse.key": "true"})

    assert list(reader.records([b"\xff\t\x00\xfe"])) == [Record(b"\xff", b"\x00\xfe", [])]


def test_all_ends_of_lines() -> None:
    assert list(split_lines([b"unix\n", b"windows\r\n", b"old\rmac\n", b"\n", b"last"])) == [
        b"unix",
        b"windows",
        b"old",
        b"mac",
        b"",
        b"last",
    ]


def test_a_separator_of_headers_may_be_an_expression() -> None:
    reader = LineReader({"parse.headers": " TRUE ", "headers.separator": "[;,]"})

    (record,) = reader.records([b"a:1;b:2,c:\tvalue"])

    assert record.headers == [("a", b"1"), ("b", b"2"), ("c", b"")]


def test_a_header_without_a_name_is_refused() -> None:
    reader = LineReader({"parse.headers": "true", "null.marker": "-"})

    with pytest.raises(ToolError, match="can't be null"):
        list(reader.records([b"-:1\tvalue"]))
