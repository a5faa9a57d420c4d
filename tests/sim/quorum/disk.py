"""A simulated controller's disk: epoch and vote, snapshots, and a log with an unsynced end."""

import random
from dataclasses import dataclass, field

from controller.raft.messages import FetchedBatch
from controller.raft.state import LocalSnapshot, SavedState
from controller.raft.voters import VoterHistory, VoterSet
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.storage.epochs import NOTHING_BEFORE, EpochChain
from tests.sim.quorum import decay
from tests.sim.quorum.decay import Decay


@dataclass(frozen=True, slots=True, kw_only=True)
class Batch:
    """A batch of records. It is written and truncated as a whole."""

    base_offset: int
    epoch: int
    payload: tuple[str, ...]
    voters: VoterSet | None = None

    @property
    def end_offset(self) -> int:
        return self.base_offset + len(self.payload)

    def fetched(self) -> FetchedBatch:
        """The batch as the core sees it. A Voters record is the last record of its batch."""
        last = Offset(self.end_offset - 1)
        return FetchedBatch(
            base_offset=Offset(self.base_offset),
            epoch=Epoch(self.epoch),
            count=len(self.payload),
            voters=() if self.voters is None else ((last, self.voters),),
        )


Entry = tuple[int, str]
"""Epoch and payload of a record."""

Token = tuple[int, Entry]
"""A piece of a snapshot: an offset and the record there."""

TOKEN_BYTES = 16 * 1024
"""Large enough that a snapshot of some dozen records takes several chunks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    tokens: tuple[Token, ...]
    voters: VoterSet

    @property
    def size_bytes(self) -> int:
        return len(self.tokens) * TOKEN_BYTES

    def entries(self) -> list[Entry]:
        """All records below the snapshot's end, in order."""
        found = sorted(self.tokens)
        offsets = [offset for offset, _ in found]
        assert offsets == list(range(len(found))), "a snapshot that is none"
        return [entry for _, entry in found]


@dataclass(slots=True)
class Disk:
    saved: SavedState | None = None
    start: OffsetAndEpoch = NOTHING_BEFORE
    """Where the log begins."""
    snapshots: dict[OffsetAndEpoch, Snapshot] = field(default_factory=dict)
    parts: dict[OffsetAndEpoch, tuple[Token, ...]] = field(default_factory=dict)
    """Incomplete downloads."""
    durable_parts: set[OffsetAndEpoch] = field(default_factory=set)
    batches: list[Batch] = field(default_factory=list)
    """The batches from the log's start on."""
    durable_end: int = 0
    """The end of what survives a power cut."""
    is_full: bool = False
    entries: list[Entry] = field(default_factory=list)
    """All records from offset 0 on, from the latest snapshot and the log."""
    starts: dict[int, int] = field(default_factory=dict)
    """For each base offset, the batch's index in `batches`."""
    decay: Decay = field(default_factory=Decay)
    """Damage and losses, and what the node knows of them."""

    @property
    def end_offset(self) -> int:
        return len(self.entries)

    def append(self, batch: Batch) -> None:
        assert batch.base_offset == self.end_offset, "a gap or an overlap in the log"
        self.starts[batch.base_offset] = len(self.batches)
        self.decay.flipped.discard(batch.base_offset)
        self.batches.append(batch)
        self.entries += [(batch.epoch, name) for name in batch.payload]

    def truncate(self, to: int) -> None:
        """Truncate the log durably to the end of a batch."""
        while self.batches and self.batches[-1].end_offset > to:
            base_offset = self.batches.pop().base_offset
            del self.starts[base_offset], self.entries[base_offset:]
        assert self.end_offset == to, "a truncation within a batch"
        self.durable_end = min(self.durable_end, to)
        self.decay.lower(to)

    def trim(self, to: OffsetAndEpoch) -> None:
        """Begin the log at this snapshot, and delete older snapshots."""
        assert to in self.snapshots, f"no snapshot {to}"
        kept = [batch for batch in self.batches if batch.end_offset > to.offset]
        assert not kept or kept[0].base_offset == to.offset, "a snapshot's end within a batch"
        self.start = to
        self._keep(kept)
        for position in [snapshot for snapshot in self.snapshots if snapshot.offset < to.offset]:
            del self.snapshots[position]

    def install(self, snapshot_id: OffsetAndEpoch, voters: VoterSet) -> None:
        """Replace the state and the log by a downloaded snapshot."""
        snapshot = Snapshot(tokens=self.parts.pop(snapshot_id), voters=voters)
        assert snapshot_id in self.durable_parts, "the log is replaced by an unsynced snapshot"
        self.durable_parts.clear()
        self.snapshots = {snapshot_id: snapshot}
        self.entries = snapshot.entries()
        assert self.end_offset == snapshot_id.offset, "a snapshot with another end"
        self.start = snapshot_id
        self._keep([])
        self.durable_end = self.end_offset
        self.decay.lower(self.end_offset)

    def _keep(self, batches: list[Batch]) -> None:
        self.batches = batches
        self.starts = {batch.base_offset: place for place, batch in enumerate(batches)}

    def held(self) -> tuple[LocalSnapshot, ...]:
        ids = sorted(self.snapshots, key=lambda snapshot_id: snapshot_id.offset)
        return tuple(
            LocalSnapshot(snapshot_id=position, size_bytes=self.snapshots[position].size_bytes)
            for position in ids
        )

    def flush(self, end_offset: int) -> None:
        self.durable_end = max(self.durable_end, min(end_offset, self.end_offset))

    def crash(self, rng: random.Random) -> None:
        """Simulate a power cut: keep what was synced, and a random part of what follows it."""
        self.parts.clear()
        self.durable_parts.clear()
        kept = rng.choice((self.durable_end, self.end_offset, rng.randint(0, self.end_offset)))
        if self.decay.lies:
            kept = decay.lie(self, rng)
        bounds = self.decay.bounds
        to = self._whole(max(kept, self.durable_end))
        lost = next((batch for batch in self.batches if batch.base_offset >= to), None)
        self.truncate(to)
        self.decay.bounds = bounds
        if self.decay.tears:
            decay.tear(self, lost, rng)
        if self.decay.scatters:
            decay.scatter(self, rng)
        self.fit()
        hole = self.decay.hole
        if hole not in self.starts:
            self.decay.hole = hole = None
        self.durable_end = self.end_offset if hole is None else hole

    def begin_anew(self) -> None:
        """Remove the whole log."""
        self.start = NOTHING_BEFORE
        self.entries = []
        self._keep([])

    def fit(self) -> None:
        """If the log ends before the latest intact snapshot, replace it by the snapshot; if the
        snapshot at its start is missing, begin it at another one."""
        held = [snapshot for snapshot in self.held() if self.decay.is_sound(snapshot.snapshot_id)]
        if held and held[-1].snapshot_id.offset > self.end_offset:
            latest = held[-1].snapshot_id
            self.snapshots = {latest: self.snapshots[latest]}
            self.entries = self.snapshots[latest].entries()
            self.start = latest
            self._keep([])
        elif held and self.start.offset > 0 and self.start not in self.snapshots:
            self.trim(held[0].snapshot_id)

    def _whole(self, to: int) -> int:
        """The largest end of a batch that is at most `to`."""
        for batch in reversed(self.batches):
            if batch.end_offset <= to:
                return batch.end_offset
        return self.start.offset

    def read(self, start: int, bytes_max: int) -> list[Batch]:
        """Read batches from `start` on. At least one is returned; a record counts as a hundred
        bytes."""
        found: list[Batch] = []
        place = self.starts.get(start)
        while place is not None and place < len(self.batches):
            batch = decay.as_it_stands(self, self.batches[place])
            bytes_max -= 100 * len(batch.payload)
            if found and bytes_max < 0:
                break
            found.append(batch)
            place += 1
        return found

    def between(self, start: int, end: int) -> list[Batch]:
        """Batches with records between `start` and `end`. Empty if no batch is damaged."""
        if not self.decay.flipped:
            return []
        return [
            batch for batch in self.batches if batch.end_offset > start and batch.base_offset < end
        ]

    @property
    def durable_chain_end(self) -> tuple[int, int]:
        """Epoch and end offset of what survives any power cut."""
        end = self.durable_end
        return (self.entries[end - 1][0], end) if end else (0, 0)

    @property
    def names_disks(self) -> bool:
        """Whether the durable log contains the directory id of each voter."""
        said = [voters for offset, voters in self.voters() if offset < self.durable_end]
        return bool(said) and all(voter.directory_id is not None for voter in said[-1].voters)

    def chain(self) -> EpochChain:
        """The epochs of the log, rebuilt from its start and its batches, as at a start."""
        counts: dict[int, int] = {}
        for batch in self.batches:
            counts[batch.epoch] = counts.get(batch.epoch, 0) + len(batch.payload)
        chain = EpochChain().begin_at(self.start)
        for epoch, count in counts.items():
            chain = chain.append(Epoch(epoch), count)
        return chain

    def voters(self) -> VoterHistory:
        """The voter sets in the latest snapshot and in the log behind it."""
        latest = self.held()[-1:]
        end = latest[0].snapshot_id.offset if latest else Offset(0)
        said = tuple(
            (Offset(end - 1), self.snapshots[snapshot.snapshot_id].voters) for snapshot in latest
        )
        return said + tuple(
            (Offset(batch.end_offset - 1), batch.voters)
            for batch in self.batches
            if batch.voters is not None and batch.base_offset >= end
        )
