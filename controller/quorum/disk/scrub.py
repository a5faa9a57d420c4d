"""Scrubs snapshots: slowly rereads them in a background thread to detect corruption.

The aim is to find damage while this node still has the state in memory and can write a replacement.

    a snapshot ─▶ read SCRUB_BYTES ─▶ pause ─▶ … ─▶ its footer ─▶ the next snapshot
                      └─ wrong checksum ─▶ reported once, and no longer served
"""

import asyncio
from collections.abc import Callable, Iterator

from aiofiles.os import wrap

from klamm.common.ids import OffsetAndEpoch
from klamm.storage.snapshot import CorruptSnapshotError, SnapshotFiles

SCRUB_BYTES = 256 * 1024
SCRUB_EVERY_MS = 1_000
"""The pause between reads. At 256 KiB per second, scrubbing a gigabyte takes about an hour."""


class SnapshotScrub:
    """Finds damaged snapshots on one node's disk. All methods run on one event loop."""

    def __init__(self, snapshots: SnapshotFiles) -> None:
        self._snapshots = snapshots
        self._damaged: set[OffsetAndEpoch] = set()

    @property
    def damaged(self) -> frozenset[OffsetAndEpoch]:
        """The damaged snapshots that still exist."""
        if self._damaged:
            self._damaged.intersection_update(self._snapshots.list())
        return frozenset(self._damaged)

    async def run(self, on_damaged: Callable[[CorruptSnapshotError], None]) -> None:
        """Verify snapshots until cancelled.

        Args:
            on_damaged: Called once for each damaged snapshot.

        Raises:
            OSError: A snapshot cannot be read.
        """
        while True:
            await _pause()
            for snapshot_id in self._snapshots.list():
                if snapshot_id not in self._damaged:
                    await self._verify(snapshot_id, on_damaged)

    async def _verify(
        self, snapshot_id: OffsetAndEpoch, on_damaged: Callable[[CorruptSnapshotError], None]
    ) -> None:
        positions = self._snapshots.verify_in_steps(snapshot_id)
        try:
            while await wrap(_read_some)(positions):
                await _pause()
        except CorruptSnapshotError as error:
            if snapshot_id in self._snapshots.list():  # Ignore a snapshot that was deleted.
                self._damaged.add(snapshot_id)
                on_damaged(error)
        except OSError:
            if snapshot_id in self._snapshots.list():
                raise


def _read_some(positions: Iterator[int]) -> bool:
    """Verify the next SCRUB_BYTES of a snapshot. Return False once it has all been read."""
    start = None
    for position in positions:
        if start is None:
            start = position
        elif position - start >= SCRUB_BYTES:
            return True
    return False


async def _pause() -> None:
    await asyncio.sleep(SCRUB_EVERY_MS / 1_000)
