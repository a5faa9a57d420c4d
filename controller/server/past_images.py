"""Reconstructs the metadata as it was at an earlier offset.

    newest snapshot before the offset ──▶ log up to the offset ──▶ image

Only one image is rebuilt at a time. The replay runs in a worker thread in small pieces, so it stops
promptly if the caller times out. It can take seconds for a large cluster, so the image behind a
paginated list is cached between pages.
"""

import asyncio

from controller.quorum.quorum import Quorum
from klamm.common.errors import UnreachableError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata.codec import cause_of, replay_record
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.snapshot_batches import SnapshotReader
from klamm.rpc.status import CompactedError
from klamm.storage.record_batch import iter_batches, read_records, verify_checksum
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError, SnapshotFiles

READ_BYTES = 256 * 1024
"""How much of the log or a snapshot is read and replayed at a time."""

CACHED_IMAGES_MAX = 32
KEEP_S = 30.0
"""How long an image is cached after its last use. It shares unchanged data with the current
image."""


class PastImages:
    def __init__(self, quorum: Quorum) -> None:
        self._quorum = quorum
        self._replay_lock = asyncio.Lock()
        self._last: tuple[Offset, MetadataImage] = Offset(0), EMPTY
        """The most recently rebuilt image, with its offset. A rebuilt image shares no memory with
        other images, so only one is kept."""
        self._cache: dict[Offset, tuple[MetadataImage, asyncio.TimerHandle]] = {}
        """Cached images with their expiry timers, least recently used first."""

    def keep(self, offset: Offset, image: MetadataImage) -> None:
        """Cache the image at `offset` for KEEP_S. At most CACHED_IMAGES_MAX images are cached."""
        if offset in self._cache:
            self._drop(offset)
        elif len(self._cache) >= CACHED_IMAGES_MAX:
            self._drop(next(iter(self._cache)))
        timer = asyncio.get_running_loop().call_later(KEEP_S, self._drop, offset)
        self._cache[offset] = (image, timer)

    def _drop(self, offset: Offset) -> None:
        _, timer = self._cache.pop(offset)
        timer.cancel()

    async def at(self, offset: Offset) -> MetadataImage:
        """Return the image at a committed offset, rounded down to a boundary between decisions.

        Raises:
            CompactedError: The log begins after `offset`.
            UnreachableError: The snapshot is damaged, or was deleted meanwhile. Another controller
                may respond.
        """
        if offset in self._cache:
            return self._cache[offset][0]
        if offset < self._quorum.log_start_offset:
            raise CompactedError(self._quorum.log_start_offset)
        async with self._replay_lock:
            if self._last[0] != offset:
                self._last = offset, await self._replay(offset)
            return self._last[1]

    async def _replay(self, offset: Offset) -> MetadataImage:
        loader = MetadataLoader()
        earlier = [
            snapshot.snapshot_id
            for snapshot in self._quorum.snapshots
            if snapshot.snapshot_id.offset <= offset
            and snapshot.snapshot_id not in self._quorum.damaged_snapshots
        ]
        if earlier:
            await self._load_snapshot(loader, earlier[-1])
        previous_end = Offset(-1)
        while previous_end < loader.end.offset < offset:
            previous_end = loader.end.offset
            batches = self._quorum.read_committed(previous_end, READ_BYTES)
            await asyncio.to_thread(loader.load, batches, offset)
        if loader.end.offset == offset:
            return loader.image
        batches = self._quorum.read_committed(loader.end.offset, READ_BYTES)
        return await asyncio.to_thread(_replay_decisions, loader.image, batches, offset)

    async def _load_snapshot(self, loader: MetadataLoader, snapshot_id: OffsetAndEpoch) -> None:
        reader = SnapshotReader(snapshot_id)
        files = self._quorum.snapshot_files
        position = -1
        end = 0
        try:
            while position < end:
                position = end
                end = await asyncio.to_thread(_read_batches, files, reader, snapshot_id, position)
            await loader.adopt(reader)
        except (OSError, CorruptSnapshotError) as error:
            raise UnreachableError(f"controller {self._quorum.node_id}: {error}") from error


def _replay_decisions(image: MetadataImage, batches: bytes, offset: Offset) -> MetadataImage:
    """Apply the decisions in the first batch that end at or before `offset`.

    The leader combines concurrent decisions into one batch. They can be told apart because only the
    first record of each carries a cause.

    Raises:
        CorruptBatchError, UnknownRecordError: See `MetadataLoader.load`.
    """
    header, batch = next(iter_batches(batches))
    if not verify_checksum(batch, header=header):
        raise CorruptBatchError(f"the batch at offset {header.base_offset} has an invalid checksum")
    records = list(read_records(batch, limit=len(batch)))
    beginnings = (record.offset for record in records if cause_of(record) is not None)
    end = max((begin for begin in beginnings if begin <= offset), default=header.base_offset)
    if end == header.base_offset:
        return image
    delta = MetadataDelta(image)
    for record in records:
        if record.offset < end:
            replay_record(delta, record)
    return delta.apply(OffsetAndEpoch(Epoch(header.leader_epoch), Offset(end)))


def _read_batches(
    files: SnapshotFiles, reader: SnapshotReader, snapshot_id: OffsetAndEpoch, position: int
) -> int:
    """Pass a snapshot's next batches to `reader`, and return the byte position after them."""
    for header, batch in iter_batches(files.read(snapshot_id, position, READ_BYTES)):
        reader.add_batch(batch)
        position += header.size_bytes
    return position
