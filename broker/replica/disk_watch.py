"""Stops the broker if its whole disk fails or becomes read-only, as Kafka does (KIP-112).

Once per second, the broker creates an unnamed temporary file. If that fails twice, it stops its
replicas, reports that they may have lost records, and exits.

Each probe uses a new file, so that one bad file is not mistaken for a bad disk. The file needs no
flush: creating it updates the journal, and a file system shuts down when it cannot write its
journal.

The report cannot wait for the next startup. Remounting the disk drops the page cache just as a
power failure does, but the boot id stays the same, so the broker would not know that records may be
missing. See docs/decisions/068-a-failed-disk-ends-its-broker.md.
"""

import asyncio
import errno
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from klamm.common.errors import StartError
from klamm.storage.files import Files

PROBE_INTERVAL_S = 1.0

REPORT_TIMEOUT_S = 1.0
"""How long the broker tries to report its logs before it exits."""
REPORT_CHECK_S = 0.01

DISK_FAILURE_ERRNOS = frozenset(
    {errno.EIO, errno.EROFS, errno.ENODEV, errno.ENXIO, errno.ESHUTDOWN, errno.ESTALE}
)
"""The errors that indicate a failed file system, as opposed to a full disk or too many open
files."""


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
                `Roles.abandon`.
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
            # A single error may affect just one block.
            error = await self._probe() and await self._probe()
            if error is not None:
                break
        is_reporting = self._abandon()
        with suppress(TimeoutError):
            async with asyncio.timeout(REPORT_TIMEOUT_S):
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
            if error.errno in DISK_FAILURE_ERRNOS:
                return error
        return None
