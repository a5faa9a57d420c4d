"""Planted bugs of the quorum's I/O code, which the simulator must find.

Each has been made somewhere, or could have been. tests/sim/quorum/mutants.py has those of the Raft
core.
"""

import asyncio
from typing import Any

from controller.quorum import proposals
from controller.quorum.applier import Applier, Delivery
from controller.quorum.disk.quorum_state import format_state
from controller.quorum.disk.startup_recovery import RecoveredDisk, _StartupRecovery
from controller.quorum.disk.store import LogStore
from controller.quorum.driver_interfaces import OnFlushed
from controller.quorum.errors import resolve
from controller.quorum.proposals import Group, Proposals
from controller.quorum.quorum import Quorum
from controller.quorum.state_machine import StateMachine
from controller.quorum.wire.peers import _FetchStream
from controller.raft.effects import Renounce, SaveQuorumState
from controller.raft.state import SavedState
from klamm.common.errors import StorageError
from klamm.common.ids import Epoch, Offset
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.records import ConfigRecord
from klamm.quorum_status.events import LossReason
from klamm.storage.epochs import EpochChain
from klamm.storage.log import Log
from klamm.storage.record_batch import iter_batches
from klamm.v1 import quorum_pb2 as pb
from tests.sim.driver import (
    failovers,
    identity_mutants,
    lasting,
    liveness_checks,
    lost_leaders,
    lost_sector_mutants,
    registers,
    shared_reads,
    snapshot_mutants,
    turnover_mutants,
)
from tests.sim.driver.states import STATES
from tests.sim.loop import NODE
from tests.sim.planting import Mutant, Patch


def _flush_nothing() -> list[Patch]:
    def flush(self: LogStore, done: OnFlushed) -> None:
        asyncio.get_running_loop().call_soon(done, self._log.end_offset)

    return [(LogStore, "flush", flush)]


def _flush_names_the_end_of_now() -> list[Patch]:
    real = LogStore.flush

    def flush(self: LogStore, done: OnFlushed) -> None:
        def named(end: Offset | BaseException) -> None:
            done(end if isinstance(end, BaseException) else self._log.end_offset)

        real(self, named)

    return [(LogStore, "flush", flush)]


def _save_nothing() -> list[Patch]:
    async def save(self: LogStore, effect: SaveQuorumState) -> None:
        pass

    return [(LogStore, "save", save)]


def _save_without_fsync() -> list[Patch]:
    """The vote file is written and renamed, but not synced."""

    async def save(self: LogStore, effect: SaveQuorumState) -> None:
        beside = self._path.with_name("quorum-state.tmp")
        file = self._files.open(beside)
        file.truncate(0)
        file.append(format_state(effect))
        self._files.rename(beside, self._path)

    return [(LogStore, "save", save)]


def _save_beside() -> list[Patch]:
    """The response does not wait until the vote is saved."""
    real = LogStore.save

    async def save_later(self: LogStore, effect: SaveQuorumState) -> None:
        await asyncio.sleep(0.1)
        await real(self, effect)

    async def save(self: LogStore, effect: SaveQuorumState) -> None:
        task = asyncio.get_running_loop().create_task(save_later(self, effect))
        self.__dict__.setdefault("_saves", []).append(task)

    return [(LogStore, "save", save)]


def _committed_when_appended() -> list[Patch]:
    def complete_when_applied(
        self: Applier,
        epoch: Epoch,
        end_offset: Offset,
        future: asyncio.Future[Offset],
        timeout_ms: int,
    ) -> None:
        if self._claimed_epoch != epoch:
            real(self, epoch, end_offset, future, timeout_ms)
        elif not future.done():
            future.set_result(end_offset)

    real = Applier.complete_when_applied
    return [(Applier, "complete_when_applied", complete_when_applied)]


def _waits_outlive_their_epoch() -> list[Patch]:
    """A write succeeds when the log reaches its offset, even if another leader's records are
    there."""
    real = Applier._deliver

    def deliver(self: Applier, what: Delivery) -> bool:
        if isinstance(what, Renounce) and self._claimed_epoch == what.epoch:
            self._claimed_epoch = None
            assert self._machine is not None
            self._machine.on_renounce(what.epoch)
            return True
        return real(self, what)

    return [(Applier, "_deliver", deliver)]


def _delivers_to_the_end_of_the_log() -> list[Patch]:
    """The state machine gets records that are not committed."""

    def apply(self: Applier, machine: StateMachine, high_watermark: Offset) -> bool:
        far = Offset(1 << 62)
        while data := self._read(self.applied, 128 * 1024, far):
            batches = tuple(iter_batches(data))
            machine.on_commit(tuple(view for _, view in batches))
            self.applied = batches[-1][0].next_offset
            self._wake_waits()
        return True

    return [(Applier, "_apply", apply)]


def _delivers_each_turn_from_where_the_last_began() -> list[Patch]:
    """After each commit, the state machine gets the last batch again."""
    real = Applier._apply

    def apply(self: Applier, machine: StateMachine, high_watermark: Offset) -> bool:
        self.applied = Offset(max(0, self.applied - 1))
        return real(self, machine, high_watermark)

    return [(Applier, "_apply", apply)]


def _claims_ahead_of_the_commits() -> list[Patch]:
    def add(self: Applier, what: Delivery) -> None:
        self._pending.appendleft(what)

    return [(Applier, "add", add)]


def _breaks_are_not_told() -> list[Patch]:
    def end(self: _FetchStream, reason: LossReason) -> None:
        self.is_closed = True
        self._call.cancel()

    return [(_FetchStream, "end", end)]


def _an_answered_write_is_done() -> list[Patch]:
    async def write(
        self: _FetchStream, wire: pb.FetchRequest, before: asyncio.Task[None] | None
    ) -> None:
        await real(self, wire, None)

    real = _FetchStream._write
    return [(_FetchStream, "_write", write)]


def _standbys_read_their_own() -> list[Patch]:
    async def try_read_index(self: Quorum) -> Offset | None:
        return self.high_watermark

    return [(Quorum, "_try_read_index", try_read_index)]


def _failed_fsyncs_are_tried_again() -> list[Patch]:
    """A failed fsync is ignored. The next one succeeds, but the data is not on the disk
    (fsyncgate)."""

    def flush(self: LogStore, done: OnFlushed) -> None:
        end = self._log.end_offset

        def forgiven(outcome: Offset | BaseException) -> None:
            if isinstance(outcome, StorageError):
                self._log._failure.reason = None
            done(end)

        real(self, forgiven)

    real = LogStore.flush
    return [(LogStore, "flush", flush)]


def _the_end_is_not_written_again() -> list[Patch]:
    def rewrite_unflushed(self: Log, durable_end: Offset) -> None:
        pass

    return [(Log, "rewrite_unflushed", rewrite_unflushed)]


def _damage_is_cut_and_forgotten() -> list[Patch]:
    return [(RecoveredDisk, "recovery_reason", None)]


def _a_lost_vote_is_a_new_one() -> list[Patch]:
    def replace_vote(self: _StartupRecovery, what: str, chain: EpochChain) -> SavedState:
        return SavedState(epoch=Epoch(max(chain.last_epoch, 0)))

    return [(_StartupRecovery, "_replace_vote", replace_vote)]


def _nothing_is_verified() -> list[Patch]:
    def read_verified(
        self: Log, start: Offset, max_bytes: int, up_to: Offset | None = None
    ) -> bytes:
        data: bytes = self.read(start, max_bytes, up_to)
        return data

    return [(Log, "read_verified", read_verified)]


def _a_group_has_one_end() -> list[Patch]:
    def accept(self: Proposals, call: int) -> None:
        group = self._end(call)
        for _, future, commit_ms in group.waiting:
            if commit_ms is None:
                resolve(future, group.end_offset)
            else:
                self._on_appended(group.epoch, group.end_offset, future, commit_ms)

    return [(Proposals, "accept", accept)]


def _anybody_joins_a_group() -> list[Patch]:
    """A proposal joins a group although it was made for another offset."""

    def goes_on(group: Group, epoch: Epoch, *_: Any) -> bool:
        return bool(epoch == group.epoch)

    return [(proposals, "_continues", goes_on)]


def _one_replays_otherwise() -> list[Patch]:
    honest = MetadataDelta._configure

    def configure(self: MetadataDelta, record: ConfigRecord) -> None:
        if not (NODE.get().startswith("2.") and (record.value or "").endswith("7")):
            honest(self, record)

    return [(MetadataDelta, "_configure", configure)]


MUTANTS = (
    Mutant("no fsync", "records count as durable without an fsync", _flush_nothing),
    Mutant(
        "fsync covers later records",
        "records that were appended during an fsync count as durable after it",
        _flush_names_the_end_of_now,
    ),
    Mutant("vote file is not written", "epoch and vote are never saved", _save_nothing),
    Mutant(
        "save without fsync",
        "the vote file is written and renamed, but not synced",
        _save_without_fsync,
    ),
    Mutant(
        "vote is sent while it is saved",
        "the response with a vote does not wait until the vote is durable",
        _save_beside,
    ),
    Mutant(
        "committed at append",
        "wait_committed returns when the records are appended",
        _committed_when_appended,
    ),
    Mutant(
        "waits outlive their epoch",
        "a write is acknowledged when another leader's records reach its offset",
        _waits_outlive_their_epoch,
    ),
    Mutant(
        "uncommitted records are delivered",
        "the state machine gets all records up to the end of the log",
        _delivers_to_the_end_of_the_log,
    ),
    Mutant(
        "batches are delivered twice",
        "the state machine gets the last batch again after each commit",
        _delivers_each_turn_from_where_the_last_began,
    ),
    Mutant(
        "claim is delivered too early",
        "the state machine gets on_claim before the commits that precede it",
        _claims_ahead_of_the_commits,
    ),
    Mutant(
        "standby with its own read index",
        "a standby answers reads without asking the leader",
        _standbys_read_their_own,
    ),
    Mutant(
        "failed fsync is repeated",
        "a failed fsync is ignored, and the next one succeeds without the lost pages",
        _failed_fsyncs_are_tried_again,
    ),
    Mutant(
        "end of the log is not rewritten",
        "a start relies on records that an earlier process may have failed to sync",
        _the_end_is_not_written_again,
        "pages",
    ),
    Mutant(
        "damage is truncated silently",
        "the log is truncated at damage, and the controller does not recover",
        _damage_is_cut_and_forgotten,
        "rot",
    ),
    Mutant(
        "lost vote file as in Kafka",
        "a controller without its vote file continues in the last epoch of its log",
        _a_lost_vote_is_a_new_one,
        "votes",
    ),
    Mutant(
        "reads are not verified",
        "checksums of the log are verified only at a start",
        _nothing_is_verified,
        "rot",
    ),
    Mutant(
        "one end offset for a group",
        "all proposals of a batch get the end offset of the whole batch",
        _a_group_has_one_end,
    ),
    Mutant(
        "proposals join any group",
        "a proposal joins a batch although it was made for another offset",
        _anybody_joins_a_group,
    ),
    Mutant(
        "concurrent writes on a stream",
        "a fetch is written before the write of the last one has completed",
        _an_answered_write_is_done,
    ),
    Mutant(
        "one node misreads records",
        "node 2 ignores some records, as code that is not deterministic would",
        _one_replays_otherwise,
        STATES,
    ),
    *failovers.MUTANTS,
    *identity_mutants.MUTANTS,
    *lasting.MUTANTS,
    *lost_leaders.MUTANTS,
    *lost_sector_mutants.MUTANTS,
    *snapshot_mutants.MUTANTS,
    *turnover_mutants.MUTANTS,
    *registers.MUTANTS,
    *liveness_checks.MUTANTS,
    *shared_reads.MUTANTS,
)

SLOW = Mutant(
    "broken streams are not reported",
    "the death of a leader is noticed only by timeouts",
    _breaks_are_not_told,
)
"""Not among the others, because it only delays elections."""
