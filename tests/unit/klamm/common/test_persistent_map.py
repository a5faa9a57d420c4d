"""A persistent map behaves like a dict whose former states remain."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.common.persistent_map import Map

KEYS = st.integers(0, 200) | st.text(max_size=2)
CHANGES = st.tuples(st.dictionaries(KEYS, st.integers()), st.sets(KEYS))


@pytest.mark.slow
@given(start=st.dictionaries(KEYS, st.integers()), changes=st.lists(CHANGES))
def test_each_state_equals_a_dict(
    start: dict[int | str, int], changes: list[tuple[dict[int | str, int], set[int | str]]]
) -> None:
    expected = start
    present = Map(start)
    states = [(expected, present)]
    for added, deleted in changes:
        gone = deleted & expected.keys()
        expected = {key: value for key, value in expected.items() if key not in gone} | added
        present = present.update(added, gone)
        states.append((expected, present))
    for like, state in states:
        assert dict(state) == like
        assert (len(state), state) == (len(like), Map(like))
        assert hash(state) == hash(Map(like))
        assert all(state.get(key) == like.get(key) for key in (*like, "missing", -1))


def test_one_entry_is_set_and_deleted() -> None:
    one = Map({"a": 1})
    assert dict(one.set("b", 2).set("a", 3)) == {"a": 3, "b": 2}
    assert dict(one.delete("a")) == {}
    assert dict(one) == {"a": 1}
    with pytest.raises(KeyError):
        one.delete("b")
