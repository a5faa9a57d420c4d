"""Planted bugs: what describes one, and how it is put into the code and removed again."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from coverage import Coverage

Patch = tuple[Any, str, Any]
"""An object, the name of one of its attributes, and the attribute's value while the bug is
planted."""


@dataclass(frozen=True, slots=True)
class Mutant:
    """A bug that somebody has made, or could make."""

    name: str
    description: str
    """What the code does wrong."""
    patches: Callable[[], list[Patch]]
    profile: str = ""
    """The profile of faults under which the bug shows. If empty, the simulator draws its own
    mixture."""


@contextmanager
def planted(mutant: Mutant) -> Iterator[None]:
    """Apply the patches of a planted bug, and undo them at the end."""
    with _without_coverage(), patched(mutant.patches()):
        yield


@contextmanager
def patched(patches: list[Patch]) -> Iterator[None]:
    """Apply patches, and undo them at the end."""
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in patches]
    for owner, name, value in patches:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in reversed(before):
            setattr(owner, name, value)


@contextmanager
def _without_coverage() -> Iterator[None]:
    """Pause `make coverage`: a planted bug leads into error paths that no test of the real code
    enters."""
    measurement = Coverage.current()
    if measurement is not None:
        measurement.stop()
    try:
        yield
    finally:
        if measurement is not None:
            measurement.start()
