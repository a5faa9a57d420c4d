"""Reserves disk space for votes and for the next snapshot.

If the log filled the disk, the voter could neither save a vote nor write the snapshot that would
let it delete old segments. Log appends therefore fail a little before the disk is actually full.
"""

import sys
from pathlib import Path

from klamm.common.errors import NO_DESCRIPTOR, NoSpaceError
from klamm.storage.files import Files
from klamm.storage.snapshot import SnapshotFiles

RESERVE_BYTES_MAX = 1024 * 1024
RESERVE_DIVISOR = 16
"""Limits the reserve on small disks: it is at most the disk's size divided by this number."""

CHECK_BYTES = 64 * 1024
"""Bytes that may be appended before the free space is checked again. While the disk is full, it is
checked before each append."""


class ReservedSpace:
    """Rejects appends to the metadata log that would use the reserved disk space."""

    def __init__(self, files: Files, directory: Path, snapshots: SnapshotFiles) -> None:
        self._files = files
        self._directory = directory
        self._snapshots = snapshots
        self._left_bytes = 0
        """Bytes that may be appended before the next check."""
        self._refused_bytes = 0
        """The size of the last rejected append."""
        self._snapshot_bytes = 0

    def take(self, size_bytes: int) -> None:
        """Check that the log may grow by `size_bytes`, and count them as used.

        Raises:
            NoSpaceError: Only the reserved space is left.
            OSError: The disk failed.
        """
        self._left_bytes -= size_bytes
        if self._left_bytes >= 0:
            return
        spare_bytes = self._free_bytes()
        if spare_bytes < size_bytes:
            self._left_bytes = 0
            self._refused_bytes = size_bytes
            raise NoSpaceError(str(self._directory), size_bytes)
        self._left_bytes = min(spare_bytes - size_bytes, CHECK_BYTES)
        self._refused_bytes = 0

    def is_full(self) -> bool:
        """Whether the disk is too full for the log to grow.

        After an append was rejected, the disk counts as full until there is room for that append.

        Raises:
            OSError: The free space could not be determined.
        """
        return self._free_bytes() < max(self._refused_bytes, 1)

    def _free_bytes(self) -> int:
        free, total = self._files.disk_space(self._directory)
        if not total:  # statvfs(3) allows that, and a tmpfs without a size does it.
            return sys.maxsize
        return (
            free
            - min(RESERVE_BYTES_MAX, total // RESERVE_DIVISOR)
            - self._estimate_snapshot_bytes()
        )

    def _estimate_snapshot_bytes(self) -> int:
        """Estimate the size of the next snapshot as 25% more than the latest snapshot."""
        try:
            latest = self._snapshots.list()[-1:]
            self._snapshot_bytes = sum(
                self._snapshots.size(snapshot_id) * 5 // 4 for snapshot_id in latest
            )
        except OSError as error:
            if error.errno not in NO_DESCRIPTOR:
                raise
        return self._snapshot_bytes
