"""Keeps a controller that is out of date from allowing or denying a call by its old ACLs.

The rule: a call is authorized by ACLs that are at least as new as the metadata that it uses.

A controller first checks a call when it arrives, against the ACLs that it has applied. Those can be
old, because it may be a lagging standby, a deposed leader, or a new leader that has not applied its
predecessor's last records. That check therefore settles nothing:

- If it denies the call, the controller catches up as far as the call requires, and checks again.
- If it allows the call, the check is repeated where the call gets its metadata, which takes no
  extra round trip (see `controller/active/caller_rights.py`):

      a change   against the pending view, just before it is proposed, and never afterwards
      a query    against the image that `Freshness` has waited for
      a stream   before each message, once the image includes all that the stream can have read

Some calls act before they reach such a point, so the controller catches up before the first check.

Calls that must work without a leader require no catching up, so old ACLs can decide them. These are
the calls of the quorum, pings, DescribeQuorum, and reads that ask for stale metadata. A request
that a broker forwards is authorized by that broker, and only the broker's own right is checked
here.
"""

from typing import Any

from controller.active.decisions import MetadataStateMachine
from controller.quorum.quorum import CONFIRM_MS, Quorum
from controller.server.freshness import Freshness, check_consistency, no_metadata
from klamm.common.ids import Offset
from klamm.config.security import AuthorizerConfig
from klamm.metadata.image import MetadataImage
from klamm.security.acls import Acls, Authorizer
from klamm.v1 import metadata_pb2 as pb

_WITHOUT_LEADER = (
    "/klamm.v1.QuorumService/",
    "/klamm.v1.LivenessService/",
    "/klamm.v1.MetadataService/DescribeQuorum",
)

_READ_STREAMS = frozenset(
    f"/klamm.v1.MetadataService/{name}" for name in ("Watch", "WatchPartitions", "Backup")
)

_WITHOUT_READ_INDEX = (
    pb.CONSISTENCY_LEVEL_LOCAL,
    pb.CONSISTENCY_LEVEL_BOUNDED,
    pb.CONSISTENCY_LEVEL_EXACT,
)

_QUORUM_CHANGES = frozenset(
    f"/klamm.v1.AdminService/{name}" for name in ("ChangeVoters", "TransferLeadership")
)


class CurrentAcls:
    """Waits until one controller's ACLs are new enough for a call."""

    def __init__(
        self,
        config: AuthorizerConfig,
        quorum: Quorum,
        metadata: MetadataStateMachine,
        freshness: Freshness,
    ) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._freshness = freshness
        self._pending_acls: Acls = metadata.image.acls
        self._pending = Authorizer(config, lambda: self._pending_acls)

    async def catch_up(self, method: str, request: Any) -> None:
        """Wait until the image is as new as this call requires.

        The caller may have no rights at all. So it cannot make this wait for longer than
        CONFIRM_MS, and the errors do not reveal where the log ends.

        Raises:
            BadRequestError: The request's consistency is invalid.
            UnreachableError: The image was not new enough in time. Another controller may respond.
        """
        if method.startswith(_WITHOUT_LEADER) or getattr(request, "allow_stale", False):
            return
        consistency = getattr(request, "consistency", pb.Consistency())
        check_consistency(consistency)
        timeout_ms = min(consistency.timeout_ms or CONFIRM_MS, CONFIRM_MS)
        # The ACLs after a read index are new enough for any offset that has been committed.
        needs_read_index = consistency.level not in _WITHOUT_READ_INDEX
        if needs_read_index or max(consistency.min_offset, consistency.offset) > self._applied:
            await self._freshness.catch_up(pb.Consistency(timeout_ms=timeout_ms))
        elif self._applied == 0:
            raise no_metadata(self._quorum)

    @property
    def _applied(self) -> Offset:
        return self._metadata.image.provenance.offset

    async def catch_up_with_stream(self, method: str) -> None:
        """Wait until the image includes every record that a stream can have read.

        Watches read the committed log, which is ahead of the image during a long replay.

        Raises:
            UnreachableError: The image was not new enough in time.
        """
        committed = self._quorum.high_watermark
        if method in _READ_STREAMS and self._applied < committed:
            await self._freshness.catch_up(
                pb.Consistency(level=pb.CONSISTENCY_LEVEL_BOUNDED, min_offset=committed)
            )

    def pending_authorizer(self, image: MetadataImage) -> Authorizer:
        """Return an authorizer for ACLs that are not committed yet. Use it before any `await`."""
        self._pending_acls = image.acls
        return self._pending


def must_catch_up_first(method: str, request: Any) -> bool:
    """Whether a call would otherwise act, or respond, before it gets up-to-date metadata.

    Changes to the quorum contact other nodes, and are not decisions. A stream can fail before its
    first message. The later pages of a list come from the image of the first page.
    """
    is_later_page = bool(getattr(request, "page_token", ""))
    return method in _QUORUM_CHANGES or method in _READ_STREAMS or is_later_page
