"""Finds the documentation on this machine."""

from pathlib import Path

PACKAGE = Path(__file__).parent


def directory() -> Path:
    """`docs`: in the package if that was installed, or else beside it."""
    installed = PACKAGE / "_docs"
    return (installed if installed.exists() else PACKAGE.parent / "docs").resolve()
