"""constraints.txt pins what pyproject.toml requires. If a test fails, run `make lock`."""

import re
import tomllib
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
LINES = (ROOT / "constraints.txt").read_text().splitlines()
PINS = [line for line in LINES if not line.startswith("#")]


def group(name: str) -> list[str]:
    """The requirements of a dependency group, with those of the groups that it includes."""
    requirements = []
    for entry in PROJECT["dependency-groups"][name]:
        requirements += [entry] if isinstance(entry, str) else group(entry["include-group"])
    return requirements


def locked_requirements() -> list[Requirement]:
    (names,) = re.findall(r"^LOCKED_GROUPS := (.+)$", (ROOT / "Makefile").read_text(), re.MULTILINE)
    texts = [*PROJECT["build-system"]["requires"], *PROJECT["project"]["dependencies"]]
    for requirements in PROJECT["project"]["optional-dependencies"].values():
        texts += requirements
    for name in names.split():
        texts += group(name)
    return [Requirement(text) for text in texts]


def is_pinned(requirement: Requirement) -> bool:
    """Whether it has a pin, and all its pins meet it: there may be one for each Python."""
    prefix = f"{canonicalize_name(requirement.name)}=="
    versions = [pin.removeprefix(prefix).split()[0] for pin in PINS if pin.startswith(prefix)]
    return bool(versions) and all(version in requirement.specifier for version in versions)


def test_make_lock_has_pinned_every_requirement() -> None:
    unpinned = [str(wanted) for wanted in locked_requirements() if not is_pinned(wanted)]
    assert unpinned == [], "run `make lock`"


def test_pins_have_only_names_and_versions() -> None:
    """A URL or an index would tie the project to the machine that generated the file."""
    assert [pin for pin in PINS if not re.fullmatch(r"[\w.-]+==[\w.]+( ; [^/@]+)?", pin)] == []


def test_groups_that_contradict_the_pins_are_declared_to_uv() -> None:
    """Otherwise uv resolves them together with `dev`, and every `uv run` fails."""
    conflicts = [{item["group"] for item in items} for items in PROJECT["tool"]["uv"]["conflicts"]]
    for name in PROJECT["dependency-groups"]:
        if not all(is_pinned(Requirement(text)) for text in group(name)):
            assert any({name, "dev"} <= groups for groups in conflicts), name
