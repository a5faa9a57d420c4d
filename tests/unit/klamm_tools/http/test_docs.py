"""The documentation in the browser."""

import re

import pytest
from fastapi import HTTPException

from klamm_tools.documentation import directory
from klamm_tools.http import docs


def test_headings_have_the_anchors_of_github() -> None:
    html = docs.page("# A broker dies\n\n## What `acks=all` means, and what not\n", "a.md")
    assert re.findall(r'id="([^"]*)"', html) == ["a-broker-dies", "what-acksall-means-and-what-not"]


@pytest.mark.parametrize("path", ["../pyproject.toml", "how-to", "none.md", "n" * 300, "a\0"])
def test_only_pages_are_shown(path: str) -> None:
    with pytest.raises(HTTPException):
        docs.show(path)


@pytest.mark.slow
def test_every_page_can_be_shown() -> None:
    for path in directory().rglob("*.md"):
        docs.show(str(path.relative_to(directory())))


@pytest.mark.slow
def test_all_links_lead_to_a_page() -> None:
    for file in directory().rglob("*.md"):
        html = docs.page(file.read_text(), str(file.relative_to(directory())))
        for target in re.findall('href="([^":#]+)["#]', html.split("<article>")[1]):
            assert (file.parent / target).resolve().is_relative_to(directory()), (file, target)
            assert (file.parent / target).exists(), (file, target)
