"""Planted bugs that the model of offsets must find. Most of them were real ones."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from broker.coordination.record_writer import WriteCallback
from broker.groups import group_records
from broker.groups.coordinator import GroupCoordinator
from broker.groups.group_partition import GroupPartition
from broker.groups.group_records import CommittedOffset, OffsetKey, TopicIdentity
from broker.groups.pending_offsets import PendingOffsets, UncommittedChanges
from broker.replica.roles import TopicsDelta
from klamm.common.errors import ApiError
from klamm.common.ids import Offset, PartitionKey, TopicId
from klamm.metadata.image import MetadataImage
from klamm.protocol.schema import ZERO_UUID
from klamm.storage.record_batch import OFFSET_MAX
from tests.sim.planting import Mutant, Patch

_commit = GroupPartition.commit
_publish = GroupCoordinator.publish
_take = UncommittedChanges.pop_committed


def _nothing(*_: Any, **__: Any) -> None:
    return None


def in_order_of_markers(self: PendingOffsets, producer_id: int) -> dict[OffsetKey, CommittedOffset]:
    valid = dict(self._by_producer.get(producer_id, {}))
    self.abort(producer_id)
    return valid


def _void_at_once(
    self: GroupPartition,
    group_id: str,
    offsets: Mapping[PartitionKey, CommittedOffset],
    outcome: WriteCallback,
) -> None:
    for place in offsets:
        self._pending.supersede(OffsetKey(group_id, *place))
    _commit(self, group_id, offsets, outcome)


def _delete_by_name(self: GroupCoordinator, delta: TopicsDelta, image: MetadataImage) -> None:
    _publish(self, delta, image)
    names = {topic.name for topic in delta.topics_removed.values()}
    for partition in self.partitions:
        for entry in list(partition.groups.values()):
            if places := [
                place for place in partition.topic_partitions(entry) if place[0] in names
            ]:
                with suppress(ApiError):
                    partition.delete(entry, places)


def _never_deleted(_: object) -> TopicIdentity:
    return TopicIdentity(TopicId(ZERO_UUID), Offset(OFFSET_MAX))


def _is_unknown(self: TopicIdentity, image: MetadataImage) -> bool:
    return self.topic_id not in image.topics.by_id


def _patch(owner: Any, name: str, value: Any) -> Callable[[], list[Patch]]:
    return lambda: [(owner, name, value)]


MUTANTS = (
    Mutant(
        "offsets in the order of markers",
        "a transaction whose marker is slow sets the offset of a later one back",
        _patch(PendingOffsets, "commit", in_order_of_markers),
    ),
    Mutant(
        "refused commit counts",
        "a commit voids a pending offset before it is written",
        _patch(GroupPartition, "commit", _void_at_once),
    ),
    Mutant(
        "offsets are deleted by name",
        "the deletion of a topic also removes an offset of the next topic with that name",
        _patch(GroupCoordinator, "publish", _delete_by_name),
    ),
    Mutant(
        "topic id is not loaded",
        "a topic that is created again while its groups have no coordinator inherits offsets",
        _patch(group_records, "_decode_topic_identity", _never_deleted),
    ),
    Mutant(
        "unknown topic counts as deleted",
        "a coordinator whose metadata lag drops the offsets of a new topic",
        _patch(TopicIdentity, "is_deleted", _is_unknown),
    ),
    Mutant(
        "former topic replaces an offset",
        "a coordinator whose metadata lag overwrites the offset of a new topic",
        _patch(GroupPartition, "check_topics", _nothing),
    ),
    Mutant(
        "uncommitted offsets show",
        "offsets and markers take effect before they are replicated",
        _patch(
            UncommittedChanges, "pop_committed", lambda self, _: _take(self, Offset(OFFSET_MAX))
        ),
    ),
    Mutant(
        "changing offsets expire",
        "the tombstone of an expired offset follows its next value in the log",
        _patch(GroupPartition, "pending_offsets", lambda *_: []),
    ),
)
