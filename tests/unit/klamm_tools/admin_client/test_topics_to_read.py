"""Which topics count for the lag of a group."""

from typing import Any

import pytest

from klamm_tools.admin_client.groups import Group, Member, topics_to_read

ALL = {"orders", "orders-eu", "bills"}


def member(**subscription: Any) -> Member:
    return Member("id", None, "client", "host", [], [], **subscription)


@pytest.mark.parametrize(
    ("state", "members", "committed", "expected"),
    [
        ("Empty", [], set(), ALL),
        ("Empty", [], {"orders", "deleted"}, {"orders"}),
        ("PreparingRebalance", [member()], set(), ALL),
        ("CompletingRebalance", [member()], {"orders"}, ALL),
        ("Stable", [member(topics=("orders", "later"))], set(), {"orders"}),
        (
            "Assigning",
            [member(topics=("bills",)), member(pattern=".*s")],
            set(),
            ALL - {"orders-eu"},
        ),
    ],
)
def test_topics_to_read(
    state: str, members: list[Member], committed: set[str], expected: set[str]
) -> None:
    coordinator: Any = None
    group = Group("shop", state, coordinator, "range", members)
    assert topics_to_read(group, committed=committed, existing=ALL) == expected
