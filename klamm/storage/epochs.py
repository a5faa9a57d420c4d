"""Tracks where each leader epoch starts, in order to find where two logs diverge.

    epoch      1 1 1 3 3 | end 5        starts: (1, 0) (3, 3)
    offset     0 1 2 3 4

If two logs have a record with the same offset and epoch, all records before it are equal, too
(Raft, section 5.3: log matching). So a follower sends the epoch of its last record and its end
offset. The leader returns the largest epoch that is not newer, with its end offset, and the
follower truncates its log to the common prefix (KIP-101, KIP-279, KIP-595). Kafka stores the start
offsets in `leader-epoch-checkpoint`.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from klamm.common.ids import LOG_START, NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.storage.record_batch import BatchHeader

NOTHING_BEFORE = OffsetAndEpoch(epoch=NO_EPOCH, offset=LOG_START)


@dataclass(frozen=True, slots=True)
class EpochChain:
    """The epochs of one log. Immutable: methods return a changed copy."""

    start: OffsetAndEpoch = NOTHING_BEFORE
    """Where the log begins, and the epoch of the record before it, such as a snapshot's id.
    NO_EPOCH if that is unknown."""
    epochs: tuple[Epoch, ...] = ()
    """In ascending order; each has at least one record."""
    starts: tuple[Offset, ...] = ()
    """The offset of the first record of each epoch."""
    end_offset: Offset = LOG_START
    """The offset of the next record."""

    @classmethod
    def from_entries(
        cls, start: OffsetAndEpoch, entries: Iterable[tuple[Epoch, Offset]], end: Offset
    ) -> "EpochChain":
        """Build the chain of a log between two offsets from `entries`. Epochs with no records in
        that range are omitted."""
        first_offsets = {max(offset, start.offset): epoch for epoch, offset in entries}
        starts = tuple(offset for offset in first_offsets if offset < end)
        epochs = tuple(first_offsets[offset] for offset in starts)
        return cls(start, epochs, starts, end)

    @property
    def entries(self) -> tuple[tuple[Epoch, Offset], ...]:
        """Each epoch with its first offset, as in `leader-epoch-checkpoint`."""
        return tuple(zip(self.epochs, self.starts, strict=True))

    @property
    def start_offset(self) -> Offset:
        return self.start.offset

    @property
    def end(self) -> OffsetAndEpoch:
        """The last epoch and the end offset, by which Raft compares logs."""
        return OffsetAndEpoch(epoch=self.last_epoch, offset=self.end_offset)

    @property
    def last_epoch(self) -> Epoch:
        return self.epochs[-1] if self.epochs else self.start.epoch

    def append(self, epoch: Epoch, count: int) -> "EpochChain":
        """The chain after appending `count` records of `epoch`."""
        assert count >= 0, f"{count} records"
        if count == 0:
            return self
        end = Offset(self.end_offset + count)
        if self.epochs and self.epochs[-1] == epoch:
            return EpochChain(self.start, self.epochs, self.starts, end)
        assert epoch >= self.last_epoch, f"epoch {epoch} after {self.last_epoch}"
        return EpochChain(self.start, (*self.epochs, epoch), (*self.starts, self.end_offset), end)

    def extend(self, headers: Sequence[BatchHeader]) -> "EpochChain":
        """The chain after appending batches with these headers, which continue the log."""
        if not headers:
            return self
        epochs = self.epochs
        starts = self.starts
        last = self.epochs[-1] if self.epochs else None
        for header in headers:
            if header.leader_epoch != last:
                last = Epoch(header.leader_epoch)
                epochs = (*epochs, last)
                starts = (*starts, Offset(header.base_offset))
        return EpochChain(self.start, epochs, starts, headers[-1].next_offset)

    def start_of(self, epoch: Epoch) -> Offset | None:
        """The offset of the first record of `epoch`; None if the log has none."""
        at = bisect_right(self.epochs, epoch) - 1
        return self.starts[at] if at >= 0 and self.epochs[at] == epoch else None

    def end_of(self, epoch: Epoch) -> OffsetAndEpoch:
        """The largest epoch in the log that is not newer than `epoch`, and its end offset.

        If all epochs in the log are newer, returns `epoch` itself with the log start offset: a log
        that ends there may have had the same records before. Kafka's endOffsetForEpoch.
        """
        at = bisect_right(self.epochs, epoch)
        end = self.starts[at] if at < len(self.starts) else self.end_offset
        if at > 0:
            return OffsetAndEpoch(epoch=self.epochs[at - 1], offset=end)
        is_new = not self.epochs and self.start_offset == LOG_START
        known = epoch >= self.start.epoch and (self.start.epoch != NO_EPOCH or is_new)
        return OffsetAndEpoch(epoch=self.start.epoch if known else epoch, offset=self.start_offset)

    def common_end(self, diverging: OffsetAndEpoch) -> Offset:
        """The offset up to which this log agrees with a leader's log.

        Args:
            diverging: What `end_of` returned for the leader's log and this one's last epoch.
        """
        own = self.end_of(diverging.epoch)
        return min(own.offset, diverging.offset) if own.epoch == diverging.epoch else own.offset

    def epoch_at(self, offset: Offset) -> Epoch:
        """The epoch of the record at `offset`, which must be in the log."""
        assert self.start_offset <= offset < self.end_offset, f"no record at {offset}"
        return self.latest_at(offset)

    def latest_at(self, offset: Offset) -> Epoch:
        """The last epoch that begins at or before `offset`; NO_EPOCH if none does."""
        count = bisect_right(self.starts, offset)
        return self.epochs[count - 1] if count else NO_EPOCH

    def agrees_with(self, end: OffsetAndEpoch) -> bool:
        """Whether a log that ends at `end` is a prefix of this one."""
        own_end = self.end_of(end.epoch)
        return own_end.epoch == end.epoch and end.offset <= own_end.offset

    def truncate(self, to: Offset) -> "EpochChain":
        """The chain without the records from `to` on."""
        if to >= self.end_offset:
            return self
        assert to >= self.start_offset, f"cannot cut to {to}, the log starts at {self.start_offset}"
        # An epoch that starts at `to` has no records left.
        kept = bisect_right(self.starts, to - 1)
        return EpochChain(self.start, self.epochs[:kept], self.starts[:kept], to)

    def start_at(self, start: OffsetAndEpoch) -> "EpochChain":
        """The chain without the records before `start`; `start.epoch` is the epoch of the last of
        them."""
        assert self.start_offset <= start.offset <= self.end_offset, f"{start} is not in the log"
        if start.offset == self.end_offset:
            return self.begin_at(start)
        first = bisect_right(self.starts, start.offset) - 1
        assert first >= 0, f"nothing is known of offset {start.offset}"
        starts = (start.offset, *self.starts[first + 1 :])
        return EpochChain(start, self.epochs[first:], starts, self.end_offset)

    def holds(self, end: OffsetAndEpoch) -> bool:
        """Whether this log has the record before `end`, with the same epoch."""
        if end.offset == self.start_offset:
            return end == self.start
        inside = self.start_offset < end.offset <= self.end_offset
        return inside and self.epoch_at(Offset(end.offset - 1)) == end.epoch

    def begin_at(self, start: OffsetAndEpoch) -> "EpochChain":
        """An empty chain that continues at `start`, such as a snapshot's id."""
        return EpochChain(start=start, end_offset=start.offset)
