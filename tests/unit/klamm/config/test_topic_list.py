"""The list of topics that exist from the start: what it means, and what is refused."""

import pytest

from klamm.config.initial_topics import InitialTopic, parse_topics

ORDERS = InitialTopic(name="orders", partitions=6, replicas=3)
EVENTS = InitialTopic(name="events", partitions=1, replicas=1, cleanup_policy="compact")


@pytest.mark.parametrize(
    ("text", "topics"),
    [
        ("", ()),
        ("orders:6:3", (ORDERS,)),
        ("orders:6:3,events:1:1:compact", (ORDERS, EVENTS)),
        ("orders:6:3,\n  events:1:1:compact\n", (ORDERS, EVENTS)),
    ],
)
def test_a_list_of_topics(text: str, topics: tuple[InitialTopic, ...]) -> None:
    assert parse_topics(text) == topics


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("orders", r"^orders must be NAME:PARTITIONS:REPLICAS\[:CLEANUP_POLICY\]$"),
        ("a:1:1,orders:0:1", "^orders:0:1: PARTITIONS must be between 1 and 10,000, got '0'$"),
        (
            "orders:1:many",
            "^orders:1:many: REPLICAS must be between 1 and 3, one per broker, got 'many'",
        ),
        ("orders:1:4", "^orders:1:4: REPLICAS must be between 1 and 3, one per broker, got '4'$"),
        ("orders:1:1:zip", "^orders:1:1:zip: CLEANUP_POLICY must be compact or delete, got 'zip'$"),
        ("events:1:1:compact,delete", "^delete must be NAME"),
        ("a:1:1,b:1:1,a:2:1", "^a is listed twice$"),
        ("a:6000:1,b:6000:1", "^at most 10,000 partitions are allowed, got 12,000$"),
    ],
)
def test_an_error_names_the_entry_and_what_is_allowed(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_topics(text, replicas_max=3)
