"""A partition as a plain list of records, and what may have become of each of them.

Written from Kafka's documentation, and imports nothing from Klamm. It knows no segments, batches or
replicas. So it does not say when a record is removed, but from when on it may be.

Source: https://kafka.apache.org/documentation/#compaction, #topicconfigs and #semantics.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from enum import Enum

NO_PRODUCER = -1
FOREVER_MS = 2**63 - 1

DEFAULTS = {
    "cleanup.policy": "delete",
    "delete.retention.ms": "86400000",
    "max.compaction.lag.ms": str(FOREVER_MS),
    "min.cleanable.dirty.ratio": "0.5",
    "min.compaction.lag.ms": "0",
    "retention.bytes": "-1",
    "retention.ms": "604800000",
    "segment.index.bytes": "10485760",
    "segment.ms": "604800000",
}


@dataclass(frozen=True)
class Settings:
    """The configuration of a topic."""

    own: Mapping[str, str]

    def __getitem__(self, key: str) -> int:
        return int(self.text(key))

    def text(self, key: str) -> str:
        return self.own[key] if key in self.own else DEFAULTS[key]

    def has_policy(self, policy: str) -> bool:
        return policy in self.text("cleanup.policy")


class Kind(Enum):
    PLAIN = "plain"
    TRANSACTIONAL = "transactional"
    COMMIT = "commit"
    ABORT = "abort"


@dataclass(kw_only=True)
class Entry:
    """A record, or a transaction marker."""

    offset: int
    leader_epoch: int
    kind: Kind
    key: bytes | None = None
    value: bytes | None = None
    timestamp_ms: int
    """Negative if it has none."""
    appended_ms: int
    producer_id: int = NO_PRODUCER
    producer_epoch: int = -1
    sequence: int = -1
    bytes_before: int = 0
    """`Model.written_bytes` after its batch."""
    may_be_expired: bool = False
    """Retention or DeleteRecords may have removed it."""
    may_be_compacted: bool = False
    was_cleanable: bool = False
    """Compaction has run while it was older than `min.compaction.lag.ms`."""
    earliest_horizon_ms: int = FOREVER_MS
    latest_horizon_ms: int = 0
    """As a tombstone, it is to be kept until some time between these two."""

    @property
    def is_marker(self) -> bool:
        return self.kind in (Kind.COMMIT, Kind.ABORT)

    @property
    def may_be_gone(self) -> bool:
        return self.may_be_expired or self.may_be_compacted


class Model:
    """The leader's log, as if nothing had ever been removed. An entry's index is its offset."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.committed = 0
        """The largest high watermark so far."""
        self.deleted_before = 0
        """DeleteRecords has acknowledged this offset."""
        self.written_bytes = 0
        """An upper bound for all that was ever appended."""
        self._written: dict[tuple[int, int], Entry] = {}
        """All entries that any leader has appended, by leader epoch and offset."""

    def append(self, entries: list[Entry], size_bytes: int) -> None:
        self.written_bytes += size_bytes
        for entry in entries:
            assert entry.offset == len(self.entries), f"{entry} does not continue the log"
            entry.bytes_before = self.written_bytes
            self.entries.append(entry)
            self._written[entry.leader_epoch, entry.offset] = entry

    def on_new_leader(self, end: int, epoch_at: Callable[[int], int]) -> None:
        """It has all committed entries. Its later ones may be those of any earlier leader."""
        assert end >= self.committed, f"the log ends at {end}, but {self.committed} are committed"
        uncommitted = range(self.committed, end)
        self.entries[self.committed :] = [self._written[epoch_at(at), at] for at in uncommitted]

    def last_of(self, producer_id: int) -> Entry | None:
        own = (entry for entry in reversed(self.entries) if entry.producer_id == producer_id)
        return next(own, None)

    def outcome(self, entry: Entry, high_watermark: int | None = None) -> Kind | None:
        """COMMIT or ABORT; None while the entry, or the marker of its transaction, is not below
        the high watermark."""
        end = self.committed if high_watermark is None else high_watermark
        if entry.offset >= end:
            return None
        if entry.kind is not Kind.TRANSACTIONAL:
            return Kind.COMMIT
        for later in self.entries[entry.offset : end]:
            if later.is_marker and later.producer_id == entry.producer_id:
                return later.kind
        return None

    def last_stable_offset(self, high_watermark: int) -> int:
        """All earlier entries have an outcome."""
        undecided = (entry for entry in self.entries if not self.outcome(entry, high_watermark))
        return next((entry.offset for entry in undecided), high_watermark)

    def records(self, outcome: Kind) -> Iterator[Entry]:
        return (
            entry
            for entry in self.entries
            if not entry.is_marker and self.outcome(entry) is outcome
        )

    def latest(self) -> dict[bytes, Entry]:
        """The last committed record of each key."""
        return {entry.key: entry for entry in self.records(Kind.COMMIT) if entry.key is not None}

    def allow_deletion(self, before: int) -> None:
        for entry in self.entries[:before]:
            entry.may_be_expired = True

    def allow_upkeep(self, settings: Settings, now_ms: int) -> None:
        """A replica runs retention or compaction with these settings."""
        if settings.has_policy("compact"):
            self._allow_compaction(settings, now_ms)
        if settings.has_policy("delete"):
            self._allow_retention(settings, now_ms)

    def _allow_compaction(self, settings: Settings, now_ms: int) -> None:
        latest = self.latest()
        lag_ms = settings["min.compaction.lag.ms"]
        horizon_ms = now_ms + settings["delete.retention.ms"]
        for entry in self.entries[: self.committed]:
            outcome = self.outcome(entry)
            is_old = lag_ms == 0 or entry.timestamp_ms < 0 or now_ms - entry.timestamp_ms >= lag_ms
            entry.was_cleanable |= is_old and outcome is not None
            if not entry.was_cleanable:
                continue
            entry.earliest_horizon_ms = min(entry.earliest_horizon_ms, horizon_ms)
            entry.latest_horizon_ms = max(entry.latest_horizon_ms, horizon_ms)
            is_latest = entry.key is not None and latest.get(entry.key) is entry
            is_over = entry.value is None and now_ms >= entry.earliest_horizon_ms
            entry.may_be_compacted |= is_over or not is_latest

    def _allow_retention(self, settings: Settings, now_ms: int) -> None:
        """Retention removes records from the beginning, and only old ones, or while enough
        remain. A record without a timestamp is as old as those beside it, or as its file."""
        retention_ms = settings["retention.ms"]
        retention_bytes = settings["retention.bytes"]

        def is_old(timestamp_ms: int) -> bool:
            return 0 <= retention_ms < now_ms - timestamp_ms

        committed = self.entries[: self.committed]
        timed = (entry for entry in committed if entry.timestamp_ms >= 0)
        is_any_old = any(is_old(entry.timestamp_ms) for entry in timed)
        is_prefix = True
        for entry in committed:
            if entry.timestamp_ms >= 0:
                is_due = is_old(entry.timestamp_ms)
            else:
                is_due = is_any_old or is_old(entry.appended_ms)
            is_due |= 0 <= retention_bytes <= self.written_bytes - entry.bytes_before
            is_prefix &= is_due or entry.may_be_gone
            entry.may_be_expired |= is_prefix
