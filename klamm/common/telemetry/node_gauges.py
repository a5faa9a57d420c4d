"""The gauges that controllers and brokers both have: their version, readiness and disk space."""

import math
from pathlib import Path

from klamm.common.log.files import SystemFiles
from klamm.common.telemetry import build, metrics


def show(directory: Path, *, is_ready: bool) -> None:
    """Update the gauges. Called before they are scraped.

    Args:
        directory: The node's data directory.
        is_ready: Whether `/readyz` would respond with 200.
    """
    metrics.BUILD_INFO.labels(build.VERSION, build.DIGEST).set(1)
    metrics.READY.set(is_ready)
    try:
        free_bytes, size_bytes = SystemFiles().room(directory)
    except OSError:
        metrics.DISK_FREE_BYTES.set(math.nan)
        metrics.DISK_SIZE_BYTES.set(math.nan)
    else:
        metrics.DISK_FREE_BYTES.set(free_bytes)
        metrics.DISK_SIZE_BYTES.set(size_bytes)
