"""Rotates the logs of `klamm up`: NODE.log becomes NODE.log.1, that becomes NODE.log.2, and so on.

The nodes write to their standard output, which cannot be reopened. A log is therefore copied and
then truncated, like logrotate's `copytruncate`. A line that is written between these two steps is
lost.
"""

import shutil
from contextlib import suppress
from pathlib import Path

LOG_BYTES_MAX = 16 * 1_024 * 1_024
"""A log that is longer is rotated."""

ROTATED_FILES_MAX = 3
CHECK_INTERVAL_S = 5.0


def rotate(directory: Path, bytes_max: int = LOG_BYTES_MAX) -> None:
    """Rotate each `*.log` in the directory that is longer than `bytes_max`. Their writers must be
    in append mode. A log that cannot be copied, for example on a full disk, stays as it is."""
    for log in directory.glob("*.log"):
        with suppress(OSError):
            if log.stat().st_size > bytes_max:
                _rotate(log)


def _rotate(log: Path) -> None:
    copy = Path(f"{log}.tmp")
    try:
        with log.open("r+b") as source, copy.open("wb") as target:
            shutil.copyfileobj(source, target)
            target.flush()
            source.truncate(0)
    except OSError:
        copy.unlink(missing_ok=True)
        raise
    for number in reversed(range(1, ROTATED_FILES_MAX)):
        with suppress(FileNotFoundError):
            Path(f"{log}.{number}").replace(f"{log}.{number + 1}")
    copy.replace(f"{log}.1")
