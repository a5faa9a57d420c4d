"""Reads the logs of real nodes."""

import re

_PINGS = re.compile(r"pings (began|ended) +(?:peer|controller)=")
"""With the field, because a Raft event may also say that a leader's pings ended."""


def open_pings(log: str) -> int:
    """The number of connections with pings that the nodes with this log have to controllers."""
    changes = _PINGS.findall(log)
    return changes.count("began") - changes.count("ended")
