"""Replays committed batches into images, and passes these to publishers.

    batches ──▶ records ──▶ delta ──▶ image ──▶ publishers, in their order
    snapshot ─▶ new image ─▶ difference as a delta ─┘

If a publisher fails or a record cannot be read, the node stops. Otherwise its state would differ
from its peers', or it would report changes as applied when they were not.
"""

import asyncio
import heapq
import itertools
from collections.abc import Iterable, Sequence
from typing import Protocol

from klamm.common.errors import KlammError, StartError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.common.time_slices import TimeSlices
from klamm.metadata.codec import LOG_CONTROL_TYPES, check_controls, replay_record
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.snapshot import difference
from klamm.metadata.snapshot_batches import SnapshotReader
from klamm.storage.record_batch import iter_batches, peek_header, read_records, verify_checksum
from klamm.storage.records import CorruptBatchError


class Publisher(Protocol):
    """Receives every change, synchronously and in order. It must be fast."""

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None: ...


class MetadataLoader:
    """Holds a node's current image. It must receive each batch exactly once, in order."""

    def __init__(self, publishers: Sequence[Publisher] = ()) -> None:
        self.image: MetadataImage = EMPTY
        self.loaded_bytes = 0
        """Bytes of the log loaded by this process, without snapshots."""
        self.loaded_bytes_at_snapshot = 0
        """The value of `loaded_bytes` when the last snapshot was loaded."""
        self.snapshots_loaded = 0
        """Kafka's metric HandleLoadSnapshotCount."""
        self.last_timestamp_ms = 0
        """Timestamp of the last included record, by the leader's clock."""
        self._publishers = tuple(publishers)
        self._waiters: list[tuple[int, int, asyncio.Future[None]]] = []
        self._cancelled_count = 0
        """Upper bound for the entries of `_waiters` that are no longer needed."""
        self._order = itertools.count()

    @property
    def end(self) -> OffsetAndEpoch:
        """End of the included part of the log."""
        return self.image.provenance

    def load(self, batches: bytes | memoryview, high_watermark: Offset) -> None:
        """Replay committed batches, and publish the result once.

        Args:
            batches: Whole batches. Those before `end`, and those at or above `high_watermark`, are
                ignored.
            high_watermark: End of the committed records.

        Raises:
            CorruptBatchError: A batch is damaged, or missing. Nothing was applied.
            UnknownRecordError: A record cannot be read, or contradicts those before it. Nothing was
                applied.
        """
        delta = MetadataDelta(self.image)
        end = self.image.provenance
        for header, batch in iter_batches(batches):
            if header.last_offset >= high_watermark:
                break
            if header.last_offset < end.offset:
                continue
            if header.base_offset != end.offset:
                raise CorruptBatchError(
                    f"a batch starts at offset {header.base_offset}, expected {end.offset}"
                )
            if not verify_checksum(batch, header=header):
                raise CorruptBatchError(f"the batch at offset {end.offset} has an invalid checksum")
            if header.is_control:
                check_controls(batch, LOG_CONTROL_TYPES)
            else:
                for record in read_records(batch, limit=len(batch)):
                    replay_record(delta, record)
            end = OffsetAndEpoch(Epoch(header.leader_epoch), Offset(header.last_offset + 1))
            self.loaded_bytes += header.size_bytes
            self.last_timestamp_ms = header.max_timestamp_ms
        if end != self.image.provenance:
            self._publish(delta, delta.apply(end))

    def skip(self, batches: Sequence[memoryview], image: MetadataImage) -> None:
        """Accept `image` as the result of the next batches, without replaying or publishing them.
        This is for the node that wrote them."""
        self.image = image
        self.loaded_bytes += sum(map(len, batches))
        self.last_timestamp_ms = peek_header(batches[-1]).max_timestamp_ms
        self.wake()

    async def load_snapshot(
        self, snapshot_id: OffsetAndEpoch, batches: Iterable[memoryview]
    ) -> None:
        """Replace the image by a snapshot, and publish the difference as one delta.

        The old image stays in place until the end, and is kept if `batches` raises an error.

        Raises:
            CorruptSnapshotError: The snapshot is damaged or incomplete.
            UnknownRecordError: A record cannot be read.
        """
        reader = SnapshotReader(snapshot_id)
        time_slices = TimeSlices()
        for batch in batches:
            reader.add_batch(batch)
            await time_slices.wait()
        await self.adopt(reader)

    async def adopt(self, reader: SnapshotReader) -> None:
        """As `load_snapshot`, for a snapshot that was read already."""
        # In a thread, because it takes a second for 100,000 topics. Images are immutable.
        delta, image = await asyncio.to_thread(_delta_to_snapshot, self.image, reader)
        assert delta.image is self.image, "batches were loaded beside a snapshot"
        self.last_timestamp_ms = reader.last_timestamp_ms
        self.loaded_bytes_at_snapshot = self.loaded_bytes
        self.snapshots_loaded += 1
        self._publish(delta, image)

    def wake(self) -> None:
        """Wake the callers of `wait_for` whose offset has been reached."""
        while self._waiters and self._waiters[0][0] <= self.end.offset:
            future = heapq.heappop(self._waiters)[2]
            if not future.done():
                future.set_result(None)

    async def wait_for(self, offset: Offset, timeout_ms: int) -> None:
        """Wait until the image includes everything below `offset`.

        Raises:
            TimeoutError: It does not, after `timeout_ms`.
        """
        if self.end.offset >= offset:
            return
        future = asyncio.get_running_loop().create_future()
        heapq.heappush(self._waiters, (offset, next(self._order), future))
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                await future
        except BaseException:
            self._cancelled_count += 1
            self._remove_cancelled()
            raise

    def _remove_cancelled(self) -> None:
        """Remove cancelled entries once they make up half of the list. Otherwise entries for an
        offset that is never reached would stay forever."""
        if 2 * self._cancelled_count > len(self._waiters):
            self._waiters = [waiter for waiter in self._waiters if not waiter[2].done()]
            heapq.heapify(self._waiters)
            self._cancelled_count = 0

    def _publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        self.image = image
        for publisher in self._publishers:
            try:
                publisher.publish(delta, image)
            except StartError:
                raise  # The publisher stops the node, and says why.
            except KlammError as error:
                # Callers would treat a KlammError as a failed connection.
                name = type(publisher).__name__
                end = self.end.offset
                raise AssertionError(
                    f"{name} failed to apply the metadata up to offset {end}"
                ) from error
        self.wake()


def _delta_to_snapshot(
    before: MetadataImage, reader: SnapshotReader
) -> tuple[MetadataDelta, MetadataImage]:
    """The delta from an image to a snapshot, and the image after it."""
    after = reader.finish()
    delta = difference(before, after)
    return delta, delta.apply(after.provenance)
