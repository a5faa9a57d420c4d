"""When to write the next snapshot of the metadata log, and which old ones to delete (KIP-630,
KIP-876).

A snapshot is written after a number of bytes or a time, and, beyond Kafka, when the log since the
last one is larger than that snapshot: a node that starts has to replay it. The oldest ones are
deleted while log and snapshots together are too large, or if they are too old. The newest one
always stays. On a full disk, everything that the newest snapshot includes is deleted.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from klamm.common.ids import OffsetAndEpoch


@dataclass(frozen=True, slots=True, kw_only=True)
class Trigger:
    """Decides when the next snapshot is due. `spread` in [0, 1) is a random number, drawn for each
    snapshot."""

    bytes_max: int
    interval_ms: int
    """The longest time between two snapshots; 0: only `bytes_max` counts."""
    spread: float = 0.0

    def due(self, since_bytes: int, since_ms: int, latest_bytes: int = 0) -> bool:
        """Whether a snapshot is due, given the bytes and milliseconds since the last snapshot.
        Never if nothing was committed since.

        Args:
            latest_bytes: The size of the last snapshot; 0 if there is none.
        """
        if since_bytes <= 0:
            return False
        late = 1 + SPREAD * self.spread
        by_time = self.interval_ms > 0 and since_ms >= self.interval_ms * late
        bytes_max = min(self.bytes_max, max(REPLAYED_BYTES_MIN, latest_bytes // SNAPSHOT_SHARE))
        return by_time or since_bytes >= bytes_max * late


REPLAYED_BYTES_MIN = 256 * 1024
"""The size below which a log is not worth an early snapshot: it is replayed in a third of a second,
and has changes of about 15,000 partitions."""

SNAPSHOT_SHARE = 4
"""How many times longer it takes to replay a log than to load a snapshot of the same size. So a
snapshot is due early, when the log after the last one has this fraction of its size."""

SPREAD = 0.25
"""The largest share of the interval by which a node delays its snapshot. All nodes see the same
log, and would otherwise all write at the same time."""

LARGE_DECISION_BYTES = 16 * 1024
"""Less than one part of a large failover writes, and far more than an ordinary request does."""

SNAPSHOT_BYTES_PER_WAIT_MS = 1_000
"""A snapshot waits for large decisions at most a second for each megabyte of the last snapshot.
That is less than it takes to write."""


def gives_way(recent_bytes: int, waited_ms: int, latest_bytes: int) -> bool:
    """Whether a snapshot that is being written waits, so that it does not slow down a large
    failover. Standbys know of one only by the growth of the log.

    Args:
        recent_bytes: What was committed during the snapshot's last pause.
        waited_ms: How long this snapshot has given way so far.
        latest_bytes: The size of the last snapshot; 0 if there is none.
    """
    is_patient = waited_ms < latest_bytes // SNAPSHOT_BYTES_PER_WAIT_MS
    return recent_bytes >= LARGE_DECISION_BYTES and is_patient


@dataclass(frozen=True, slots=True, kw_only=True)
class Kept:
    """A snapshot on this node's disk."""

    snapshot_id: OffsetAndEpoch
    size_bytes: int
    last_timestamp_ms: int
    """Timestamp of the last record that it includes."""
    damaged: bool = False
    """Whether it cannot be loaded. It is deleted once there is a later one that can."""


def log_begins_at(
    kept: Sequence[Kept],
    log_bytes: int,
    *,
    now_ms: int,
    retention_bytes: int,
    retention_ms: int,
) -> OffsetAndEpoch | None:
    """The snapshot at which the log is to begin; older snapshots, and the log before it, are
    deleted. None: nothing is deleted.

    Args:
        kept: The oldest first. A damaged one is never chosen.
        log_bytes: Size of the log without snapshots. It is not known how much of it is deleted with
            a snapshot. So more snapshots than necessary may be deleted, but never the newest.
        now_ms: Wall clock.
        retention_bytes: Limit for log and snapshots together; -1: none.
        retention_ms: -1: no limit.
    """
    total = log_bytes + sum(snapshot.size_bytes for snapshot in kept)
    gone = 0
    while len(kept) - gone >= 2:
        oldest = kept[gone]
        too_large = 0 <= retention_bytes < total
        too_old = 0 <= retention_ms < now_ms - oldest.last_timestamp_ms
        if not too_large and not too_old:
            break
        total -= oldest.size_bytes
        gone += 1
    damaged = [place for place, snapshot in enumerate(kept) if snapshot.damaged]
    if damaged:
        gone = max(_first_intact(kept, gone), _first_intact(kept, damaged[0]))
    return kept[gone].snapshot_id if gone else None


def log_begins_at_for_room(kept: Sequence[Kept]) -> OffsetAndEpoch | None:
    """The snapshot at which the log is to begin on a full disk: the newest undamaged one."""
    intact = [snapshot.snapshot_id for snapshot in kept if not snapshot.damaged]
    return intact[-1] if intact else None


def _first_intact(kept: Sequence[Kept], place: int) -> int:
    """Index of the first undamaged snapshot from `place` on; if there is none, of the last one
    before it; otherwise 0."""
    intact = [at for at, snapshot in enumerate(kept) if not snapshot.damaged]
    return next((at for at in intact if at >= place), intact[-1] if intact else 0)
