"""The file `leader-epoch-checkpoint`: the leader epochs of a partition's batches, with checksums.

Replicas use leader epochs to decide where to truncate, but a batch's checksum does not cover its
epoch. The epoch in a batch is therefore trusted only if this file confirms it.

    0000000000 0000000000000000000 5d27a1c4     batches from offset 0 on have epoch 0
    0000000002 0000000000000000170 0b96e3f1     batches from offset 170 on have epoch 2
         start 0000000000000000100 c47e0a52     the log begins at offset 100: retention

A line is appended before the first batch of its epoch is written, and is synced when the log is
flushed. A leader change therefore needs no fsync. The file covers every flushed batch after a power
failure, and every batch after `kill -9`. A line supersedes earlier lines with the same or a higher
offset, so truncating the log does not require changing the file.

Lines for deleted records are kept. They provide the epoch just before the log start offset, without
needing disk space at deletion time. Once a `start` line is written, the epochs before it never
change. A log that discards its whole history starts again with an empty file.

Kafka's file has the same purpose, but no checksum, and is replaced as a whole.
"""

import threading
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from crc32c import crc32c

from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.storage.checkpoint import (
    CorruptCheckpointError,
    EpochStart,
    read_whole,
    write_atomically,
)
from klamm.storage.files import Files, read_last_byte, rewrite_whole
from klamm.storage.record_batch import BatchHeader

LEADER_EPOCH_CHECKPOINT = "leader-epoch-checkpoint"

LINE_BYTES = 40
"""Every line has this length, which distinguishes an unfinished last line from a damaged one."""

_START = "start"


class Contents(NamedTuple):
    """What the file says, up to its first damaged line."""

    log_start_offset: Offset = LOG_START
    """Where the log began when segments were last deleted on purpose."""
    starts: tuple[EpochStart, ...] = ()
    """Each epoch with its first offset. They may begin before the log, or after its end."""
    lines: int = 0
    is_damaged: bool = False
    """Whether a damaged line follows, or the file has Kafka's format, which has no checksums."""

    def epoch_before(self, offset: Offset) -> Epoch:
        """The epoch of the record before a log that begins at `offset`; NO_EPOCH if it is unknown.

        Only the lines before a `start` line are certain to be complete. Later ones may be damaged,
        or may not have been synced when the power failed.
        """
        if offset > self.log_start_offset:
            return NO_EPOCH
        earlier = (epoch for epoch, first in reversed(self.starts) if first < offset)
        return next(earlier, NO_EPOCH)


def decode(data: bytes) -> Contents:
    """Decode the file. An unfinished last line is ignored."""
    if data.startswith(b"0\n"):
        return Contents(is_damaged=True)
    log_start = LOG_START
    starts = list[EpochStart]()
    count = len(data) // LINE_BYTES
    for at in range(0, count * LINE_BYTES, LINE_BYTES):
        line = data[at : at + LINE_BYTES]
        name = line[:10].strip().decode(errors="replace")
        number = line[11:30]
        is_known = name == _START or (name.isascii() and name.isdigit())
        if not (is_known and number.isdigit() and line == _with_checksum(line[:31])):
            return Contents(log_start, tuple(starts), at // LINE_BYTES, is_damaged=True)
        if name == _START:
            log_start = Offset(int(number))
            continue
        epoch = Epoch(int(name))
        offset = Offset(int(number))
        while starts and (starts[-1][1] >= offset or starts[-1][0] > epoch):
            starts.pop()
        if not starts or starts[-1][0] != epoch:
            starts.append((epoch, offset))
    return Contents(log_start, tuple(starts), count)


def encode(start: OffsetAndEpoch, starts: Iterable[EpochStart]) -> bytes:
    """Encode a file that records only where a log and its epochs start. `start` is as in
    `EpochChain`."""
    before = b"" if start.epoch == NO_EPOCH else _epoch_line(start.epoch, Offset(start.offset - 1))
    return before + _start_line(start.offset) + b"".join(_epoch_line(*one) for one in starts)


class EpochCheckpoint:
    """The file of one log. `note_log_start` and `sync` may be called in another thread.

    All methods raise OSError if the disk fails or is full.
    """

    def __init__(self, files: Files, directory: Path, recovery_point: Offset = LOG_START) -> None:
        self.recovery_point = recovery_point
        """The next startup may assume that offsets below this one were flushed. If an epoch starts
        there after a truncation, its line is therefore synced immediately."""
        self.log_start_offset: Offset | None = None
        """The log start offset in the file; None if it is unknown."""
        self.is_synced = False
        self._files = files
        self._path = directory / LEADER_EPOCH_CHECKPOINT
        self._last: EpochStart | None = None
        """The last epoch that this process has written."""
        self.is_directory_synced = False
        self._append_lock = threading.Lock()

    def read(self) -> Contents:
        """Read the file. A missing file counts as empty."""
        try:
            contents = decode(read_whole(self._files, self._path) or b"")
        except CorruptCheckpointError:
            contents = Contents(is_damaged=True)
        if not contents.is_damaged:
            self.log_start_offset = contents.log_start_offset
        return contents

    def replace(self, start: OffsetAndEpoch, starts: Iterable[EpochStart]) -> None:
        """Durably replace the file."""
        write_atomically(self._files, self._path, encode(start, starts))
        self.log_start_offset = start.offset

    def clear(self) -> None:
        """Remove all lines, which needs no disk space. The change is durable after the next
        `sync`."""
        self._last = None
        self.log_start_offset = LOG_START
        self.is_synced = False
        if (file := self._files.open_existing(self._path)) is not None:
            with closing(file):
                file.truncate(0)

    def rewrite(self) -> None:
        """Write all lines again, so that `sync` includes those that a failed sync has dropped."""
        rewrite_whole(self._files, self._path)
        self.is_synced = False

    def note_epochs(self, headers: Iterable[BatchHeader]) -> None:
        """Write the epochs of batches that are about to be appended, unless the file has them."""
        for header in headers:
            last = self._last
            if last is None or header.leader_epoch != last[0] or header.base_offset < last[1]:
                start = Epoch(header.leader_epoch), Offset(header.base_offset)
                self._last = None
                self._append(_epoch_line(*start))
                if header.base_offset < self.recovery_point:
                    self.sync()
                self._last = start

    def trial_read_for_append(self, epoch: Epoch) -> None:
        """Read what the kernel needs in order to append a line, if a batch with this epoch needs
        one."""
        last = self._last
        if last is None or last[0] != epoch:
            read_last_byte(self._files, self._path)

    def note_log_start(self, offset: Offset) -> None:
        """Write where the log begins, unless the file has it."""
        if offset != self.log_start_offset:
            self._append(_start_line(offset))
            self.log_start_offset = offset

    def sync(self) -> None:
        """Make all lines durable."""
        if self.is_synced:
            return
        self.is_synced = True  # A line that is appended during the sync resets it.
        try:
            if (file := self._files.open_existing(self._path)) is not None:
                with closing(file):
                    file.sync()
                if not self.is_directory_synced:
                    self._files.sync_directory(self._path.parent)
                    self.is_directory_synced = True
        except OSError:
            self.is_synced = False
            raise

    def _append(self, line: bytes) -> None:
        with self._append_lock, closing(self._files.open(self._path)) as file:
            if unfinished := file.size % LINE_BYTES:  # After a power failure, or on a full disk.
                file.truncate(file.size - unfinished)
            file.append(line)
        self.is_synced = False


def _epoch_line(epoch: Epoch, offset: Offset) -> bytes:
    return _with_checksum(f"{epoch:010d} {offset:019d} ".encode())


def _start_line(offset: Offset) -> bytes:
    return _with_checksum(f"{_START:>10} {offset:019d} ".encode())


def _with_checksum(text: bytes) -> bytes:
    return text + f"{crc32c(text):08x}\n".encode()
