"""Small files that are replaced atomically, so a crash leaves either the old or the new version.

    write NAME.tmp ─▶ sync it ─▶ rename it to NAME ─▶ sync the directory

The files use Kafka's formats, plus a final checksum line (`checksummed_text`). In this table, a
slash separates lines, and the leading 0 is the format version.

    cleaner-offset-checkpoint          0 / 1 or 2 / "epoch offset" / "horizon offset"
    replication-offset-checkpoint,     0 / count / "topic partition offset"…
    recovery-point-offset-checkpoint,
    log-start-offset-checkpoint
"""

from collections.abc import Mapping
from pathlib import Path

from klamm.common.errors import KlammError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch, TopicPartition
from klamm.storage.checksummed_text import decode_lines, encode_lines
from klamm.storage.cleaner import Expiry
from klamm.storage.files import Files

CLEANER_CHECKPOINT = "cleaner-offset-checkpoint"
REPLICATION_OFFSET_CHECKPOINT = "replication-offset-checkpoint"
RECOVERY_POINT_CHECKPOINT = "recovery-point-offset-checkpoint"
LOG_START_CHECKPOINT = "log-start-offset-checkpoint"
LOG_START_LABEL = ".from-"
"""Precedes the log start offset in the name of a stray directory, if the offset could not be
written to a file inside it."""
RECREATED_SUFFIX = ".younger"
"""A partition's directory contains a file with this suffix for as long as the checkpoints' offsets
under its name still belong to a deleted topic."""
CLEAN_SHUTDOWN = ".kafka_cleanshutdown"
TMP_SUFFIX = ".tmp"
CHECKPOINT_BYTES_MAX = 64 * 1024 * 1024

_VERSION = "0"
_DIGITS_MAX = 19
"""Limit for an offset, which has 63 bits."""

EpochStart = tuple[Epoch, Offset]


class CorruptCheckpointError(KlammError):
    """A checkpoint file is damaged."""


def write_atomically(files: Files, path: Path, data: bytes, *, durably: bool = True) -> None:
    """Replace `path` with a file that has this content.

    Args:
        durably: Whether the new content must survive a power failure once this returns. If not, a
            power failure may leave the file damaged or missing.

    Raises:
        OSError: `path` is either the old file or the new one, and complete.
    """
    write_temporary(files, path, data, durably=durably)
    rename_temporary(files, path, durably=durably)


def write_temporary(files: Files, path: Path, data: bytes, *, durably: bool = True) -> None:
    """Write the new content to NAME.tmp. `path` itself is not changed. See `write_atomically`.

    Raises:
        OSError: The disk failed.
    """
    file = files.open(path.with_name(path.name + TMP_SUFFIX))
    try:
        file.truncate(0)
        file.append(data)
        if durably:
            file.sync()
    finally:
        file.close()


def rename_temporary(files: Files, path: Path, *, durably: bool = True) -> None:
    """Replace `path` with the file that `write_temporary` has written. See `write_atomically`."""
    files.rename(path.with_name(path.name + TMP_SUFFIX), path)
    if durably:
        files.sync_directory(path.parent)


def read_whole(files: Files, path: Path, extra_bytes: int = 0) -> bytes | None:
    """Returns the content of a small file; None if it does not exist.

    Args:
        extra_bytes: By how much this file may exceed CHECKPOINT_BYTES_MAX.

    Raises:
        CorruptCheckpointError: It is too large for a checkpoint.
        OSError: The disk failed.
    """
    if files.stat(path) is None:  # `exists` is also False if the disk fails.
        return None
    file = files.open(path)
    try:
        bytes_max = CHECKPOINT_BYTES_MAX + extra_bytes
        if file.size > bytes_max:
            raise CorruptCheckpointError(
                f"{path} is {file.size} bytes, which exceeds the limit of {bytes_max}"
            )
        return file.read_at(0, file.size)
    finally:
        file.close()


def write_cleaner_checkpoint(
    files: Files, directory: Path, end: OffsetAndEpoch, expiry: Expiry | None = None
) -> None:
    """Record the offset up to which a log was compacted, the epoch of the record before it, and
    when the next tombstone or marker before that offset expires."""
    lines = [f"{end.epoch} {end.offset}"]
    if expiry is not None:
        lines.append(f"{expiry.horizon_ms} {expiry.end_offset}")
    write_atomically(files, directory / CLEANER_CHECKPOINT, _encode(lines))


def read_cleaner_checkpoint(files: Files, directory: Path) -> OffsetAndEpoch | None:
    """The end that `write_cleaner_checkpoint` has written. None if the file does not exist.

    Raises:
        CorruptCheckpointError: The file is damaged.
    """
    for epoch, offset in _cleaner_rows(files, directory):
        return OffsetAndEpoch(Epoch(epoch), offset)
    return None


def invalidate_cleaner_checkpoint(files: Files, directory: Path, end_offset: Offset) -> None:
    """Durably remove what `write_cleaner_checkpoint` wrote if it lies beyond `end_offset`, where
    the log ends or is about to end. Records that are fetched again may not have been compacted,
    even though they have the same offsets and epochs.

    Raises:
        OSError.
    """
    try:
        cleaned = read_cleaner_checkpoint(files, directory)
    except CorruptCheckpointError:
        return  # A damaged file makes no claim.
    if cleaned is not None and cleaned.offset > end_offset:
        files.remove(directory / CLEANER_CHECKPOINT)
        files.sync_directory(directory)


def read_expiry(files: Files, directory: Path) -> Expiry | None:
    """The expiry that `write_cleaner_checkpoint` has written; None if there is none. Raises as
    `read_cleaner_checkpoint`."""
    for horizon_ms, offset in _cleaner_rows(files, directory)[1:]:
        return Expiry(horizon_ms, offset)
    return None


def _cleaner_rows(files: Files, directory: Path) -> list[tuple[int, Offset]]:
    path = directory / CLEANER_CHECKPOINT
    data = read_whole(files, path)
    rows = [] if data is None else _rows(path, data, 2)
    return [(_number(path, first), Offset(_number(path, second))) for first, second in rows]


def write_offsets(files: Files, path: Path, offsets: Mapping[TopicPartition, Offset]) -> None:
    """Write a checkpoint with an offset for each partition."""
    write_atomically(files, path, encode_offsets(offsets))


def encode_offsets(offsets: Mapping[TopicPartition, Offset]) -> bytes:
    """The content of the file that `write_offsets` writes."""
    lines = [
        f"{partition.topic} {partition.partition} {offset}"
        for partition, offset in sorted(offsets.items())
    ]
    return _encode(lines)


def read_offsets(files: Files, path: Path) -> dict[TopicPartition, Offset]:
    """Read what `write_offsets` has written. Empty if the file does not exist.

    Raises:
        CorruptCheckpointError: The file is damaged.
    """
    data = read_whole(files, path)
    return {} if data is None else decode_offsets(path, data)


def decode_offsets(path: Path, data: bytes) -> dict[TopicPartition, Offset]:
    """Like `read_offsets`, but decodes `data`, the content of the file at `path`."""
    return {
        TopicPartition(topic, _number(path, partition)): Offset(_number(path, offset))
        for topic, partition, offset in _rows(path, data, 3)
    }


def _encode(lines: list[str]) -> bytes:
    return encode_lines("".join(f"{line}\n" for line in (_VERSION, len(lines), *lines)).encode())


def _rows(path: Path, data: bytes, columns: int) -> list[list[str]]:
    try:
        lines = decode_lines(data).decode("ascii").split("\n")
    except ValueError as error:
        raise CorruptCheckpointError(f"{path} is damaged: {error}") from error
    if lines[-1] != "" or lines[0] != _VERSION or len(lines) < 3:
        raise CorruptCheckpointError(f"{path} is truncated or does not have version {_VERSION}")
    rows = [line.split(" ") for line in lines[2:-1]]
    if _number(path, lines[1]) != len(rows):
        raise CorruptCheckpointError(f"{path} has {len(rows)} entries, expected {lines[1]!r}")
    for row in rows:
        if len(row) != columns:
            raise CorruptCheckpointError(
                f"{path}: {' '.join(row)!r} does not have {columns} columns"
            )
    return rows


def _number(path: Path, text: str) -> int:
    # int() alone also accepts "1_0", "+1" and other scripts' digits, but fails for 5,000 digits.
    if not (text.isdigit() and text.isascii() and len(text) <= _DIGITS_MAX):
        raise CorruptCheckpointError(f"{path}: {text[:40]!r} is not a number")
    return int(text)
