"""The page about the ways through the code names files and functions that exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs/development/code-paths.md"
ROW = re.compile(r"^\| `([^`]+\.py)` \| (?:`(\w+)`)? \|", re.MULTILINE)
STEPS = [(file, name) for file, name in ROW.findall(PAGE.read_text()) if name]


@pytest.mark.parametrize(("file", "function"), STEPS)
def test_the_function_is_in_the_file(file: str, function: str) -> None:
    assert re.search(rf"^ *(async )?def {function}\(", (ROOT / file).read_text(), re.MULTILINE)


def test_each_file_exists() -> None:
    files = set(re.findall(r"`([\w/]+\.py)`", PAGE.read_text()))
    assert files
    assert [file for file in files if not (ROOT / file).exists()] == []
