"""Planted bugs in what happens when disks and metadata do not match: strays, restored controllers,
new disks, and files that cannot be read."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any
from uuid import UUID

from broker.replica import directory_state
from broker.replica.storage import PartitionStorage
from broker.replica.strays import FollowedHistory
from controller.plan import brokers
from controller.plan.brokers import NO_BROKER_EPOCH, Registration
from controller.plan.partition_leaders import Changes, Update
from controller.recovery import epoch_bump
from klamm.common.ids import EPOCH_JUMP, TopicId
from klamm.common.metadata.image import BrokerImage, MetadataImage, PartitionImage
from klamm.common.metadata.records import PartitionChange
from tests.sim.planting import Mutant, Patch

_add = Changes.add
_history_id = brokers._history_id
_bump_epochs = epoch_bump.bump_epochs


def _with_one_history_id(image: MetadataImage, jump: int, _: UUID) -> MetadataImage:
    return _bump_epochs(image, jump, UUID(int=10**12))


def _whatever_the_epoch(before: BrokerImage | None, asked: Registration) -> UUID:
    """Without the second safeguard, which notices most restores by the broker's last epoch."""
    return _history_id(before, replace(asked, previous_broker_epoch=NO_BROKER_EPOCH))


def _with_the_former_history_id(image: MetadataImage, jump: int, history_id: UUID) -> MetadataImage:
    bumped = _bump_epochs(image, jump, history_id)
    return replace(bumped, brokers=image.brokers)


def _also_of_several_replicas(
    self: Changes, topic_id: TopicId, partition: PartitionImage, update: Update, *more: Any
) -> PartitionChange | None:
    """Accepts the loss whenever a broker registers whose disk had the last complete replica."""
    if not update.lost and not partition.isr and partition.elr == update.incomplete != ():
        self.accept_loss(topic_id, partition)
        return None
    return _add(self, topic_id, partition, update, *more)


def _returning(value: Any) -> Callable[..., Any]:
    return lambda *_: value


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


RESTORES, NEW_DISKS = "restores", "new disks"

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
        "history id is not read",
        "each start keeps deleted partitions as strays",
        _patch(FollowedHistory, "load", _returning(None)),
        RESTORES,
    ),
    Mutant(
        "unreadable topic id counts as absent",
        "an empty log leads in place of records whose topic id cannot be read",
        _patch(PartitionStorage, "_has_records", _returning(False)),
        NEW_DISKS,
    ),
    Mutant(
        "unreadable replica is never copied",
        "a replica without a topic id stays offline although another one leads",
        _patch(directory_state, "_can_copy", _returning(False)),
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
        _patch(Changes, "add", _also_of_several_replicas),
        NEW_DISKS,
    ),
)
