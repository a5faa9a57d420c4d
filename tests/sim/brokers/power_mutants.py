"""Planted bugs in the recovery from power failures, and in elections after other losses."""

from collections.abc import Callable
from typing import Any

from broker.replica import leader
from broker.replica.disk.checkpoint_files import CheckpointFiles
from broker.replica.disk.last_use import LastUse
from broker.replica.roles import Roles
from controller.plan import brokers, losses, unclean_recovery
from controller.plan.losses import LostReplica
from controller.plan.unclean_recovery import Length
from klamm.common.ids import NO_EPOCH, Epoch, NodeId
from klamm.metadata.records import UncleanRecovery
from tests.sim.planting import Mutant, Patch

RELEASED = "released version"
AFTER_CHANGES = "power after changes"
BACKUPS = "backups"

_lengths = unclean_recovery.lengths
_on_leaders_loss = losses._on_leaders_loss
_load = LastUse.load


def _all_alike(recovery: UncleanRecovery) -> dict[NodeId, Length]:
    return dict.fromkeys(_lengths(recovery), unclean_recovery.UNKNOWN_LENGTH)


def _by_offset(recovery: UncleanRecovery) -> dict[NodeId, Length]:
    lengths = _lengths(recovery)
    return {replica: (NO_EPOCH, offset) for replica, (_, offset) in lengths.items()}


def _reset_ranks_last(recovery: UncleanRecovery) -> dict[NodeId, Length]:
    committed = (end for end in recovery.ends if end.offset <= end.high_watermark)
    return _lengths(recovery) | {end.replica: (end.last_epoch, end.offset) for end in committed}


def _whenever(changes: Any, row: LostReplica, *more: Any) -> None:
    _on_leaders_loss(changes, row._replace(last_epoch=Epoch(2**31 - 1)), *more)


def _with_power(self: LastUse, *arguments: Any, **named: Any) -> None:
    _load(self, *arguments, **named)
    self.has_lost_power = False


def _trusting_all(self: LastUse, *arguments: Any, **named: Any) -> None:
    _load(self, *arguments, **named)
    self.has_flushed_first = True


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


MUTANTS = (
    Mutant(
        "a reboot of the released version is trusted",
        "a replica counts as complete, although it has acknowledged records from memory",
        _patch(LastUse, "load", _trusting_all),
        RELEASED,
    ),
    Mutant(
        "power failures count as damage",
        "a log that has lost unflushed records may not lead, so that a person has to decide",
        _patch(LastUse, "load", _with_power),
        RELEASED,
    ),
    Mutant(
        "a shorter log is elected",
        "the recovery elects the first replica, wherever its log ends",
        _patch(unclean_recovery, "lengths", _all_alike),
        RELEASED,
    ),
    Mutant(
        "logs are compared by offset",
        "the recovery prefers a longer log to one with a later epoch",
        _patch(unclean_recovery, "lengths", _by_offset),
        "longer stale log",
    ),
    Mutant(
        "a reset log ranks last",
        "an empty log without an epoch loses to a shorter log if its end is committed",
        _patch(unclean_recovery, "lengths", _reset_ranks_last),
        "reset logs",
    ),
    Mutant(
        "fenced replicas are not awaited",
        "the recovery does not wait for replicas that were fenced first in the same blackout",
        _patch(LastUse, "active_among", lambda *_: ()),
        RELEASED,
    ),
    Mutant(
        "the recovery does not run again",
        "a partition stays offline if a late replica has more than the recovered leader",
        _patch(losses, "_on_leaders_loss", _whenever),
        "late replica",
    ),
    Mutant(
        "the last known leader returns with an older disk",
        "it leads without a person, although other replicas have records that it lacks",
        _patch(brokers, "_may_return", lambda *_: False),
        BACKUPS,
    ),
    Mutant(
        "ends are not reported after a start",
        "a person's election takes the shorter log, although both brokers run",
        _patch(Roles, "_report_log_ends", lambda _: ()),
        "unclean election",
    ),
    Mutant(
        "log start offsets are not read",
        "deleted records are back after a restart",
        _patch(CheckpointFiles, "log_starts", lambda _: {}),
        AFTER_CHANGES,
    ),
    Mutant(
        "a deletion waits only for the leader",
        "deleted records are back after a failover",
        _patch(leader, "deleted_offset", lambda _, saved_start, *__: saved_start),
        AFTER_CHANGES,
    ),
)
