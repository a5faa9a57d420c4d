"""The digest of the source tells commits apart, wherever they are installed."""

from pathlib import Path

import pytest

from klamm.telemetry.build import digest_of

PARTS = ("broker", "controller", "common", "metadata", "v1")


def write_source(root: Path, *, is_installed: bool = False, changed: str = "") -> Path:
    """Write a file in each of PARTS. Returns the directory of the package `klamm`."""
    package = root / "klamm"
    nodes = package / "_nodes" if is_installed else root
    for part in PARTS:
        directory = (nodes if part in ("broker", "controller") else package) / part / "inner"
        directory.mkdir(parents=True)
        (directory / "module.py").write_text(f"{part} = {part == changed}")
    return package


def test_a_clone_and_its_wheel_have_the_same_digest(tmp_path: Path) -> None:
    clone = write_source(tmp_path / "clone")
    wheel = write_source(tmp_path / "wheel", is_installed=True)
    (wheel / "common" / "module.pyc").write_bytes(b"compiled")
    assert digest_of(clone) == digest_of(wheel)


@pytest.mark.parametrize("part", PARTS)
def test_a_change_to_any_part_changes_the_digest(tmp_path: Path, part: str) -> None:
    before = write_source(tmp_path / "before")
    after = write_source(tmp_path / "after", changed=part)
    assert digest_of(before) != digest_of(after)
