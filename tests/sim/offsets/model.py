"""What OffsetFetch may return: a plain list of all writes, of which nothing is ever removed.

The last write for a group and a partition counts, among those that are replicated and not in an
open or aborted transaction. Its offset is returned unless the coordinator knows that its topic
was deleted.
"""

from dataclasses import dataclass
from typing import NamedTuple

NOTHING = -1
UNSTABLE = -2
"""What stands in place of an offset."""


class Key(NamedTuple):
    group_id: str
    topic: str
    partition: int


@dataclass(slots=True, eq=False)
class Topic:
    """One of the topics that have had a name. Its times are versions of the metadata."""

    name: str
    created_at: int
    deleted_at: int | None = None

    def is_deleted_in(self, version: int) -> bool:
        return self.deleted_at is not None and self.deleted_at <= version


@dataclass(slots=True, eq=False)
class Transaction:
    is_commit: bool = False
    marker_end: int | None = None
    """The end offset of its marker; None while it has none."""


@dataclass(slots=True, kw_only=True, eq=False)
class Write:
    key: Key
    end: int
    """The end offset of its batch."""
    value: int = NOTHING
    """NOTHING deletes the offset."""
    commit_ms: int = 0
    topic: Topic | None = None
    """None in deletions."""
    transaction: Transaction | None = None
    is_hidden: bool = False
    """The present coordinator knows that its topic was deleted."""
    may_be_gone: bool = False
    """A coordinator has known that, and may have deleted the offset."""


class Model:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.high_watermark = 0

    def valid(self, key: Key) -> Write | None:
        """The write that counts."""
        counting = (write for write in reversed(self.writes) if self._counts(write))
        return next((write for write in counting if write.key == key), None)

    def changing(self, key: Key) -> list[Write]:
        """The later offsets, which may still come to count."""
        valid = self.valid(key)
        later = self.writes if valid is None else self.writes[self.writes.index(valid) + 1 :]
        return [
            write
            for write in later
            if write.key == key and write.value != NOTHING and not self._has_ended(write)
        ]

    def allowed(self, key: Key, *, is_stable: bool) -> set[int]:
        """What OffsetFetch may return. `is_stable` is its `require_stable`."""
        valid = self.valid(key)
        if valid is None or valid.is_hidden:
            allowed = {NOTHING}
        else:
            allowed = {valid.value, NOTHING} if valid.may_be_gone else {valid.value}
        pending = [
            write
            for write in self.changing(key)
            if is_stable and write.transaction is not None and not write.is_hidden
        ]
        if not all(write.may_be_gone for write in pending):
            return {UNSTABLE}
        return allowed | {UNSTABLE} if pending else allowed

    def on_metadata(self, version: int) -> None:
        """The coordinator, which may be a new one, has this version of the metadata now."""
        for write in self.writes:
            write.is_hidden = write.topic is not None and write.topic.is_deleted_in(version)
            write.may_be_gone |= write.is_hidden

    def _has_ended(self, write: Write) -> bool:
        marker_end = None if write.transaction is None else write.transaction.marker_end
        return marker_end is not None and marker_end <= self.high_watermark

    def _counts(self, write: Write) -> bool:
        if write.transaction is None:
            return write.end <= self.high_watermark
        return write.transaction.is_commit and self._has_ended(write)
