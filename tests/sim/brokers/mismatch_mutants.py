"""Planted bugs in what happens when disks and metadata do not match: strays, restored controllers,
new disks, starts that fail, late threads, and files that cannot be read."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from uuid import UUID

from broker.control import session
from broker.replica import directory_state
from broker.replica.directory_state import State
from broker.replica.disk.directory_files import DirectoryFiles
from broker.replica.disk.last_use import BROKER_EPOCH, LastUse
from broker.replica.disk.log_directory import LogDirectory
from broker.replica.disk.strays import FollowedHistory
from controller.plan import brokers, create_partitions, producer_ids
from controller.plan.brokers import Registration
from controller.plan.partition_leaders import Changes, Update
from controller.recovery import epoch_bump
from klamm.common.ids import EPOCH_JUMP, NO_BROKER_EPOCH, TopicId
from klamm.metadata.image import BrokerImage, MetadataImage, PartitionImage
from klamm.metadata.records import PartitionChange
from tests.sim.planting import Mutant, Patch

_add = Changes.add
_end_clean_shutdown = LastUse.remove_clean_shutdown_marker
_load = LastUse.load
_history_id = brokers._history_id
_bump_epochs = epoch_bump.bump_epochs


def _with_one_history_id(image: MetadataImage, now_ms: int, _: UUID) -> MetadataImage:
    return _bump_epochs(image, now_ms, UUID(int=10**12))


def _whatever_the_epoch(before: BrokerImage | None, asked: Registration) -> UUID:
    """Without the second safeguard, which notices most restores by the broker's last epoch."""
    return _history_id(before, replace(asked, previous_broker_epoch=NO_BROKER_EPOCH))


def _with_the_former_history_id(
    image: MetadataImage, now_ms: int, history_id: UUID
) -> MetadataImage:
    bumped = _bump_epochs(image, now_ms, history_id)
    return replace(bumped, brokers=image.brokers)


def _also_of_several_replicas(
    self: Changes, topic_id: TopicId, partition: PartitionImage, update: Update, *more: Any
) -> PartitionChange | None:
    """Accepts the loss whenever a broker registers whose disk had the last complete replica."""
    if not partition.isr and partition.elr == update.incomplete != ():
        self.accept_loss(topic_id, partition)
        return None
    return _add(self, topic_id, partition, update, *more)


def _deleting_the_epoch(self: LastUse) -> None:
    _end_clean_shutdown(self)
    if self._files.exists(self._directory / BROKER_EPOCH):
        self._files.remove(self._directory / BROKER_EPOCH)


def _trusting_without_epoch(self: LastUse, *args: Any, **more: Any) -> None:
    _load(self, *args, **more)
    self.is_epoch_unknown = False


def _start_deletes_the_epoch() -> list[Patch]:
    return [
        (LastUse, "remove_clean_shutdown_marker", _deleting_the_epoch),
        (LastUse, "load", _trusting_without_epoch),
    ]


def _returning(value: Any) -> Callable[..., Any]:
    return lambda *_: value


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


RESTORES = "restores"
NEW_PRODUCERS = "new producers"
NEW_DISKS = "new disks"
REPLACEMENTS = "replacements"
RECREATIONS = "recreations"

MUTANTS = (
    Mutant(
        "restore keeps the history id",
        "restored controllers have brokers delete what is newer than the backup",
        _patch(epoch_bump, "bump_epochs", _with_the_former_history_id),
        RESTORES,
    ),
    Mutant(
        "all restores have one history id",
        "a second restore has brokers delete what was created after the first",
        lambda: [
            (epoch_bump, "bump_epochs", _with_one_history_id),
            (brokers, "_history_id", _whatever_the_epoch),
        ],
        RESTORES,
    ),
    Mutant(
        "all restores jump equally far",
        "a second restore repeats leader epochs that are in the brokers' logs",
        _patch(epoch_bump, "epoch_jump", _returning(EPOCH_JUMP)),
        RESTORES,
    ),
    Mutant(
        "leadership skips no producer ids",
        "after an old copy of the controllers' disks, a new record is taken for a retry",
        _patch(producer_ids, "first_id_after_election", lambda next_id, *_: next_id),
        NEW_PRODUCERS,
    ),
    Mutant(
        "producer ids trust the clock",
        "an old copy repeats producer ids if the clock is behind them",
        _patch(producer_ids, "RANDOM_SKIP_MAX", 1),
        NEW_PRODUCERS,
    ),
    Mutant(
        "history id is not read",
        "each start keeps deleted partitions as strays",
        _patch(FollowedHistory, "load", _returning(None)),
        RESTORES,
    ),
    Mutant(
        "unreadable topic id counts as absent",
        "an empty log leads in place of records whose topic id cannot be read",
        _patch(LogDirectory, "_has_records", _returning(False)),
        NEW_DISKS,
    ),
    Mutant(
        "unreadable replica is never copied",
        "a replica without a topic id stays offline although another one leads",
        _patch(directory_state, "_can_replace_with_empty_log", _returning(False)),
        NEW_DISKS,
    ),
    Mutant(
        "only replica waits for a decision",
        "a partition stays offline when its only replica gets a new disk",
        _patch(brokers, "_has_another_directory", _returning(False)),
        NEW_DISKS,
    ),
    Mutant(
        "last in-sync replica leads with a new disk",
        "the loss is also accepted if there are other replicas, which are behind",
        _patch(brokers, "Changes", type("Lossy", (Changes,), {"add": _also_of_several_replicas})),
        NEW_DISKS,
    ),
    Mutant(
        "added partition begins with epoch 0",
        "a partition that is added again after a restore continues the log of the former one",
        _patch(create_partitions, "_with_restored_epoch", lambda new, _topic: new),
        "regrown topics",
    ),
    Mutant(
        "failed start hides old controllers",
        "a start deletes the broker epoch, so the next one deletes what the controllers lack",
        _start_deletes_the_epoch,
        "failed starts",
    ),
    Mutant(
        "failed start hides an old disk",
        "a start deletes the broker epoch, so the next one leads with an old copy of its disk",
        _start_deletes_the_epoch,
        "old disks",
    ),
    Mutant(
        "registers again as the same incarnation",
        "a replaced broker that wakes up gets its former history id, and deletes the only copy",
        _patch(session, "replace", lambda registration, **_: registration),
        REPLACEMENTS,
    ),
    Mutant(
        "open logs are not checked again",
        "a replaced broker that wakes up truncates the only copy as a follower",
        _patch(directory_state, "UNCHECKED", frozenset({State.LOADED})),
        REPLACEMENTS,
    ),
    Mutant(
        "threads keep the path of a deleted topic",
        "retention removes the segment of a later topic with the same name",
        _patch(DirectoryFiles, "revoke", _returning(None)),
        RECREATIONS,
    ),
    Mutant(
        "name is used again during a call",
        "one slow file operation for a deleted topic reaches a later one with the same name",
        _patch(DirectoryFiles, "is_idle", True),
        RECREATIONS,
    ),
)
