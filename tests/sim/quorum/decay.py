"""Simulates how a disk loses data: flipped bits, torn writes, ineffective fsyncs, and lost votes.

The core sees no bytes. So this module also simulates what a start finds on the disk, in the way of
controller/quorum/disk/startup_recovery.py:

- A torn write at the end of the log is truncated, also if later pages were written without it.
- If other batches are damaged, or the log ends below the end in quorum-bounds, the node has lost
  records that it had acknowledged. It may not vote until it has recovered them.
- If the vote file is lost or old, the node goes on in an epoch in which it cannot have voted.

Above the end in quorum-bounds, a node cannot notice losses. There the simulated disks keep what was
synced, because no quorum could be safe otherwise.
"""

import random
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING

from controller.quorum.disk.bounds import BOUNDS_EVERY_MS, Bounds
from controller.raft.state import RaftConfig, SavedState
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch

if TYPE_CHECKING:
    from tests.sim.quorum.disk import Batch, Disk
    from tests.sim.quorum.node import Node

SAVES_KEPT = 5


@dataclass(slots=True)
class Decay:
    """The damage of one disk, and its quorum-bounds file, from which the node can notice losses."""

    bounds: Bounds = field(default_factory=Bounds)
    """The content of the quorum-bounds file."""
    bounds_ms: float = 0.0
    """When it was written."""
    is_first: bool = False
    """The node must recover because the disk is new, although it is the first disk of the node."""
    ails: bool = False
    """It has lost something and not recovered it yet, whether the node knows that or not."""
    flipped: set[int] = field(default_factory=set)
    """Base offsets of damaged batches."""
    flipped_snapshots: set[OffsetAndEpoch] = field(default_factory=set)
    torn: "Batch | None" = None
    """Half of a batch, after the end of the log."""
    tears: bool = False
    """Power cuts may leave half of a batch."""
    lies: bool = False
    """The next power cut also takes data that was synced."""
    scatters: bool = False
    """The next power cut keeps later unsynced batches without an earlier one."""
    hole: int | None = None
    """Base offset of an unsynced batch that is missing, while later ones are there."""
    vote_is_lost: bool = False
    is_refused: bool = False
    """The vote is lost and the node is not a voter, so it does not start with this disk."""
    saves: list[SavedState] = field(default_factory=list)
    """Old versions of the vote file, one for each epoch, the oldest first."""

    @property
    def recovery_reason(self) -> str | None:
        """Why the node must recover before it may vote; None if it may."""
        return self.bounds.recovery_reason or None

    def is_sound(self, snapshot_id: OffsetAndEpoch) -> bool:
        return snapshot_id not in self.flipped_snapshots

    def save(self, saved: SavedState) -> None:
        """Note in quorum-bounds that the node may reach this epoch. Called before the vote is
        saved."""
        if saved.epoch > self.bounds.epoch_ceiling:
            self.bounds = self.bounds.with_ceiling_above(saved.epoch)
        if self.saves and self.saves[-1].epoch == saved.epoch:
            self.saves.pop()
        self.saves = [*self.saves[1 - SAVES_KEPT :], saved]

    def lower(self, to: int) -> None:
        """Lower the known end of the log before a truncation."""
        if self.bounds.end_offset > to:
            self.bounds = replace(self.bounds, end_offset=Offset(to))

    def keep(self, now_ms: float, durable_end: int) -> None:
        """Update quorum-bounds with the durable end of the log, but not each time."""
        if now_ms - self.bounds_ms >= BOUNDS_EVERY_MS / 10:
            self.bounds_ms = now_ms
            epoch = self.saves[-1].epoch if self.saves else Epoch(0)
            self.bounds = replace(self.bounds, end_offset=Offset(durable_end), epoch=epoch)

    def is_whole(self, durable_end: int) -> None:
        """Note that the core has recovered everything that was lost."""
        self.bounds = replace(self.bounds, recovery_reason="", end_offset=Offset(durable_end))
        self.ails = bool(self.flipped or self.flipped_snapshots)  # It may have been damaged again.
        self.is_first = False


def as_it_stands(disk: "Disk", batch: "Batch") -> "Batch":
    """The batch as it would be read, with its damage."""
    if batch.base_offset not in disk.decay.flipped:
        return batch
    return replace(batch, payload=tuple(f"{name}, flipped" for name in batch.payload))


def is_sound(disk: "Disk", batch: "Batch") -> bool:
    """Whether the batch's checksum is correct."""
    return batch.base_offset not in disk.decay.flipped


def mark_new_disk(disk: "Disk") -> None:
    """Mark a disk that nobody has formatted (controller/quorum/disk/startup_recovery.py)."""
    disk.decay.bounds = Bounds(recovery_reason="new")


# ── in a power cut ───────────────────────────────────────────────────────────────────────────────


def tear(disk: "Disk", lost: "Batch | None", rng: random.Random) -> None:
    """Keep the first part of the first batch that was lost."""
    if lost is not None and rng.random() < 0.5:
        *whole, last = lost.payload
        disk.decay.torn = replace(lost, payload=(*whole, last[: len(last) // 2]))


def scatter(disk: "Disk", rng: random.Random) -> None:
    """Lose one of the unsynced batches, but keep those after it."""
    decay = disk.decay
    decay.scatters = False
    places = [batch.base_offset for batch in disk.batches[:-1]]
    places = [place for place in places if place >= disk.durable_end]
    decay.hole = rng.choice(places) if places else None


def lie(disk: "Disk", rng: random.Random) -> int:
    """Lose batches that were synced. Returns the new end of the log."""
    decay = disk.decay
    decay.lies = False
    known = decay.bounds.end_offset
    if known <= max((snapshot.offset for snapshot in disk.snapshots), default=0):
        return disk.durable_end  # A log that is replaced by a snapshot has lost nothing.
    decay.ails = True
    to = rng.randrange(disk.start.offset, known)
    disk.durable_end = min(disk.durable_end, to)
    return to


# ── at a start ───────────────────────────────────────────────────────────────────────────────────


def open_disk(disk: "Disk", config: RaftConfig) -> SavedState:
    """Repair the disk at a start. Returns the vote, and sets `recovery_reason` if something was
    lost."""
    decay = disk.decay
    cut_torn_end(disk)
    cut_at_hole(disk)
    set_snapshots_aside(disk)
    damage = cut_damage(disk)
    base = disk.start.offset
    if base > 0 and not any(snapshot.offset >= base for snapshot in disk.snapshots):
        damage = f"begins at {base}, and nothing says what was before"
        disk.begin_anew()
    disk.fit()
    recovery_reason = decay.bounds.recovery_reason or damage or find_what_is_missing(disk)
    disk.durable_end = disk.end_offset
    saved = read_vote(disk, config)
    decay.bounds = replace(
        decay.bounds,
        end_offset=Offset(disk.end_offset),
        epoch=saved.epoch,
        recovery_reason=recovery_reason,
    )
    decay.ails = bool(recovery_reason)
    return saved


def cut_torn_end(disk: "Disk") -> None:
    disk.decay.torn = None


def cut_at_hole(disk: "Disk") -> None:
    """Truncate the log where a batch is missing. Nothing after it was acknowledged, so the node may
    go on voting."""
    hole = disk.decay.hole
    disk.decay.hole = None
    if hole is not None:
        disk.truncate(hole)


def set_snapshots_aside(disk: "Disk") -> None:
    """Remove damaged snapshots."""
    decay = disk.decay
    for snapshot in decay.flipped_snapshots & disk.snapshots.keys():
        del disk.snapshots[snapshot]
    decay.flipped_snapshots.clear()


def cut_damage(disk: "Disk") -> str:
    """Truncate the log at the first damaged batch. Returns why the node must recover; empty if
    nothing is damaged."""
    flipped = [batch.base_offset for batch in disk.batches if not is_sound(disk, batch)]
    disk.decay.flipped.clear()
    if not flipped:
        return ""
    disk.truncate(flipped[0])
    return f"damaged from {flipped[0]} on"


def find_what_is_missing(disk: "Disk") -> str:
    known = disk.decay.bounds.end_offset
    return f"ends at {disk.end_offset} of {known}" if disk.end_offset < known else ""


def read_vote(disk: "Disk", config: RaftConfig) -> SavedState:
    decay = disk.decay
    saved = disk.saved or SavedState()
    last_epoch = disk.entries[-1][0] if disk.entries else 0
    if decay.vote_is_lost or saved.epoch < max(last_epoch, decay.bounds.epoch):
        if is_a_voters(disk, config):
            saved = replace_vote(disk, last_epoch)
        else:
            decay.is_refused = True
            return saved
        decay.save(saved)
        disk.saved = saved
    decay.vote_is_lost = False
    return saved


def is_a_voters(disk: "Disk", config: RaftConfig) -> bool:
    return [config.voters, *(voters for _, voters in disk.voters())][-1].has_voter(config.key)


def replace_vote(disk: "Disk", last_epoch: int) -> SavedState:
    """Continue in the first epoch that the node cannot have reached before."""
    assert last_epoch <= disk.decay.bounds.epoch_ceiling, "an epoch that was never promised"
    return SavedState(epoch=Epoch(disk.decay.bounds.epoch_ceiling + 1))


# ── damage ───────────────────────────────────────────────────────────────────────────────────────


def flip_record(node: "Node") -> bool:
    """Damage a batch below the end in quorum-bounds. Above it, the batch would count as a torn
    write."""
    disk = node.disk
    rng = node.world.rng
    known = disk.decay.bounds.end_offset
    places = [batch.base_offset for batch in disk.batches if batch.base_offset < known]
    if places:
        disk.decay.flipped.add(rng.choice(places))
        disk.decay.ails = True
    return bool(places)


def flip_snapshot(node: "Node") -> bool:
    """Damage a snapshot. If the log begins at it and there is no other, the whole log is lost."""
    disk = node.disk
    rng = node.world.rng
    places = [snapshot.snapshot_id for snapshot in disk.held()]
    if places:
        disk.decay.flipped_snapshots.add(rng.choice(places))
        disk.decay.ails = True
    return bool(places)


def lose_vote(node: "Node") -> None:
    """Lose the vote file, or replace it by a version from an older epoch."""
    decay = node.disk.decay
    disk = node.disk
    old = [save for save in decay.saves if save.epoch < decay.bounds.epoch]
    if old and node.world.rng.random() < 0.5:
        disk.saved = node.world.rng.choice(old)
    elif disk.saved is not None:
        decay.vote_is_lost = True
