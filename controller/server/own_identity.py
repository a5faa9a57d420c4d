"""Determines this cluster's identity, and rejects calls that are meant for a different cluster.

The identity consists of the configured cluster id and a random cluster uid, which is stored in the
metadata. A controller that restarts without a majority does not know what is committed, so it
replays nothing. In that case, it searches its log on disk for the uid.

A uid that is not committed may still be replaced by the next leader's, so clients must not learn
it. No decision is made until the uid is committed, so any later decision in the log is proof.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Any
from uuid import UUID

from controller.active.decisions import MetadataStateMachine
from controller.quorum.quorum import Quorum
from klamm.common.errors import KlammError, UnreachableError
from klamm.common.identity import HEADER, Identity, IdentityMismatchError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch, format_uuid
from klamm.common.time_slices import TimeSlices
from klamm.metadata.codec import decode
from klamm.metadata.records import ClusterUidRecord
from klamm.rpc.status import BadRequestError
from klamm.storage.record_batch import iter_batches, read_records

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]

READ_BYTES = 32 * 1024
"""How much of the log is searched before other tasks may run."""

SNAPSHOT_WAIT_MS = 500
"""How long a call waits for a snapshot that is being loaded, before it is told to try again."""

_WITHOUT_METADATA = ("/FindController", "/DescribeQuorum")
"""Methods that work even with an empty disk, so that the controller can explain what is wrong."""


class OwnIdentity:
    def __init__(self, quorum: Quorum, metadata: MetadataStateMachine) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._searched_end = metadata.image.provenance
        """How far the log has been searched for the cluster uid."""
        self._found_uid: UUID | None = None
        """The cluster uid in the searched records, if any. It may not be committed."""
        self._committed_uid: UUID | None = None
        """The same uid, once the search has found a later decision."""
        self._time_slices = TimeSlices()

    @property
    def current(self) -> Identity:
        """The cluster's identity. Its uid may be missing until `load` has found it."""
        uid = self._metadata.image.cluster_uid or self._committed_uid
        return Identity(self._quorum.cluster_id, "" if uid is None else format_uuid(uid))

    async def load(self) -> bool:
        """Search the log on disk for the cluster uid, unless the uid is already known.

        Returns False if the disk cannot be searched now, because a snapshot is being loaded or the
        log is being replaced or repaired.
        """
        while not self.current.cluster_uid:
            log = self._quorum.stored_log
            replayed_end = self._metadata.image.provenance
            if log is None or replayed_end.offset < log.start_offset:
                return False
            is_truncated = not log.agrees_with(self._searched_end)
            if is_truncated or self._searched_end.offset <= replayed_end.offset:
                self._searched_end = replayed_end
                self._found_uid = None
            start = self._searched_end.offset
            if start >= log.end_offset:
                break
            with suppress(KlammError):  # The quorum reports a damaged log, and repairs it.
                self._search(self._quorum.read_stored(start, READ_BYTES))
            if self._searched_end.offset <= start:
                return False
            await self._time_slices.wait()
        return True

    def _search(self, batches: bytes) -> None:
        for header, batch in iter_batches(batches):
            if not header.is_control:
                self._search_decision(batch)
            end_offset = Offset(header.next_offset)
            self._searched_end = OffsetAndEpoch(Epoch(header.leader_epoch), end_offset)
            if self._committed_uid is not None:
                return

    def _search_decision(self, batch: memoryview) -> None:
        if self._found_uid is not None:
            self._committed_uid = self._found_uid
            return
        for record in map(decode, read_records(batch, limit=len(batch))):
            if isinstance(record, ClusterUidRecord):
                self._found_uid = record.cluster_uid

    async def check(self, method: str, context: "Context") -> None:
        """Check the expected cluster identity in a call's header, if any. Nodes do not send it.

        Raises:
            IdentityMismatchError: The call is meant for a different cluster.
            UnreachableError: This controller cannot tell yet.
        """
        header = dict(context.invocation_metadata() or ()).get(HEADER)
        if header is None:
            return
        if not await self.load():
            await self._metadata.wait_applied(self._quorum.log_start_offset, SNAPSHOT_WAIT_MS)
            if not await self.load():
                raise UnreachableError(f"controller {self._quorum.node_id} is loading its metadata")
        expected = Identity.from_header(str(header))
        if not self.current.matches(expected):
            raise IdentityMismatchError(self.current)
        # Do not let the call wait for the first records, because they could belong to a new
        # cluster.
        is_empty = not self.current.cluster_uid
        if expected.cluster_uid and is_empty and not method.endswith(_WITHOUT_METADATA):
            raise UnreachableError(f"controller {self._quorum.node_id} has no metadata yet")


def check_issuer(field: str, issuer: Identity, own: Identity) -> None:
    """Check that the token in a request's `field` was issued by this cluster.

    Raises:
        BadRequestError: A different cluster issued the token.
    """
    if not own.matches(issuer):
        reason = f"belongs to another cluster; this is {own}. Start over without the token"
        raise BadRequestError({field: reason})
