"""Serves snapshots in chunks to followers and observers.

A download places a *hold* on its snapshot and on the log that follows it, which keeps them from
being deleted. A replica on a slow link can therefore finish the download and continue from the log,
even if newer snapshots are written meanwhile. The hold advances as the replica fetches the log, and
expires a minute after its last chunk request.

A snapshot that is damaged on this disk is not served; the receiver waits for the next one.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from aiofiles.os import wrap

from controller.quorum.disk.scrub import SnapshotScrub
from controller.quorum.wire.messages import offset_and_epoch_from_wire, offset_and_epoch_to_wire
from controller.raft.snapshots import CHUNK_BYTES_MAX
from controller.raft.state import LocalSnapshot, RaftState
from controller.raft.voters import ReplicaKey
from klamm.common.clock import Clock
from klamm.common.ids import NO_NODE, Offset, OffsetAndEpoch
from klamm.storage.snapshot import CorruptSnapshotError, SnapshotFiles
from klamm.telemetry import logs
from klamm.v1 import quorum_pb2 as pb

_log = logs.logger("controller.quorum")

DOWNLOADS_MAX = 32
"""Maximum number of concurrent snapshot streams. Additional callers are rejected and retry."""

ReadChunk = Callable[[OffsetAndEpoch, int, int], bytes]

HOLD_MS = 60_000
"""How long a snapshot is kept after its last chunk was requested."""

HOLDS_MAX = 1_024
"""Maximum number of downloading replicas whose snapshots are protected from deletion.

Any further replicas may have to start over with a newer snapshot.
"""


@dataclass(frozen=True, slots=True)
class _Hold:
    end_offset: Offset
    """The offset from which the replica needs the log: the snapshot's end, or its last fetch."""
    requested_ms: int


class Downloads:
    """Serves one node's snapshots, and knows which of them are still being downloaded."""

    def __init__(self, clock: Clock, files: SnapshotFiles, scrub: SnapshotScrub) -> None:
        self.streams = 0
        self._clock = clock
        self._files = files
        self._scrub = scrub
        self._holds: dict[ReplicaKey, _Hold] = {}
        self._checks: dict[OffsetAndEpoch, asyncio.Task[bool | None]] = {}
        """The verification task for each snapshot that has been requested."""

    def record_request(
        self, key: ReplicaKey, snapshot_id: OffsetAndEpoch, snapshots: tuple[LocalSnapshot, ...]
    ) -> None:
        """Keep the snapshot that replica `key` is downloading from being deleted, if it exists."""
        if all(snapshot.snapshot_id != snapshot_id for snapshot in snapshots):
            return
        if key not in self._holds and len(self._holds) >= HOLDS_MAX:
            self._expire_holds()
            if len(self._holds) >= HOLDS_MAX:
                return
        end_offset = snapshot_id.offset
        if key.node_id == NO_NODE and key in self._holds:
            # Several clients without an id share one entry.
            end_offset = min(end_offset, self._holds[key].end_offset)
        self._holds[key] = _Hold(end_offset, self._clock.monotonic_ms())

    def record_fetch(self, key: ReplicaKey, end_offset: Offset) -> None:
        """Record that replica `key` now needs the log only from `end_offset` onwards."""
        hold = self._holds.get(key)
        if hold is not None and end_offset > hold.end_offset and key.node_id != NO_NODE:
            self._holds[key] = replace(hold, end_offset=end_offset)

    async def is_intact(
        self, snapshot_id: OffsetAndEpoch, snapshots: tuple[LocalSnapshot, ...]
    ) -> bool:
        """Whether the snapshot is intact and may be served.

        Each snapshot is verified once, on its first request. Verification continues even if the
        caller is cancelled, so that retries do not restart it.
        """
        local_ids = [snapshot.snapshot_id for snapshot in snapshots]
        self._checks = {key: check for key, check in self._checks.items() if key in local_ids}
        if snapshot_id not in local_ids:
            return True
        if snapshot_id in self._scrub.damaged:
            return False
        if snapshot_id not in self._checks:
            verification = _check(self._files, snapshot_id)
            self._checks[snapshot_id] = asyncio.get_running_loop().create_task(verification)
        check = self._checks[snapshot_id]
        intact = await asyncio.shield(check)
        if intact is None and self._checks.get(snapshot_id) is check:
            del self._checks[snapshot_id]
        return bool(intact)

    def any_before(self, to: OffsetAndEpoch) -> bool:
        """Whether a download, in progress or recently completed, needs the log from before `to`."""
        self._expire_holds()
        return any(hold.end_offset < to.offset for hold in self._holds.values())

    def _expire_holds(self) -> None:
        since_ms = self._clock.monotonic_ms() - HOLD_MS
        self._holds = {
            key: hold for key, hold in self._holds.items() if hold.requested_ms > since_ms
        }


async def _check(snapshots: SnapshotFiles, snapshot_id: OffsetAndEpoch) -> bool | None:
    """Return whether a snapshot is intact, or None if it could not be read.

    Reading can fail temporarily, for example with too many open files, so the next request retries.
    """
    try:
        await wrap(snapshots.verify)(snapshot_id)
    except CorruptSnapshotError as error:
        with suppress(OSError):
            if snapshot_id not in snapshots.list():  # It was deleted meanwhile.
                return None
        _log.error("a snapshot is damaged and will not be served", reason=str(error))
        return False
    except OSError as error:
        _log.warning("a snapshot could not be verified and will not be served", reason=str(error))
        return None
    return True


def serve_observer_chunk(
    state: RaftState, request: pb.FetchSnapshotRequest, read: ReadChunk
) -> pb.FetchSnapshotResponse:
    """Return a snapshot chunk for an observer. Any controller can serve this.

    Raises:
        ValueError: The request is invalid.
    """
    snapshot_id = offset_and_epoch_from_wire(request.snapshot_id)
    response = pb.FetchSnapshotResponse(
        epoch=state.epoch,
        leader_id=state.leader,
        snapshot_id=offset_and_epoch_to_wire(snapshot_id),
        position=request.position,
    )
    sizes = {snapshot.snapshot_id: snapshot.size_bytes for snapshot in state.snapshots}
    if snapshot_id not in sizes:
        response.error = pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND
        return response
    response.size_bytes = sizes[snapshot_id]
    if request.position >= response.size_bytes:
        response.error = pb.QUORUM_ERROR_POSITION_OUT_OF_RANGE
        return response
    max_bytes = max(1, min(request.max_bytes, CHUNK_BYTES_MAX))
    response.chunk = read(snapshot_id, request.position, max_bytes)
    if not response.chunk:
        response.error = pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND
    return response
