"""Streams a backup of the metadata in the snapshot file format.

    image ──▶ header, records, footer ──▶ chunks ──▶ caller

The backup comes from one immutable image, so it is consistent even though writes continue. That
image stays in memory until the backup finishes, so a caller that reads nothing for STALL_MS is
disconnected.
"""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass

from controller.active.decisions import MetadataStateMachine
from controller.quorum.control_records import encode_snapshot
from controller.quorum.quorum import Quorum
from controller.server.freshness import Freshness
from klamm.common.clock import Clock
from klamm.common.errors import OverloadedError
from klamm.common.ids import Offset
from klamm.rpc.status import BadRequestError
from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2

BACKUPS_MAX = 4
"""Maximum number of concurrent backups per controller."""

CHUNK_BYTES = 256 * 1024
"""The target chunk size. Chunks end on batch boundaries, and a batch is about 32 KiB."""

ENCODE_MS_MAX = 1
"""How long records are encoded without a pause, to leave the event loop free."""

PAUSE_MS = 1
"""The pause after each ENCODE_MS_MAX of encoding."""

STALL_MS = 30_000
"""How long a caller may take to read one chunk."""


@dataclass(frozen=True, slots=True)
class Chunk:
    """One part of a backup file."""

    offset: Offset
    """The metadata log offset at which the backup was taken."""
    position: int
    """The position of `data` in the file."""
    data: bytes
    record_count: int
    """The number of records in the file up to the end of this chunk."""
    last: bool


class Backups:
    """Streams backups to callers, and limits how many run at the same time."""

    def __init__(
        self,
        quorum: Quorum,
        metadata: MetadataStateMachine,
        freshness: Freshness,
        clock: Clock,
        *,
        stall_ms: int = STALL_MS,
        now_ns: Callable[[], int] = time.perf_counter_ns,
    ) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._freshness = freshness
        self._clock = clock
        self._stall_ms = stall_ms
        self._now_ns = now_ns
        self._running = 0

    async def run(self, consistency: pb.Consistency) -> AsyncGenerator[Chunk]:
        """Yield the backup file in chunks.

        The consuming task is cancelled if it spends more than STALL_MS on one chunk.

        Raises:
            BadRequestError: The consistency is invalid.
            UnreachableError: See `Freshness.image`.
            OverloadedError: BACKUPS_MAX backups are already running.
        """
        if self._running >= BACKUPS_MAX:
            raise OverloadedError(f"this controller is already sending {BACKUPS_MAX} backups")
        self._running += 1
        try:
            offset, batches = await self._begin(consistency)
            # The timeout is active only while the caller handles a chunk.
            loop = asyncio.get_running_loop()
            async with (
                aclosing(self._chunks(offset, batches)) as chunks,
                asyncio.timeout(None) as deadline,
            ):
                async for chunk in chunks:
                    deadline.reschedule(loop.time() + self._stall_ms / 1_000)
                    yield chunk
                    deadline.reschedule(None)
        finally:
            self._running -= 1

    async def _begin(
        self, consistency: pb.Consistency
    ) -> tuple[Offset, Iterator[tuple[bytes, Offset]]]:
        if consistency.level == pb.CONSISTENCY_LEVEL_EXACT:
            raise BadRequestError(
                {"consistency.level": "a backup can only contain the latest metadata"}
            )
        image = await self._freshness.image(consistency)
        # No `await` from here on: the voters and the timestamp have to belong to the same image.
        end = image.provenance
        now_ms = self._clock.wall_ms()
        origin = records_pb2.BackupOrigin(
            cluster_id=self._quorum.cluster_id,
            end_offset=end.offset,
            epoch=end.epoch,
            taken_timestamp_ms=now_ms,
            taken_by=self._quorum.node_id,
        )
        batches = encode_snapshot(
            image,
            self._quorum.voters,
            last_timestamp_ms=self._metadata.last_timestamp_ms,
            timestamp_ms=now_ms,
            backup=origin,
        )
        return end.offset, batches

    async def _chunks(
        self, offset: Offset, batches: Iterator[tuple[bytes, Offset]]
    ) -> AsyncGenerator[Chunk]:
        """Combine snapshot batches into chunks, pausing regularly to let other tasks run."""
        began_ns = self._now_ns()
        position = 0
        buffer = bytearray()
        count = 0
        for batch, end_offset in batches:
            if len(buffer) >= CHUNK_BYTES:
                yield Chunk(offset, position, bytes(buffer), count, last=False)
                position = position + len(buffer)
                buffer = bytearray()
            buffer += batch
            count = end_offset
            if self._now_ns() - began_ns >= ENCODE_MS_MAX * 1_000_000:
                await asyncio.sleep(PAUSE_MS / 1_000)
                began_ns = self._now_ns()
        yield Chunk(offset, position, bytes(buffer), count, last=True)
