"""How far a WatchPartitions call has got, and the token with which a caller resumes there.

    cluster id : offset : phase : topic : sent : checksum of the watched topics : checksum

All controllers make the same events in the same order, so a token is valid at any of them.
"""

import re
import zlib
from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from klamm.common.ids import Offset
from klamm.common.rpc.status import BadRequestError

_TOKEN_BODY = re.compile(
    r"(?P<cluster_id>.*):(?P<offset>\d{1,18}):(?P<phase>[012]):(?P<topic>[\w.-]*)"
    r":(?P<sent>\d{1,9}):(?P<topics>[0-9a-f]{8})",
    re.ASCII,
)


class Phase(IntEnum):
    """What the events so far add up to. At one offset, the phases follow in this order."""

    PRESENT = 0
    """A part of the present state."""
    SYNCED = 1
    """The state at the offset, where a batch of the log ends."""
    WITHIN_BATCH = 2
    """A state that may never have existed, since a decision may have been sent only in part."""


class Position(NamedTuple):
    """What a watch has sent. A later position compares as greater."""

    offset: Offset
    """The end offset of the present state; after that, the offset of the next record."""
    phase: Phase
    topic: str = ""
    """The topic of the present state that is being sent; empty before the first one."""
    sent: int = 0
    """The number of events that were sent for that topic, or for the record at `offset`."""


NEW = Position(Offset(0), Phase.PRESENT)
"""The position of a watch whose present state has not been chosen yet."""


class Tokens:
    """Converts between positions and the tokens of one query."""

    def __init__(self, cluster_id: str, topics: Iterable[str]) -> None:
        """
        Args:
            topics: The names of the watched topics, in any order.
        """
        self._cluster_id = cluster_id
        self._topics = _checksum("\n".join(sorted(set(topics))))

    def token(self, position: Position) -> str:
        offset, phase, topic, sent = position
        body = f"{self._cluster_id}:{offset}:{phase.value}:{topic}:{sent}:{self._topics}"
        return f"{body}:{_checksum(body)}"

    def position(self, token: str) -> Position:
        """The position that `token` stands for; NEW if it is empty.

        Raises:
            BadRequestError: The token is damaged, or belongs to another query or cluster.
        """
        if not token:
            return NEW
        body, _, checksum = token.rpartition(":")
        parts = _TOKEN_BODY.fullmatch(body)
        if parts is None or checksum != _checksum(body):
            reason = "is damaged or was not returned by WatchPartitions"
        elif parts["cluster_id"] != self._cluster_id:
            reason = f"belongs to another cluster; this is cluster {self._cluster_id}"
        elif parts["topics"] != self._topics:
            reason = (
                "belongs to a watch on different topics; pass the same topics, or omit the token"
            )
        else:
            offset = Offset(int(parts["offset"]))
            return Position(offset, Phase(int(parts["phase"])), parts["topic"], int(parts["sent"]))
        raise BadRequestError({"resume_token": reason})


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode()):08x}"
