"""Serves snapshots in chunks to followers and observers.

While a snapshot is being downloaded, it is not deleted, and neither is the log after it. So a
download over a slow link completes, and can continue with the log, even if newer snapshots are
written meanwhile. They are released when the receiver has fetched enough of the log, or is silent
for a minute.

A snapshot that is damaged on this disk is not served; the receiver waits for the next one.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from aiofiles.os import wrap

from controller.quorum.disk.scrub import SnapshotScrub
from controller.quorum.wire.messages import end_to_wire, log_end
from controller.raft.snapshots import CHUNK_BYTES_MAX
from controller.raft.state import HeldSnapshot, RaftState
from controller.raft.voters import ReplicaKey
from klamm.common.clock import Clock
from klamm.common.ids import NO_NODE, Offset, OffsetAndEpoch
from klamm.common.log.snapshot import CorruptSnapshotError, SnapshotFiles
from klamm.common.telemetry import logs
from klamm.v1 import quorum_pb2 as pb

_log = logs.logger("controller.quorum")

DOWNLOADS_MAX = 32
"""The most snapshot streams at the same time; more are refused, and retry."""

ReadChunk = Callable[[OffsetAndEpoch, int, int], bytes]

HELD_AFTER_CHUNK_MS = 60_000
"""How long a snapshot is kept after its last chunk was requested."""

HOLDS_MAX = 1_024
"""The most replicas for which snapshots are kept. Others may have to start with a newer one."""


@dataclass(frozen=True, slots=True)
class _Hold:
    end_offset: Offset
    """The offset from which the replica needs the log: the snapshot's end, or its last fetch."""
    asked_ms: int


class Downloads:
    """Serves one node's snapshots, and knows which of them are still being downloaded."""

    def __init__(self, clock: Clock, files: SnapshotFiles, scrub: SnapshotScrub) -> None:
        self.streams = 0
        self._clock = clock
        self._files = files
        self._scrub = scrub
        self._holds: dict[ReplicaKey, _Hold] = {}
        self._checks: dict[OffsetAndEpoch, asyncio.Task[bool | None]] = {}
        """Verifications of the snapshots that were requested."""

    def record_request(
        self, key: ReplicaKey, wanted: OffsetAndEpoch, snapshots: tuple[HeldSnapshot, ...]
    ) -> None:
        """Record that `key` has requested a chunk of this snapshot, which may not exist."""
        if all(snapshot.snapshot_id != wanted for snapshot in snapshots):
            return
        if key not in self._holds and len(self._holds) >= HOLDS_MAX:
            self._forget()
            if len(self._holds) >= HOLDS_MAX:
                return
        end_offset = wanted.offset
        if key.node_id == NO_NODE and key in self._holds:
            # Several clients without an id share one entry.
            end_offset = min(end_offset, self._holds[key].end_offset)
        self._holds[key] = _Hold(end_offset, self._clock.monotonic_ms())

    def record_fetch(self, key: ReplicaKey, end_offset: Offset) -> None:
        """Record that `key` has fetched the log from `end_offset` on."""
        hold = self._holds.get(key)
        if hold is not None and end_offset > hold.end_offset and key.node_id != NO_NODE:
            self._holds[key] = replace(hold, end_offset=end_offset)

    async def is_sound(self, wanted: OffsetAndEpoch, snapshots: tuple[HeldSnapshot, ...]) -> bool:
        """Whether the snapshot is undamaged. It is verified once, as a whole, before its first byte
        is sent.

        The verification continues if the caller is cancelled, since otherwise each call would start
        it again.
        """
        held = [snapshot.snapshot_id for snapshot in snapshots]
        self._checks = {key: check for key, check in self._checks.items() if key in held}
        if wanted not in held:
            return True
        if wanted in self._scrub.damaged:
            return False
        if wanted not in self._checks:
            look = _check(self._files, wanted)
            self._checks[wanted] = asyncio.get_running_loop().create_task(look)
        check = self._checks[wanted]
        sound = await asyncio.shield(check)
        if sound is None and self._checks.get(wanted) is check:
            del self._checks[wanted]
        return bool(sound)

    def any_before(self, to: OffsetAndEpoch) -> bool:
        """Whether a download, in progress or recently completed, needs the log from before `to`."""
        self._forget()
        return any(hold.end_offset < to.offset for hold in self._holds.values())

    def _forget(self) -> None:
        since_ms = self._clock.monotonic_ms() - HELD_AFTER_CHUNK_MS
        self._holds = {key: hold for key, hold in self._holds.items() if hold.asked_ms > since_ms}


async def _check(snapshots: SnapshotFiles, snapshot_id: OffsetAndEpoch) -> bool | None:
    """Verify a snapshot. Returns None if it could not be read, for example because too many files
    are open; the next request tries again."""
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


def observe(
    state: RaftState, request: pb.FetchSnapshotRequest, read: ReadChunk
) -> pb.FetchSnapshotResponse:
    """Respond to an observer with a chunk. Any controller can do that.

    Raises:
        ValueError: The request is invalid.
    """
    wanted = log_end(request.snapshot_id)
    answer = pb.FetchSnapshotResponse(
        epoch=state.epoch,
        leader_id=state.leader,
        snapshot_id=end_to_wire(wanted),
        position=request.position,
    )
    sizes = {snapshot.snapshot_id: snapshot.size_bytes for snapshot in state.snapshots}
    if wanted not in sizes:
        answer.error = pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND
        return answer
    answer.size_bytes = sizes[wanted]
    if request.position >= answer.size_bytes:
        answer.error = pb.QUORUM_ERROR_POSITION_OUT_OF_RANGE
        return answer
    max_bytes = max(1, min(request.max_bytes, CHUNK_BYTES_MAX))
    answer.chunk = read(wanted, request.position, max_bytes)
    if not answer.chunk:
        answer.error = pb.QUORUM_ERROR_SNAPSHOT_NOT_FOUND
    return answer
