"""Stops the broker if its whole disk fails or becomes read-only, as Kafka does (KIP-112).

Once per second, the broker creates an unnamed temporary file. If that fails twice, it stops its
replicas, and exits. To the cluster, that is a kill: whatever the broker acknowledged was flushed.

Each probe uses a new file, so that one bad file is not mistaken for a bad disk. The file needs no
flush: creating it updates the journal, and a file system shuts down when it cannot write its
journal.

See docs/decisions/068-a-failed-disk-ends-its-broker.md.
"""

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path

from klamm.common.errors import StartError
from klamm.storage.files import Files

PROBE_INTERVAL_S = 1.0

DISK_FAILURE_ERRNOS = frozenset(
    {errno.EIO, errno.EROFS, errno.ENODEV, errno.ENXIO, errno.ESHUTDOWN, errno.ESTALE}
)
"""The errors that indicate a failed file system, as opposed to a full disk or too many open
files."""


class DiskWatch:
    """Watches the disk of one broker."""

    def __init__(self, files: Files, directory: Path, *, abandon: Callable[[], None]) -> None:
        """`abandon` stops all replicas; see `Roles.abandon`."""
        self._files = files
        self._directory = directory
        self._abandon = abandon

    async def run(self) -> None:
        """Probe the disk until cancelled.

        Raises:
            StartError: The disk has failed. The message names the directory and the error.
        """
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            # A single error may affect just one block.
            error = await self._probe() and await self._probe()
            if error is not None:
                break
        self._abandon()
        raise StartError(
            f"shutting down because the disk of {self._directory} has failed: {error.strerror}. "
            "Repair or replace the disk, and start the broker again."
        )

    async def _probe(self) -> OSError | None:
        """The error that shows that the disk has failed, if any."""
        try:
            await asyncio.to_thread(self._files.probe, self._directory)
        except OSError as error:
            if error.errno in DISK_FAILURE_ERRNOS:
                return error
        return None
