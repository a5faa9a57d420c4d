"""English for messages."""

import pytest

from klamm.common.formatting import join_names


@pytest.mark.parametrize(
    ("names", "at_most", "text"),
    [
        ("", None, ""),
        ("a", None, "a"),
        ("a b", None, "a and b"),
        ("a b c", None, "a, b and c"),
        ("a b c", 3, "a, b and c"),
        ("a b c d", 2, "a, b and 2 more"),
    ],
)
def test_names_are_listed(names: str, at_most: int | None, text: str) -> None:
    assert join_names(names.split(), at_most=at_most) == text
