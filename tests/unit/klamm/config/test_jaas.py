"""JAAS values, with the results of Kafka's JaasConfig."""

import pytest

from klamm.config.jaas import options_of


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("bare", "bare"),
        ('""', ""),
        (r'"b\tc\n"', "b\tc\n"),
        (r"'b\\c\''", "b\\c'"),
        (r'"\"\q\u0041"', '"qu0041'),
        (r'"\101\61\400"', "A1 0"),
    ],
)
def test_a_value(written: str, value: str) -> None:
    assert options_of(f"a.Module Required password={written} x=y;") == {"password": value, "x": "y"}


@pytest.mark.parametrize(
    "text",
    ["M required a=b", "M required a=b//c\n;", "M a=b;", "M required a;", r"M required a='\';"],
)
def test_other_text_is_refused(text: str) -> None:
    assert options_of(text) is None
