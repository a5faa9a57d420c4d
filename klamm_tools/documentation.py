"""Finds the documentation on this machine."""

from pathlib import Path

PACKAGE = Path(__file__).parent


def directory() -> Path:
    """Return the docs directory of the installed package or of the source checkout."""
    installed = PACKAGE / "_docs"
    return (installed if installed.exists() else PACKAGE.parent / "docs").resolve()
