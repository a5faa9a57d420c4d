"""Reads the file of accepted findings, which lists one per line in the report's format:

# Nobody writes tombstones to this topic.
test_shop.py::test_orders | crashed | a tombstone comes before the 1st Produce for orders
"""

import re
from pathlib import Path
from typing import NamedTuple

from klamm.common.text_files import read_text

FILE = "klamm-accepted.txt"
"""The default name, in pytest's root directory or in the working directory of `klamm sweep`."""

BYTES_MAX = 1024 * 1024
HARMS = ("crashed", "lost", "stuck", "invented", "duplicates", "failed")


class Accepted(NamedTuple):
    """A finding that does not fail a sweep."""

    test: str
    harm: str
    what: str
    """The fault; see `Trial.what`."""

    def __str__(self) -> str:
        return " | ".join(self)

    def matches_fault(self, what: str) -> bool:
        """Whether this finding is about the given fault. The request's number is ignored, because
        which request first shows a bug depends on how the client batched its records."""
        first, second = (re.sub(r"\bthe \d+(st|nd|rd|th) ", "", text) for text in (self.what, what))
        return first == second


def read_accepted(explicit_path: Path | None, directory: Path) -> list[Accepted]:
    """The findings in the file that the user has named, or else in the directory's FILE, if any.

    Raises:
        ValueError: The file cannot be read. The message names it, and the line.
    """
    path = explicit_path or directory / FILE
    findings = []
    try:
        text = read_text(path, BYTES_MAX)
    except OSError as error:
        if explicit_path is None and isinstance(error, FileNotFoundError):
            return []
        raise ValueError(f"{path}: {error.strerror}") from None
    for number, raw in enumerate(re.split(r"\r\n|\r|\n", text), start=1):
        line = raw.strip()
        if line and not line.startswith("#"):
            parts = re.fullmatch(rf"(.+) \| ({'|'.join(HARMS)}) \| (.+)", line)
            if parts is None:
                form = f"TEST | HARM | FAULT, where HARM is one of {', '.join(HARMS)}"
                raise ValueError(f"{path}, line {number}: must be {form}")
            findings.append(Accepted(*parts.groups()))
    return findings
