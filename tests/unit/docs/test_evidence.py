"""The tests and transcripts that the explanations cite as evidence exist."""

import re
from pathlib import Path

import pytest

from tests.sim.brokers.replay import PROFILES

ROOT = Path(__file__).resolve().parents[3]
EXPLANATION = ROOT / "docs" / "explanation"
TRANSCRIPTS = ROOT / "tests" / "golden" / "raft"
QUORUM_PAGE = (EXPLANATION / "quorum.md").read_text()

CITATION = re.compile(r"\[`(test_\w+)(?:\[([^]]+)\])?`\]\(([^)]+)\)")
"""A link to a test: its name, optionally a profile of the broker simulator, and its file."""


@pytest.mark.parametrize("page", sorted(EXPLANATION.glob("*.md")), ids=lambda page: page.name)
def test_each_cited_test_is_in_the_linked_file(page: Path) -> None:
    text = page.read_text()
    assert re.findall(r"`test_\w+[`\[]", CITATION.sub("", text)) == [], "link to the test's file"
    for name, profile, path in CITATION.findall(text):
        assert name in re.findall(r"def (\w+)", (page.parent / path).read_text()), path
        assert not profile or profile in PROFILES


def test_each_difference_from_kraft_cites_a_test_or_is_marked_untested() -> None:
    _, *differences = QUORUM_PAGE.partition("\n## Differences from KRaft\n")[2].split("\n- ")
    assert differences
    assert [item for item in differences if not (CITATION.search(item) or "untested" in item)] == []


def test_the_election_walkthrough_quotes_its_transcript() -> None:
    transcript = (TRANSCRIPTS / "leader-killed.txt").read_text()
    excerpts = re.findall(r"(?ms)^```text\n(.*?)^```", QUORUM_PAGE)
    assert excerpts
    assert [excerpt for excerpt in excerpts if excerpt not in transcript] == []


def test_every_transcript_is_linked() -> None:
    assert [
        path.name for path in TRANSCRIPTS.iterdir() if f"/{path.name})" not in QUORUM_PAGE
    ] == []
