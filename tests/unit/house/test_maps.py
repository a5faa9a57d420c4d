"""The READMEs list every part of their package."""

import re
from pathlib import Path

import pytest

from docgen.__main__ import PAGES, REFERENCE

ROOT = Path(__file__).resolve().parents[3]


def map_of(package: str) -> set[str]:
    """The files and directories in the first column of the table "The parts"."""
    _, _, section = (ROOT / package / "README.md").read_text().partition("\n## The parts\n")
    cells = re.findall(r"^\| (\[.*?) \|", section.partition("\n## ")[0], re.MULTILINE)
    return {part for cell in cells for part in re.findall("`(.+?)`", cell)}


@pytest.mark.parametrize("package", ["controller", "broker", "klamm", "klamm_tools"])
def test_a_map_lists_exactly_the_parts_of_its_package(package: str) -> None:
    directories = {f"{path.parent.name}/" for path in (ROOT / package).glob("*/__init__.py")}
    modules = {path.name for path in (ROOT / package).glob("[!_]*.py")}
    assert map_of(package) == directories | modules


def test_generated_pages_are_marked() -> None:
    marked = re.findall(r"/(\S+) linguist-generated", (ROOT / ".gitattributes").read_text())
    assert {(REFERENCE / name).resolve() for name in PAGES} <= {ROOT / path for path in marked}
