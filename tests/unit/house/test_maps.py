"""The READMEs list every part of their package, and their round figures are roughly true."""

import re
from pathlib import Path

import pytest

from docgen.__main__ import PAGES, REFERENCE

ROOT = Path(__file__).resolve().parents[3]
TOLERANCE = 0.2
"""A figure may be off by this share before someone has to renew it."""

packages = pytest.mark.parametrize("package", ["controller", "broker", "klamm"])


def map_of(package: str) -> dict[str, str]:
    """The files and directories in the table "The parts", each with its column "lines"."""
    _, _, section = (ROOT / package / "README.md").read_text().partition("\n## The parts\n")
    rows = re.findall(r"^\| (\[.*?) \|(.*?)\|", section.partition("\n## ")[0], re.MULTILINE)
    return {part: lines.strip() for parts, lines in rows for part in re.findall("`(.+?)`", parts)}


def is_about(figure: str, directory: Path) -> bool:
    return abs(int(figure.replace(",", "")) / lines_in(directory) - 1) <= TOLERANCE


def lines_in(directory: Path) -> int:
    return sum(path.read_bytes().count(b"\n") for path in directory.rglob("*.py"))


@packages
def test_a_map_lists_exactly_the_parts_of_its_package(package: str) -> None:
    directories = {f"{path.parent.name}/" for path in (ROOT / package).glob("*/__init__.py")}
    modules = {path.name for path in (ROOT / package).glob("[!_]*.py")}
    assert set(map_of(package)) == directories | modules


@packages
def test_the_sizes_in_a_map_are_roughly_true(package: str) -> None:
    sizes = {ROOT / package / part: figure for part, figure in map_of(package).items() if figure}
    assert sizes
    assert [
        f"{path.name} has {lines_in(path):,} lines, not {figure}"
        for path, figure in sizes.items()
        if not is_about(figure, path)
    ] == []


def test_the_sizes_in_the_readme_are_roughly_true() -> None:
    controller, raft = re.findall(r"([\d,]+) lines", (ROOT / "README.md").read_text())
    assert is_about(controller, ROOT / "controller"), lines_in(ROOT / "controller")
    assert raft == map_of("controller")["raft/"]


def test_generated_pages_are_marked() -> None:
    marked = re.findall(r"/(\S+) linguist-generated", (ROOT / ".gitattributes").read_text())
    assert {(REFERENCE / name).resolve() for name in PAGES} <= {ROOT / path for path in marked}
