"""The gauges of both controllers and brokers: version, readiness, certificates and disk space."""

import math
from collections.abc import Mapping
from pathlib import Path

from klamm.storage.files import SystemFiles
from klamm.telemetry import build, metrics


def update(directory: Path, *, is_ready: bool, expiries_s: Mapping[str, float]) -> None:
    """Update the gauges. Called before they are scraped.

    Args:
        directory: The node's data directory.
        is_ready: Whether `/readyz` would respond with 200.
        expiries_s: For each listener, the time until its certificate expires.
    """
    metrics.BUILD_INFO.labels(build.VERSION, build.DIGEST).set(1)
    metrics.READY.set(is_ready)
    for listener, seconds in expiries_s.items():
        metrics.CERTIFICATE_EXPIRY.labels(listener).set(seconds)
    try:
        free_bytes, size_bytes = SystemFiles().disk_space(directory)
    except OSError:
        free_bytes = size_bytes = 0
    # Some file systems report no size. That is unknown, not full.
    metrics.DISK_FREE_BYTES.set(free_bytes if size_bytes else math.nan)
    metrics.DISK_SIZE_BYTES.set(size_bytes or math.nan)
