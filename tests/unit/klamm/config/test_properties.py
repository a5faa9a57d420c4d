"""Java's `.properties` format. The expected values are those of java.util.Properties."""

import pytest

from klamm.config.properties import Property, read_properties


@pytest.mark.parametrize(
    ("text", "key", "value"),
    [
        # The three separators, with spaces around them.
        ("a=1", "a", "1"),
        ("a:1", "a", "1"),
        ("a 1", "a", "1"),
        ("  a  =  1", "a", "1"),
        ("a\t:\t1", "a", "1"),
        # Only the first separator counts.
        ("listeners=A://:9092", "listeners", "A://:9092"),
        ("a==1", "a", "=1"),
        ("a : =1", "a", "=1"),
        # No value, or only a key.
        ("a=", "a", ""),
        ("a", "a", ""),
        # Escapes, also in keys.
        (r"a\=b=c", "a=b", "c"),
        (r"a\ b=c", "a b", "c"),
        (r"a=\u00e9\t\\x\q", "a", "é\t\\xq"),
        # Continued lines: spaces at the beginning of the next line are removed, others are kept.
        ("a=1,\\\n   2", "a", "1,2"),
        ("a=1 \\\r\n\t2", "a", "1 2"),
        # An even number of backslashes does not continue the line.
        ("a=1\\\\", "a", "1\\"),
        ("a=1\\", "a", "1"),
    ],
)
def test_the_key_and_value_of_a_line(text: str, key: str, value: str) -> None:
    assert read_properties(text) == (Property(key, value, 1),)


def test_comments_blank_lines_and_line_numbers() -> None:
    text = "# first\n\n  ! second \\\nnode.id=1\n\nlisteners=A,\\\n  # not a comment\nx=2\n"
    assert read_properties(text) == (
        Property("node.id", "1", 4),
        Property("listeners", "A,# not a comment", 6),
        Property("x", "2", 8),
    )


def test_a_repeated_key_is_returned_twice() -> None:
    assert [setting.value for setting in read_properties("a=1\na=2")] == ["1", "2"]
