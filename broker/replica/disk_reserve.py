"""Reserves some disk space, so that the broker can recover from a full disk.

                                 ├────────────────────── the reserve ──────────────────────┤
    ├──── records of clients ────┼── fetched records, ────────┼── metadata log, indexes, ──┤
                                     compaction, new partitions   checkpoints, a start

Even deleting a topic needs space, because it writes to the metadata log, which may be on the same
disk. Followers may use more of the disk than leaders, so that they can copy everything a leader
accepted. Otherwise the high watermark would stall, and retention never deletes records above it.
"""

import sys
from collections.abc import Callable
from enum import Enum

from klamm.common.errors import NoSpaceError

RESERVE_DIVISOR = 8
"""Limits the reserve on small disks: it is at most the disk's size divided by this number."""

PARTITION_BYTES = 16 * 1024
"""Added to the reserve for each partition: a block for each of its small files."""

CHECKS_PER_RESERVE = 64
"""The free space is reread whenever the reserve divided by this number has been written, because
other brokers may be filling the same disk."""

SEGMENT_DIVISOR = 16
SEGMENT_BYTES_MIN = 1024 * 1024
"""A segment takes at most the disk's size divided by SEGMENT_DIVISOR, but may always take this
much. Only whole segments are deleted, so one that fills the disk would leave retention nothing to
do."""


CHECKPOINTS_SHARE = 0.05
"""The share of the reserve that is needed to rewrite the checkpoint files."""


class Priority(Enum):
    """The kind of writer. The value is the share of the reserve that must stay free."""

    CLIENTS = 1.0
    MAINTENANCE = 0.5


class DiskReserve:
    """The reserve of one broker. Belongs to the event loop."""

    def __init__(
        self,
        directory: str,
        disk_space: Callable[[], tuple[int, int]],
        reserved_bytes: int,
        partition_count: Callable[[], int],
    ) -> None:
        """
        Args:
            directory: The log directory, for error messages.
            disk_space: Returns the free and the total bytes of the disk, or raises OSError.
            reserved_bytes: The reserve of a broker without partitions on a large disk.
            partition_count: Returns the number of partitions on this broker.
        """
        self._directory = directory
        self._disk_space = disk_space
        self._reserved_bytes = reserved_bytes
        self._partition_count = partition_count
        self._unchecked_bytes = 0
        """Bytes that may be written before the free space is read again."""
        self._refused_bytes = 0
        """The size of the last rejected client write, until it would fit."""

    def allocate(self, size_bytes: int, priority: Priority) -> None:
        """Check that `size_bytes` may be written now, and count them as used.

        Raises:
            NoSpaceError: They would use the part of the reserve that has to stay free.
        """
        self._unchecked_bytes -= size_bytes
        if self._unchecked_bytes >= 0:
            return
        free_bytes, reserve_bytes = self._measure()
        if free_bytes - size_bytes < reserve_bytes * priority.value:
            self._unchecked_bytes = 0
            if priority is Priority.CLIENTS:
                self._refused_bytes = size_bytes
            raise self._no_space_error(free_bytes, reserve_bytes)
        spare_bytes = max(0, free_bytes - size_bytes - reserve_bytes)
        self._unchecked_bytes = min(spare_bytes, reserve_bytes // CHECKS_PER_RESERVE)

    def check(self) -> None:
        """Read the free space, which other processes change, too.

        Raises:
            NoSpaceError: The disk is full for clients: there is no room for the last rejected
                write, or for any write.
        """
        free_bytes, reserve_bytes = self._measure()
        if free_bytes - reserve_bytes < max(self._refused_bytes, 1):
            self._unchecked_bytes = 0
            raise self._no_space_error(free_bytes, reserve_bytes)
        self._refused_bytes = 0

    def check_room_for_checkpoints(self) -> None:
        """Check that the checkpoint files can be rewritten.

        Raises:
            NoSpaceError: Even the reserve is used up.
        """
        free_bytes, reserve_bytes = self._measure()
        if free_bytes < reserve_bytes * CHECKPOINTS_SHARE:
            raise self._no_space_error(free_bytes, reserve_bytes)

    def segment_bytes_max(self) -> int:
        """The limit for the size of a segment on this disk."""
        _, total_bytes = self._read_disk_space()
        return max(SEGMENT_BYTES_MIN, total_bytes // SEGMENT_DIVISOR)

    def _measure(self) -> tuple[int, int]:
        """The free bytes, and the size of the reserve."""
        free_bytes, total_bytes = self._read_disk_space()
        wanted_bytes = self._reserved_bytes + PARTITION_BYTES * self._partition_count()
        return free_bytes, min(wanted_bytes, total_bytes // RESERVE_DIVISOR)

    def _read_disk_space(self) -> tuple[int, int]:
        """A file system that does not report its size counts as unlimited. Writes will report its
        errors."""
        try:
            free_bytes, total_bytes = self._disk_space()
        except OSError:
            return sys.maxsize, sys.maxsize
        return (free_bytes, total_bytes) if total_bytes else (sys.maxsize, sys.maxsize)

    def _no_space_error(self, free_bytes: int, reserve_bytes: int) -> NoSpaceError:
        detail = f"{free_bytes} bytes are free, and {reserve_bytes} are reserved"
        return NoSpaceError(self._directory, detail=detail)
