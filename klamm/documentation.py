"""Finds the documentation on this machine."""

from pathlib import Path

PACKAGE = Path(__file__).parent


def directory() -> Path:
    """Return the docs directory, which is inside an installed package or beside a checkout's."""
    installed = PACKAGE / "_docs"
    return (installed if installed.exists() else PACKAGE.parent / "docs").resolve()
