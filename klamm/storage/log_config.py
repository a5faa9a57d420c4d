"""Configuration of a log; the defaults are Kafka's."""

from dataclasses import dataclass
from enum import Enum

SEGMENT_BYTES = 1024 * 1024 * 1024
SEGMENT_MS_MAX = 2**63 - 1
INDEX_INTERVAL_BYTES = 4_096
INDEX_BYTES_MAX = 10 * 1024 * 1024


class OnCorruption(Enum):
    """What to do if whole batches follow a damaged one."""

    REFUSE = "refuse"
    TRUNCATE = "truncate"


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    segment_bytes: int = SEGMENT_BYTES
    """Limit for a segment, unless a single batch is larger."""
    segment_ms: int = SEGMENT_MS_MAX
    """A new segment starts when the timestamps in a segment would span more than this."""
    index_interval_bytes: int = INDEX_INTERVAL_BYTES
    index_bytes_max: int = INDEX_BYTES_MAX
    """Limit for a segment's offset index. When it is full, a new segment begins."""
    on_corruption: OnCorruption = OnCorruption.TRUNCATE
    """What to do about damage other than a torn tail. With REFUSE, each segment is synced before
    the next one begins, so that a crash can only damage the last one."""
    epochs_checksummed: bool = False
    """Whether batches repeat their epoch in a field that the checksum covers, as the metadata log's
    batches do. See `is_epoch_intact`."""
    stays_loaded: bool = False
    """Whether segments keep their files open and their indexes in memory, so that a read needs no
    free file descriptor. For the metadata log, which snapshots keep short."""
