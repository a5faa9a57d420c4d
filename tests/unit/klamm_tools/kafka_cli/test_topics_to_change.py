"""`kafka-topics --delete` and `--alter` change only what was named."""

import pytest

from klamm_tools.kafka_cli.topics import topics_to_change

TOPICS = ["__consumer_offsets", "a.b", "a-b", "a2b", "c"]


@pytest.mark.parametrize(
    ("text", "selected"),
    [
        ("a.b", "a.b"),
        ("a.b, c", "a.b c"),
        ("'a.b'", "a.b"),
        ("a.b|c,", "a.b c"),
        ("a.b,c.*", "a.b c"),
        ("a.b,[c|(]+", "a.b c"),
        (r"(c|x)|a.b|\(", "a.b c"),
        ("...", ""),
        ("", ""),
        ("a.*", "a.b a-b a2b"),
        ("(a.b|c)", "a.b a-b a2b c"),
        (".*", "a.b a-b a2b c"),
        ("__consumer_offsets", "__consumer_offsets"),
    ],
)
def test_selection(text: str, selected: str) -> None:
    assert topics_to_change(TOPICS, text) == selected.split()
