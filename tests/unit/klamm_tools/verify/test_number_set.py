"""NumberSet behaves like Python's set, but stores only ranges."""

from hypothesis import given
from hypothesis import strategies as st

from klamm_tools.verify.number_set import NumberSet

NUMBERS = st.lists(st.integers(0, 20))


def number_set(numbers: list[int]) -> NumberSet:
    result = NumberSet()
    for number in numbers:
        result.add(number)
    return result


@given(NUMBERS, NUMBERS)
def test_operations_match_a_set_and_use_the_fewest_ranges(
    left: list[int], right: list[int]
) -> None:
    for actual, expected in (
        (number_set(left), set(left)),
        (number_set(left) | number_set(right), set(left) | set(right)),
        (number_set(left) - number_set(right), set(left) - set(right)),
    ):
        assert {number for number in range(-1, 22) if number in actual} == expected
        assert len(actual) == len(expected)
        assert len(actual.ranges) == sum(number - 1 not in expected for number in expected)
