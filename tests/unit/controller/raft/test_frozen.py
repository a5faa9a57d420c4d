"""klamm.common.frozen.replace behaves like dataclasses.replace."""

import dataclasses
from dataclasses import dataclass
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.common.frozen import replace


@dataclass(frozen=True, kw_only=True)
class Point:
    x: int
    y: int = 2
    name: str = ""


@dataclass(frozen=True, slots=True)
class Slotted:
    x: int


@given(
    st.integers(),
    st.integers(),
    st.fixed_dictionaries({}, optional={"x": st.integers(), "name": st.text()}),
)
def test_the_copy_is_the_same_as_with_dataclasses_replace(
    x: int, y: int, changes: dict[str, Any]
) -> None:
    before = Point(x=x, y=y)
    after = replace(before, **changes)
    assert after == dataclasses.replace(before, **changes)
    assert hash(after) == hash(dataclasses.replace(before, **changes))
    assert before == Point(x=x, y=y), "the original has changed"


def test_the_copy_is_frozen() -> None:
    with pytest.raises(dataclasses.FrozenInstanceError):
        replace(Point(x=1), y=3).x = 4  # type: ignore[misc]  # the point


def test_a_class_with_slots_is_refused() -> None:
    with pytest.raises(AttributeError):
        replace(Slotted(1), x=2)
