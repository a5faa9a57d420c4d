"""A checkpoint file with one offset per partition, and the offsets waiting to be written to it."""

import threading
from pathlib import Path

from klamm.common.ids import LOG_START, Offset, TopicPartition
from klamm.storage import checkpoint
from klamm.storage.files import Files

Offsets = dict[TopicPartition, Offset]


class OffsetFile:
    """One such file. The methods may be called in any thread."""

    def __init__(self, files: Files, path: Path) -> None:
        self.offsets: Offsets = {}
        """What the next `write` writes."""
        self._files = files
        self._path = path
        self._written_offsets: Offsets | None = None
        """The contents of the file; None if they are not known."""
        self._write_lock = threading.Lock()

    def read(self) -> None:
        """Take `offsets` from the file.

        Raises:
            CorruptCheckpointError, OSError.
        """
        self.offsets = checkpoint.read_offsets(self._files, self._path)
        self._written_offsets = self.offsets.copy()

    def write(self) -> None:
        """Write `offsets` durably, unless the file already has them.

        Raises:
            OSError.
        """
        with self._write_lock:
            self._write()

    def lower(self, name: TopicPartition, limit: Offset) -> None:
        """Lower this partition's entry in `offsets` to `limit`, if it is larger. Never blocks."""
        if self.offsets.get(name, LOG_START) > limit:
            self.offsets[name] = limit

    def write_if_above(self, name: TopicPartition, limit: Offset) -> None:
        """After `lower`, make sure that no later start reads the larger offset.

        Raises:
            OSError: The file may still have it.
        """
        with self._write_lock:
            if self._written_offsets is None:
                may_be_larger = self._files.stat(self._path) is not None
            else:
                may_be_larger = self._written_offsets.get(name, LOG_START) > limit
            if may_be_larger:
                self._write()

    def _write(self) -> None:
        # Copy them in one step, because the event loop may change them.
        offsets = self.offsets.copy()
        if offsets != self._written_offsets:
            checkpoint.write_temporary(self._files, self._path, checkpoint.encode_offsets(offsets))
            self._written_offsets = (
                None  # After an error, the file may have the old or the new ones.
            )
            checkpoint.rename_temporary(self._files, self._path)
            self._written_offsets = offsets
