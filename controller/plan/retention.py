"""Decides when to write a metadata snapshot and which old ones to delete (KIP-630, KIP-876).

As in Kafka, a snapshot is due after a configured number of bytes or amount of time. To keep startup
fast, Klamm also writes one early once the log since the last snapshot reaches a quarter of that
snapshot's size (and at least 256 KiB).

The oldest snapshots are deleted if they exceed the retention time, or while the log and snapshots
together exceed the retention size. The newest is always kept. When the disk is full, everything
before the newest snapshot is deleted.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from klamm.common.ids import OffsetAndEpoch


@dataclass(frozen=True, slots=True, kw_only=True)
class Trigger:
    """Decides when the next snapshot is due.

    `jitter` is a random number in [0, 1), drawn anew for each snapshot, that delays it slightly.
    """

    bytes_max: int
    interval_ms: int
    """The maximum time between snapshots, or 0 to trigger by size only."""
    jitter: float = 0.0

    def due(self, since_bytes: int, since_ms: int, latest_bytes: int = 0) -> bool:
        """Whether a snapshot is due, given the bytes committed and time elapsed since the last.

        Args:
            latest_bytes: The size of the last snapshot; 0 if there is none.
        """
        if since_bytes <= 0:
            return False
        jitter_factor = 1 + JITTER_MAX * self.jitter
        by_time = self.interval_ms > 0 and since_ms >= self.interval_ms * jitter_factor
        bytes_max = min(
            self.bytes_max, max(REPLAYED_BYTES_MIN, latest_bytes // SNAPSHOT_SIZE_DIVISOR)
        )
        return by_time or since_bytes >= bytes_max * jitter_factor


REPLAYED_BYTES_MIN = 256 * 1024
"""The smallest amount of log that justifies an early snapshot.

This much log holds about 15,000 partition changes, which are quick to replay.
"""

SNAPSHOT_SIZE_DIVISOR = 4
"""An early snapshot is due once the new log reaches the last snapshot's size divided by this.

The log is kept smaller than the snapshot, because replaying a log is slower than loading a snapshot
of the same size.
"""

JITTER_MAX = 0.25
"""The maximum random delay of a snapshot, as a fraction of its threshold. All the nodes see the
same log, so without it they would all write snapshots at the same time."""

LARGE_DECISION_BYTES = 16 * 1024
"""The log growth that indicates a large failover. One failover part writes more than this, and an
ordinary request writes far less."""

SNAPSHOT_BYTES_PER_WAIT_MS = 1_000
"""Limits how long a snapshot may be paused in total while large decisions are committed.

The limit is one second per megabyte of the previous snapshot. Writing a snapshot takes longer than
that anyway.
"""


def should_pause(recent_bytes: int, waited_ms: int, latest_bytes: int) -> bool:
    """Whether to pause writing a snapshot so as not to slow down a large failover.

    A failover is detected from the log's growth, because that is all a standby can see.

    Args:
        recent_bytes: The bytes committed during the snapshot's last pause.
        waited_ms: How long this snapshot has waited so far.
        latest_bytes: The size of the last snapshot; 0 if there is none.
    """
    may_wait = waited_ms < latest_bytes // SNAPSHOT_BYTES_PER_WAIT_MS
    return recent_bytes >= LARGE_DECISION_BYTES and may_wait


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredSnapshot:
    """A snapshot on this node's disk."""

    snapshot_id: OffsetAndEpoch
    size_bytes: int
    last_timestamp_ms: int
    """The timestamp of the last record that the snapshot covers."""
    damaged: bool = False
    """Whether the snapshot is corrupt. If so, it is deleted once a later intact snapshot exists."""


def snapshot_to_trim_to(
    snapshots: Sequence[StoredSnapshot],
    log_bytes: int,
    *,
    now_ms: int,
    retention_bytes: int,
    retention_ms: int,
) -> OffsetAndEpoch | None:
    """Return the snapshot to trim the log to, or None if nothing should be deleted.

    Args:
        snapshots: The snapshots, oldest first. A damaged snapshot is never chosen.
        log_bytes: The size of the log, excluding snapshots. The log space that trimming frees is
            unknown, so more snapshots than necessary may be deleted, but never the newest.
        now_ms: The wall-clock time.
        retention_bytes: The size limit for the log and snapshots together, or -1 for no limit.
        retention_ms: The age limit for snapshots, or -1 for no limit.
    """
    total = log_bytes + sum(snapshot.size_bytes for snapshot in snapshots)
    delete_count = 0
    while len(snapshots) - delete_count >= 2:
        oldest = snapshots[delete_count]
        too_large = 0 <= retention_bytes < total
        too_old = 0 <= retention_ms < now_ms - oldest.last_timestamp_ms
        if not too_large and not too_old:
            break
        total -= oldest.size_bytes
        delete_count += 1
    damaged = [index for index, snapshot in enumerate(snapshots) if snapshot.damaged]
    if damaged:
        delete_count = max(
            _first_intact(snapshots, delete_count), _first_intact(snapshots, damaged[0])
        )
    return snapshots[delete_count].snapshot_id if delete_count else None


def snapshot_to_trim_to_when_full(snapshots: Sequence[StoredSnapshot]) -> OffsetAndEpoch | None:
    """Return the snapshot to trim the log to when the disk is full: the newest intact one."""
    intact = [snapshot.snapshot_id for snapshot in snapshots if not snapshot.damaged]
    return intact[-1] if intact else None


def _first_intact(snapshots: Sequence[StoredSnapshot], index: int) -> int:
    """Return the index of the first intact snapshot at or after `index`.

    Falls back to the last intact snapshot, or to 0 if all are damaged.
    """
    intact = [at for at, snapshot in enumerate(snapshots) if not snapshot.damaged]
    return next((at for at in intact if at >= index), intact[-1] if intact else 0)
