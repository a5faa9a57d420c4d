"""Ends a broker whose whole disk has failed, or has become read-only, as Kafka does (KIP-112).

    each second: create a file ──fails twice──▶ the replicas stop, and are ──▶ the broker exits
                 without a name                 reported as perhaps lost

The file is a new one, so that one bad file says nothing about the disk. It is not flushed: creating
it changes the file system's journal, and a file system that cannot write that shuts down.

Mounting the disk again drops the page cache, as a power failure does, but keeps the boot id. So the
next start cannot tell that the ends of the logs may be missing, and the controllers have to be told
now. See docs/decisions/068-a-failed-disk-ends-its-broker.md.
"""

import asyncio
import errno
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from klamm.common.errors import StartError
from klamm.common.log.files import Files

PROBE_INTERVAL_S = 1.0

REPORT_S = 1.0
"""How long the broker tries to report its logs before it exits."""
REPORT_CHECK_S = 0.01

FAILED = frozenset(
    {errno.EIO, errno.EROFS, errno.ENODEV, errno.ENXIO, errno.ESHUTDOWN, errno.ESTALE}
)
"""The errors of a failed file system. A full disk and too many open files are not among them."""


class DiskWatch:
    """Watches the disk of one broker."""

    def __init__(
        self,
        files: Files,
        directory: Path,
        *,
        abandon: Callable[[], bool],
        are_reports_received: Callable[[], bool],
    ) -> None:
        """
        Args:
            abandon: Stops all replicas, and returns whether it has begun to report them; see
                `ReplicaManager.abandon`.
            are_reports_received: Returns whether the controllers have received all reports.
        """
        self._files = files
        self._directory = directory
        self._abandon = abandon
        self._are_reports_received = are_reports_received

    async def run(self) -> None:
        """Probe the disk until cancelled.

        Raises:
            StartError: The disk has failed. The message names the directory and the error.
        """
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            # A single error may be that of one block.
            error = await self._probe() and await self._probe()
            if error is not None:
                break
        is_reporting = self._abandon()
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_S):
                while not self._are_reports_received():  # noqa: ASYNC110 - once, for a second
                    await asyncio.sleep(REPORT_CHECK_S)
        advice = "Repair or replace the disk, and start the broker again."
        if not (is_reporting and self._are_reports_received()):
            advice = (
                "The controllers could not be told that its logs may have lost records. Repair or "
                "replace the disk, and reboot the machine before you start the broker again."
            )
        raise StartError(
            f"shutting down because the disk of {self._directory} has failed: {error.strerror}. "
            f"{advice}"
        )

    async def _probe(self) -> OSError | None:
        """The error that shows that the disk has failed, if any."""
        try:
            await asyncio.to_thread(self._files.probe, self._directory)
        except OSError as error:
            if error.errno in FAILED:
                return error
        return None
