"""The position of a WatchPartitions stream, and the resume token that encodes it.

    cluster id : cluster uid : offset : phase : topic : sent : selection's checksum : checksum

Every controller generates the same events in the same order, so a token works on any of them. The
uid is empty until a new cluster's first leader has written it.
"""

import json
import re
import zlib
from collections.abc import Callable
from enum import IntEnum
from typing import NamedTuple

from controller.server.own_identity import check_issuer
from klamm.common.identity import Identity
from klamm.common.ids import Offset
from klamm.rpc.status import BadRequestError

_TOKEN_BODY = re.compile(
    r"(?P<cluster_id>.*):(?P<cluster_uid>[\w-]*):(?P<offset>\d{1,18}):(?P<phase>[012])"
    r":(?P<topic>[\w.-]*):(?P<sent>\d{1,9}):(?P<selection>[0-9a-f]{8})",
    re.ASCII,
)


class Selection(NamedTuple):
    """The topics that a watch covers, and whether it includes their configs."""

    names: frozenset[str] = frozenset()
    """The topic names to watch. Empty means all topics."""
    name_prefix: str = ""
    with_configs: bool = False

    def includes(self, topic: str) -> bool:
        return topic.startswith(self.name_prefix) and (not self.names or topic in self.names)


class Phase(IntEnum):
    """How complete the client's state is. At any one offset, the phases occur in this order."""

    PRESENT = 0
    """The client has received only part of the initial state."""
    SYNCED = 1
    """The client has the complete state at this offset, which is a batch boundary."""
    WITHIN_BATCH = 2
    """The client may have only part of a decision, and so a state that never really existed."""


class Position(NamedTuple):
    """How far a watch has progressed. A later position compares as greater."""

    offset: Offset
    """The offset of the next record, or the initial state's offset while that state is sent."""
    phase: Phase
    topic: str = ""
    """The topic whose initial state is being sent, or empty if there is none."""
    sent: int = 0
    """The number of events already sent for `topic`, or for the record at `offset`."""


NEW = Position(Offset(0), Phase.PRESENT)
"""The position of a new watch, before the offset of its initial state has been chosen."""


class Tokens:
    """Converts between a watch's positions and its resume tokens."""

    def __init__(self, identity: Callable[[], Identity], selection: Selection) -> None:
        """Create a token converter for one watch.

        Args:
            identity: Returns the cluster's identity. It is a function because a controller with an
                empty log learns the cluster uid only after the watch has started.
        """
        self._identity = identity
        self._issuer = Identity()
        """The cluster that issued the token from which this watch resumed."""
        names, name_prefix, with_configs = selection
        self._selection = _checksum(json.dumps([sorted(names), name_prefix, with_configs]))

    def token(self, position: Position) -> str:
        """The token for the response that ends at `position`.

        Raises:
            BadRequestError: The token with which the watch began belongs to another cluster.
        """
        check_issuer("resume_token", self._issuer, self._identity())
        cluster_id, cluster_uid = self._identity().completed_by(self._issuer)
        offset, phase, topic, sent = position
        body = f"{cluster_id}:{cluster_uid}:{offset}:{phase.value}:{topic}:{sent}:{self._selection}"
        return f"{body}:{_checksum(body)}"

    def position(self, token: str) -> Position:
        """Decode a resume token to a position. An empty token gives NEW.

        Raises:
            BadRequestError: The token is damaged, or belongs to another query or cluster.
        """
        if not token:
            return NEW
        body, _, checksum = token.rpartition(":")
        parts = _TOKEN_BODY.fullmatch(body)
        if parts is None or checksum != _checksum(body):
            reason = "is damaged or was not returned by WatchPartitions"
            raise BadRequestError({"resume_token": reason})
        self._issuer = Identity(parts["cluster_id"], parts["cluster_uid"])
        check_issuer("resume_token", self._issuer, self._identity())
        if parts["selection"] != self._selection:
            reason = (
                "belongs to a watch on different topics; pass the same topics, name_prefix and "
                "with_configs, or omit the token"
            )
            raise BadRequestError({"resume_token": reason})
        offset = Offset(int(parts["offset"]))
        return Position(offset, Phase(int(parts["phase"])), parts["topic"], int(parts["sent"]))


def _checksum(text: str) -> str:
    return f"{zlib.crc32(text.encode()):08x}"
