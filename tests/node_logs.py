"""Reads the logs of real nodes."""

import re
from pathlib import Path

_PINGS = re.compile(r"pings (began|ended) +(?:peer|controller)=")
"""With the field, because a Raft event may also say that a leader's pings ended."""

_TRACEBACK = b"Traceback"
_BYTES_BEFORE = 500
_BYTES_AFTER = 3000


def open_pings(log: str) -> int:
    """The number of connections with pings that the nodes with this log have to controllers."""
    changes = _PINGS.findall(log)
    return changes.count("began") - changes.count("ended")


class TracebackCheck:
    """Finds tracebacks in the `*.log` files of a directory.

    Each check reads only what was logged since the previous one. A traceback therefore fails one
    test, rather than every later test that uses the same nodes.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._checked_bytes: dict[Path, int] = {}

    def new_tracebacks(self) -> list[str]:
        """An excerpt from each log that has gained a traceback since the previous call."""
        excerpts = []
        for path in sorted(self._directory.glob("*.log")):
            before, word, after = self._read_new(path).partition(_TRACEBACK)
            if word:
                excerpt = before[-_BYTES_BEFORE:] + word + after[:_BYTES_AFTER]
                excerpts.append(f"{path.name}: …{excerpt.decode(errors='replace')}")
        return excerpts

    def _read_new(self, path: Path) -> bytes:
        start = self._checked_bytes.get(path, 0)
        if path.stat().st_size < start:  # The log was rotated or replaced.
            start = 0
        with path.open("rb") as log:
            log.seek(start)
            new = log.read()
        # The node may be in the middle of writing the word, so read an unfinished line again.
        unfinished_line = new.rpartition(b"\n")[2]
        read_again = 0 if _TRACEBACK in unfinished_line else len(unfinished_line)
        self._checked_bytes[path] = start + len(new) - read_again
        return new
