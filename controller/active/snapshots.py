"""Writes snapshots of the metadata in the background, and deletes old ones (KIP-630).

    enough bytes or time since the last snapshot ──▶ write a snapshot of the current image
    the log is too large or too old              ──▶ trim it to a later snapshot
    the disk is full                             ──▶ trim it to the latest snapshot

Each controller writes its own snapshots. Metadata images are immutable, so commits continue while
one is being written. To keep the event loop responsive, records are encoded in short slices
separated by pauses, which get longer during a large failover. A thread writes the data to a `.part`
file and syncs it in small pieces, so that the log's fsyncs never queue behind a large one.
"""

import asyncio
import random
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import ParamSpec, TypeVar

from controller.active.decisions import MetadataStateMachine
from controller.plan.retention import (
    StoredSnapshot,
    Trigger,
    should_pause,
    snapshot_to_trim_to,
    snapshot_to_trim_to_when_full,
)
from controller.quorum.control_records import encode_snapshot
from controller.quorum.quorum import Quorum
from klamm.common.clock import Clock
from klamm.common.errors import KlammError
from klamm.common.ids import Offset, OffsetAndEpoch
from klamm.config.controller import ControllerConfig
from klamm.metadata.snapshot_batches import last_timestamp_ms, read_first_batch
from klamm.storage.disk_errors import NO_SPACE
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError, PartFile, format_name
from klamm.telemetry import metrics
from klamm.telemetry.logs import RepeatedFailures, logger

_log = logger(__name__)

_P = ParamSpec("_P")
_R = TypeVar("_R")

CHECK_INTERVAL_MS = 500
"""How often to check whether a snapshot is due."""

CLEAN_INTERVAL_MS = 60_000
RETRY_MS = 60_000
"""How long to wait before retrying a failed snapshot."""

DISK_FULL_RETRY_MS = 5_000
"""The shorter retry delay after a full disk, which gives `clean` time to free some space."""

ENCODE_US_MAX = 500
"""How long to encode records between pauses while the controller is mostly idle."""

PAUSE_MS = 3
"""The pause after each slice of encoding. Using `TimeSlices` instead would let a snapshot consume a
whole core and slow down every commit, even though nobody is waiting for the snapshot."""

BUSY_ENCODE_US_MAX = 20_000
"""The longest slice of encoding. When a busy event loop stretches a pause, the next slice grows in
proportion, up to this limit, so that the snapshot still makes progress under load."""

FAILOVER_PAUSE_MS = 500
"""How long a snapshot pauses after a large decision, so that the next part of a failover can
commit."""

SYNC_BYTES = 512 * 1024
"""Bytes written to a snapshot's file between two fsyncs."""


class Snapshots:
    """Writes and deletes this controller's snapshots."""

    def __init__(
        self,
        quorum: Quorum,
        metadata: MetadataStateMachine,
        config: ControllerConfig,
        clock: Clock,
        rng: random.Random,
        *,
        now_ns: Callable[[], int] = time.perf_counter_ns,
    ) -> None:
        self._quorum = quorum
        self._metadata = metadata
        self._config = config
        self._clock = clock
        self._rng = rng
        self._now_ns = now_ns
        self._trigger = self._new_trigger()
        self._since_bytes = 0
        self._since_ms = clock.monotonic_ms()
        self._last_loaded = 0
        self._retry_ms = 0
        self._clean_ms = 0
        self._failures = RepeatedFailures(_log, "failed to write snapshot")
        self._is_disk_full = False
        """True if a snapshot failed because the disk was full, and `clean` has not run since."""
        self._timestamps: dict[OffsetAndEpoch, int] = {}

    @property
    def age_ms(self) -> int:
        """Time since this controller wrote or loaded a snapshot, or since its start."""
        return self._clock.monotonic_ms() - self._since_ms

    @property
    def loaded_count(self) -> int:
        """How many snapshots this controller has loaded, at startup or from a leader."""
        return self._metadata.loader.snapshots_loaded

    async def run(self) -> None:
        """Write and delete snapshots until cancelled."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_MS / 1_000)
            await self.run_once()

    async def run_once(self) -> None:
        """Write a snapshot and delete old ones when due. Failures are logged and retried later."""
        now_ms = self._clock.monotonic_ms()
        try:
            if now_ms >= self._clean_ms or self._is_disk_full or self._quorum.is_full():
                self._clean_ms = now_ms + CLEAN_INTERVAL_MS
                await self.clean()
        except (KlammError, OSError) as error:
            _log.warning("failed to delete old snapshots", reason=str(error))
        if now_ms >= self._retry_ms and self._due(now_ms):
            try:
                await self.write()
                # Under heavy load the next snapshot is already due, so rest for as long as this one
                # took.
                self._retry_ms = 2 * self._clock.monotonic_ms() - now_ms
                # Clean on the next run, once the quorum has registered the new snapshot.
                self._clean_ms = 0
            except (KlammError, OSError, ValueError) as error:
                full = isinstance(error, OSError) and error.errno in NO_SPACE
                wait_ms = DISK_FULL_RETRY_MS if full else RETRY_MS
                self._retry_ms = self._clock.monotonic_ms() + wait_ms
                self._is_disk_full = full
                metrics.SNAPSHOT_ERRORS.inc()
                self._failures.failed("write", reason=str(error))
            else:
                self._failures.succeeded("write")

    async def write(self) -> OffsetAndEpoch | None:
        """Write a snapshot of the committed state.

        Returns:
            The snapshot's id, or None if a snapshot at this offset already exists.

        Raises:
            OSError: The disk failed or is full; the incomplete file was deleted.
        """
        image = self._metadata.image
        loader = self._metadata.loader
        since_bytes = loader.loaded_bytes
        timestamp_ms = loader.last_timestamp_ms
        point = self._quorum.snapshot_point(image.provenance.offset)
        self._reset_trigger(since_bytes)
        if point is None:
            return None
        began_ms = self._clock.monotonic_ms()
        part = self._quorum.snapshot_files.create(point.snapshot_id)
        try:
            batches = encode_snapshot(
                image,
                point.voters,
                last_timestamp_ms=timestamp_ms,
                timestamp_ms=self._clock.wall_ms(),
            )
            await self._write_batches(part, batches)
            size_bytes = part.position
            await _in_thread(part.finish)
        except BaseException:
            part.abandon()
            raise
        self._timestamps[point.snapshot_id] = timestamp_ms
        self._quorum.on_snapshot_written(point.snapshot_id, size_bytes)
        _log.info(
            "snapshot written",
            file=format_name(point.snapshot_id),
            size_bytes=size_bytes,
            took_ms=self._clock.monotonic_ms() - began_ms,
        )
        return point.snapshot_id

    async def clean(self) -> None:
        """Trim the log and delete old snapshots according to `controller.plan.retention`."""
        full = self._is_disk_full or self._quorum.is_full()
        self._is_disk_full = False
        snapshots = self._quorum.snapshots
        if len(snapshots) < 2 and not full:
            return
        timestamps = {
            snapshot.snapshot_id: await self._timestamp_ms(snapshot.snapshot_id)
            for snapshot in snapshots
        }
        self._timestamps = timestamps
        damaged = self._quorum.damaged_snapshots
        stored = [
            StoredSnapshot(
                snapshot_id=snapshot.snapshot_id,
                size_bytes=snapshot.size_bytes,
                last_timestamp_ms=timestamps[snapshot.snapshot_id],
                damaged=snapshot.snapshot_id in damaged,
            )
            for snapshot in snapshots
        ]
        if full:
            trim_to = snapshot_to_trim_to_when_full(stored)
        else:
            trim_to = snapshot_to_trim_to(
                stored,
                self._quorum.log_bytes,
                now_ms=self._clock.wall_ms(),
                retention_bytes=self._config.metadata_max_retention_bytes,
                retention_ms=self._config.metadata_max_retention_ms,
            )
        if trim_to is None or trim_to.offset <= self._quorum.log_start_offset:
            return
        if self._quorum.trim(trim_to):
            _log.info(
                "the metadata log now starts at a later snapshot", offset=trim_to.offset, full=full
            )
        else:
            _log.info("keeping a snapshot that is being downloaded")

    def _due(self, now_ms: int) -> bool:
        loader = self._metadata.loader
        if loader.snapshots_loaded != self._last_loaded:
            self._last_loaded = loader.snapshots_loaded
            self._reset_trigger(loader.loaded_bytes_at_snapshot)
        since_bytes = loader.loaded_bytes - self._since_bytes
        for latest in self._quorum.snapshots[-1:]:
            if since_bytes > 0 and latest.snapshot_id in self._quorum.damaged_snapshots:
                return True
        return self._trigger.due(since_bytes, now_ms - self._since_ms, self._latest_bytes)

    @property
    def _latest_bytes(self) -> int:
        """The size of the last snapshot; 0 if there is none."""
        snapshots = self._quorum.snapshots
        return snapshots[-1].size_bytes if snapshots else 0

    def _reset_trigger(self, loaded_bytes: int) -> None:
        self._since_bytes = loaded_bytes
        self._since_ms = self._clock.monotonic_ms()
        self._trigger = self._new_trigger()

    def _new_trigger(self) -> Trigger:
        return Trigger(
            bytes_max=self._config.metadata_log_max_record_bytes_between_snapshots,
            interval_ms=self._config.metadata_log_max_snapshot_interval_ms,
            jitter=self._rng.random(),
        )

    async def _write_batches(self, part: PartFile, batches: Iterator[tuple[bytes, Offset]]) -> None:
        began_ns = self._now_ns()
        slice_us = ENCODE_US_MAX
        buffer = bytearray()
        failover_paused_ms = 0
        for batch, _ in batches:
            buffer += batch
            if self._now_ns() - began_ns < slice_us * 1_000 and len(buffer) < SYNC_BYTES:
                continue
            paused_ms = self._clock.monotonic_ms()
            loaded_bytes = self._metadata.loader.loaded_bytes
            if len(buffer) >= SYNC_BYTES:
                await _in_thread(part.append, bytes(buffer))
                await _in_thread(part.sync)
                buffer.clear()
            await asyncio.sleep(PAUSE_MS / 1_000)
            stretch_factor = max(1, (self._clock.monotonic_ms() - paused_ms) // PAUSE_MS)
            failover_paused_ms = await self._pause_for_failover(loaded_bytes, failover_paused_ms)
            began_ns = self._now_ns()
            slice_us = min(stretch_factor * ENCODE_US_MAX, BUSY_ENCODE_US_MAX)
        await _in_thread(part.append, bytes(buffer))

    async def _pause_for_failover(self, loaded_bytes: int, waited_ms: int) -> int:
        """Pause for as long as large decisions keep being committed; see `retention.should_pause`.

        `loaded_bytes` is the loader's byte count before the last pause. Returns the total time that
        this snapshot has waited, including the earlier `waited_ms`.
        """
        loader = self._metadata.loader
        while should_pause(loader.loaded_bytes - loaded_bytes, waited_ms, self._latest_bytes):
            loaded_bytes = loader.loaded_bytes
            await asyncio.sleep(FAILOVER_PAUSE_MS / 1_000)
            waited_ms += FAILOVER_PAUSE_MS
        return waited_ms

    async def _timestamp_ms(self, snapshot_id: OffsetAndEpoch) -> int:
        if snapshot_id not in self._timestamps:
            read = partial(self._quorum.snapshot_files.read, snapshot_id)
            try:
                data = await _in_thread(read_first_batch, read)
                self._timestamps[snapshot_id] = last_timestamp_ms(data)
            except (CorruptBatchError, CorruptSnapshotError):
                # The snapshot is damaged, or was deleted meanwhile: its age does not matter.
                return self._clock.wall_ms()
        return self._timestamps[snapshot_id]


async def _in_thread(work: Callable[_P, _R], *args: _P.args, **kwargs: _P.kwargs) -> _R:
    """Run `work` in a thread, and wait for it to finish even if this task is cancelled.

    Otherwise, the caller could close a file that `work` is still using.
    """
    task = asyncio.ensure_future(asyncio.to_thread(work, *args, **kwargs))
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise
