"""Authorization while a newly started controller is still catching up.

Until the controller has caught up with a leader, its image may be missing ACLs, and a missing ACL
can grant access. Most calls therefore wait briefly and are then told to retry.

Quorum calls cannot wait, because no controller could catch up without them. They are checked
against the ACLs in this controller's snapshot and entire log, including uncommitted records. See
docs/decisions/065-rights-of-the-quorum.md.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from controller.active.decisions import MetadataStateMachine
from controller.quorum.quorum import Quorum
from klamm.common.errors import UnreachableError
from klamm.common.ids import NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.common.time_slices import TimeSlices
from klamm.config.security import AuthorizerConfig
from klamm.metadata.codec import decode
from klamm.metadata.records import AccessControlEntryRecord
from klamm.security.acls import Authorizer
from klamm.storage.record_batch import iter_batches, read_records
from klamm.v1 import records_pb2 as pb

READ_BYTES = 32 * 1024
"""How much of the log is searched for ACLs before other tasks may run."""

WAIT_MS = 1_000
"""How long a call waits for the ACLs before it is told to try again."""

ATTEMPT_MS = 2_000
"""The timeout for each step of an attempt to catch up."""


class StartupAcls:
    """Supplies ACLs during startup, until `run` detects that the controller has caught up."""

    def __init__(
        self, config: AuthorizerConfig, quorum: Quorum, metadata: MetadataStateMachine
    ) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._caught_up = asyncio.Event()
        self._acls = metadata.image.acls
        """The ACLs that result from replaying the log up to `_end`."""
        self._end = metadata.image.provenance
        """How far the log has been searched for ACLs. The search runs on demand, because super
        users never need it. If one caller times out, the next continues from here."""
        self._authorizer = Authorizer(config, lambda: self._acls)
        self._time_slices = TimeSlices()

    @property
    def is_caught_up(self) -> bool:
        """Whether the image has everything that was committed before this controller started."""
        return self._caught_up.is_set()

    async def run(self) -> None:
        """Find out when this controller has caught up. Runs until cancelled."""
        while not self.is_caught_up:
            await self._quorum.wait_leader(NO_EPOCH, ATTEMPT_MS)
            with suppress(UnreachableError):
                # Ask the leader, because a follower's high watermark is capped at its own log end.
                end = await self._quorum.read_index(ATTEMPT_MS)
                while self._metadata.image.provenance.offset < end:
                    await self._metadata.wait_applied(end, ATTEMPT_MS)
                self._caught_up.set()
        await asyncio.get_running_loop().create_future()

    async def wait_caught_up(self) -> None:
        """Wait until the image's ACLs are safe to use.

        Raises:
            UnreachableError: WAIT_MS passed first. Another controller may respond.
        """
        try:
            async with asyncio.timeout(WAIT_MS / 1_000):
                await self._caught_up.wait()
        except TimeoutError:
            raise self._not_loaded() from None

    async def own_log_authorizer(self) -> Authorizer:
        """Return an authorizer for the ACLs in this controller's whole log, committed or not.

        Raises:
            UnreachableError: A snapshot is being loaded, or the log is being replaced.
        """
        while True:
            await self._time_slices.wait()
            start = self._quorum.log_start_offset
            if self._metadata.image.provenance.offset < start:
                await self._metadata.wait_applied(start, WAIT_MS)
            image = self._metadata.image
            log = self._quorum.stored_log
            if log is None or image.provenance.offset < log.start_offset:
                raise self._not_loaded()
            if self._end.offset <= image.provenance.offset or not log.agrees_with(self._end):
                self._acls = image.acls
                self._end = image.provenance
            if self._end.offset >= log.end_offset:
                return self._authorizer
            self._search(self._quorum.read_stored(self._end.offset, READ_BYTES))

    def _search(self, batches: bytes) -> None:
        for header, batch in iter_batches(batches):
            if not header.is_control:
                for entry, is_removed in _acl_records(batch):
                    if is_removed:
                        self._acls = self._acls.delete(entry)
                    else:
                        self._acls = self._acls.set(entry, None)
            self._end = OffsetAndEpoch(Epoch(header.leader_epoch), Offset(header.next_offset))

    def _not_loaded(self) -> UnreachableError:
        why = f"controller {self._quorum.node_id} is starting, and has not loaded its ACLs yet"
        if reason := self._quorum.no_leader_reason:
            why += f": {reason}"
        return UnreachableError(why)


def _acl_records(batch: memoryview) -> Iterator[AccessControlEntryRecord]:
    for record in read_records(batch, limit=len(batch)):
        if pb.MetadataRecord.FromString(record.value or b"").HasField("access_control_entry"):
            decoded = decode(record)
            assert isinstance(decoded, AccessControlEntryRecord), "its field says so"
            yield decoded
