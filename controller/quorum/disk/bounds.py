"""The quorum-bounds file, which lets a voter detect that it lost its log or its vote.

The file records how far the log and the epoch have advanced, and is stored outside the log's
directory:

    <metadata.log.dir>/quorum-bounds
        {"endOffset":812,"epoch":7,"epochCeiling":1000,"distrust":"","data_version":1,"crc32c":"…"}

    endOffset     The log was durable up to this offset, so a shorter log has lost acknowledged
                  records. The value is updated every few seconds. A crash can tear only the part of
                  the log that comes after it.
    epoch         The quorum-state file had reached this epoch, so a file with an earlier epoch is a
                  stale copy.
    epochCeiling  This voter has never been in a later epoch, because it raises the ceiling first.
                  If quorum-state is lost, the voter continues in the epoch after the ceiling, where
                  it cannot have voted. That costs one election, but rules out voting twice.
    distrust      If not empty, the reason why the log is missing acknowledged records. It is
                  written before the damaged part of the log is truncated.
"""

import asyncio
import threading
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from aiofiles.os import wrap

from klamm.common.errors import StorageFailedError
from klamm.common.ids import EPOCH_MAX, LOG_START, Epoch, Offset
from klamm.storage.checkpoint import read_whole, write_atomically
from klamm.storage.checksummed_text import check_version, decode_json, encode_json
from klamm.storage.disk_errors import Operation, is_resource_shortage
from klamm.storage.files import FSYNC_THREADS, Files

QUORUM_BOUNDS = "quorum-bounds"

EPOCH_STRIDE = 1_000
"""How far above the current epoch the ceiling is set, so that elections rarely need to raise it."""

BOUNDS_EVERY_MS = 2_000
"""How often the quorum-bounds file is updated while the log is growing."""

_DATA_VERSION = 1
_NUMBERS = ("endOffset", "epoch", "epochCeiling")
_KEYS = frozenset({*_NUMBERS, "distrust", "data_version"})
_NUMBER_MAX = 2**62


@dataclass(frozen=True, slots=True, kw_only=True)
class Bounds:
    """The content of the quorum-bounds file."""

    end_offset: Offset = LOG_START
    epoch: Epoch = Epoch(0)  # noqa: RUF009 - an int
    epoch_ceiling: Epoch = Epoch(0)  # noqa: RUF009
    recovery_reason: str = ""
    """Why the log is incomplete, or an empty string if it is complete."""

    def with_ceiling_above(self, epoch: Epoch) -> "Bounds":
        """Return a copy with `epoch_ceiling` raised above `epoch`."""
        return replace(self, epoch_ceiling=Epoch(epoch + EPOCH_STRIDE))

    def encode(self) -> bytes:
        return encode_json(
            {
                "endOffset": self.end_offset,
                "epoch": self.epoch,
                "epochCeiling": self.epoch_ceiling,
                "distrust": self.recovery_reason,
                "data_version": _DATA_VERSION,
            }
        )

    @staticmethod
    def decode(data: bytes) -> "Bounds":
        """Parse the contents of a quorum-bounds file.

        Raises:
            LaterVersionError: A newer version of Klamm wrote the file.
            ValueError: The file is damaged.
        """
        fields = decode_json(data)
        check_version(fields, _DATA_VERSION)
        if not fields.keys() >= _KEYS:
            raise ValueError(f"required keys are missing; found only {', '.join(sorted(fields))}")
        end, epoch, ceiling = (_number(fields[key]) for key in _NUMBERS)
        if epoch > EPOCH_MAX or ceiling > EPOCH_MAX + EPOCH_STRIDE:
            raise ValueError(f"the epochs {epoch} and {ceiling} are too large")
        return Bounds(
            end_offset=Offset(end),
            epoch=Epoch(epoch),
            epoch_ceiling=Epoch(ceiling),
            recovery_reason=str(fields["distrust"]),
        )


def read_bounds(files: Files, metadata_log_dir: Path) -> Bounds | None:
    """Read the quorum-bounds file, or return None if it does not exist.

    Raises:
        CorruptCheckpointError, ValueError: The file is damaged.
        OSError: The disk failed.
    """
    data = read_whole(files, metadata_log_dir / QUORUM_BOUNDS)
    return None if data is None else Bounds.decode(data)


class BoundsFile:
    """Updates the quorum-bounds file while the voter runs. Calls may overlap."""

    def __init__(self, files: Files, metadata_log_dir: Path, bounds: Bounds) -> None:
        self.bounds = bounds
        """The bounds that are currently stored on disk."""
        self._files = files
        self._path = metadata_log_dir / QUORUM_BOUNDS
        self._lock = asyncio.Lock()
        self._write_in_thread = partial(wrap(self._write_file), executor=FSYNC_THREADS)
        self._write_lock = threading.Lock()
        """Serializes writes. At shutdown, a cancelled call's thread may still be writing."""
        self._latest_position = (bounds.end_offset, bounds.epoch)

    def write_now(self, bounds: Bounds) -> None:
        """Write the file durably. All other calls must have finished or been cancelled.

        Raises:
            OSError: The disk failed.
        """
        self._write_file(bounds)
        self.bounds = bounds
        self._latest_position = (bounds.end_offset, bounds.epoch)

    def on_reached(self, end_offset: Offset, epoch: Epoch) -> None:
        """Note the durable log end offset and saved epoch, for `keep_updated` to write."""
        self._latest_position = (end_offset, epoch)

    async def keep_updated(self) -> None:
        """Update the file regularly, until cancelled.

        Raises:
            StorageError: The disk failed.
        """
        while True:
            await asyncio.sleep(BOUNDS_EVERY_MS / 1_000)
            async with self._lock:
                end_offset, epoch = self._latest_position
                bounds = replace(self.bounds, end_offset=end_offset, epoch=epoch)
                if epoch > bounds.epoch_ceiling - EPOCH_STRIDE // 2:
                    bounds = bounds.with_ceiling_above(epoch)
                try:
                    await self._write(bounds)
                except OSError as error:
                    # A full disk is harmless here, because the old bounds remain valid.
                    if not is_resource_shortage(error, Operation.WRITE):
                        raise StorageFailedError(f"cannot write {self._path}: {error}") from error

    async def raise_ceiling(self, epoch: Epoch) -> None:
        """Ensure that the epoch ceiling in the quorum-bounds file is at least `epoch`.

        The ceiling is an upper bound on the epochs in which this voter may have voted. Call this
        method before saving `epoch` in the quorum-state file.

        Raises:
            OSError: The disk failed.
        """
        if epoch <= self.bounds.epoch_ceiling:
            return
        async with self._lock:
            await self._write(self.bounds.with_ceiling_above(epoch))

    async def lower_end(self, to: Offset) -> None:
        """Durably lower the recorded log end offset. Call this before truncating the log to `to`.

        Raises:
            OSError: The disk failed.
        """
        async with self._lock:
            self._latest_position = (min(self._latest_position[0], to), self._latest_position[1])
            if self.bounds.end_offset > to:
                await self._write(replace(self.bounds, end_offset=to))

    async def mark_recovered(self) -> None:
        """Record durably that the log is complete again.

        Raises:
            OSError: The disk failed.
        """
        async with self._lock:
            await self._write(
                replace(self.bounds, recovery_reason="", end_offset=self._latest_position[0])
            )

    async def _write(self, bounds: Bounds) -> None:
        if bounds != self.bounds:
            await self._write_in_thread(bounds)
            self.bounds = bounds

    def _write_file(self, bounds: Bounds) -> None:
        with self._write_lock:
            write_atomically(self._files, self._path, bounds.encode())


def _number(value: object) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not 0 <= value <= _NUMBER_MAX:
        raise ValueError(f"{value!r} is not a valid number")
    return value
