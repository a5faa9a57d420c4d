"""The partitions on this broker's disk: opened, created, set aside and removed.

    start ──load──▶ logs on the disk ──create──▶ Partition ──drop──▶ deleted, or kept as a stray
                          └── those that the metadata do not assign here ──▶ ┘

`strays` decides between the two. A partition whose log cannot be used is offline. If only disk
space was missing, its log is opened or created later.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from uuid import UUID

from broker.replica.checkpoints import Checkpoints, offsets_of
from broker.replica.context import ReplicaContext
from broker.replica.disk_reserve import PARTITION_BYTES, Priority
from broker.replica.partition import Partition
from broker.replica.pending_partitions import PendingPartitions
from broker.replica.storage import PartitionStorage, Stored
from klamm.common.config.topic import TopicConfig
from klamm.common.errors import (
    RAISE_LIMIT,
    NoSpaceError,
    StartError,
    StorageError,
    lacks_descriptor,
)
from klamm.common.ids import NO_NODE, TopicId, TopicPartition
from klamm.common.log.files import NO_ROOM
from klamm.common.metadata.image import MetadataImage, PartitionImage, TopicImage
from klamm.common.net import descriptors
from klamm.common.telemetry.logs import log_for_each, logger

_log = logger(__name__)

_UNPROVEN = "it is not assigned to this broker, but there is no record of its deletion"


class LocalPartitions:
    """The partitions that this broker has a replica of. Iterating yields those with an open log."""

    def __init__(
        self,
        storage: PartitionStorage,
        checkpoints: Checkpoints,
        pending: PendingPartitions,
        context: ReplicaContext,
    ) -> None:
        self._storage = storage
        self._checkpoints = checkpoints
        self._pending = pending
        self._context = context
        self._all: dict[TopicPartition, Partition] = {}
        self._by_topic: dict[str, dict[int, Partition]] = {}
        self.loaded: dict[TopicPartition, Stored] = {}
        """Logs found on the disk that no partition uses yet."""
        self._offline: set[TopicPartition] = set()
        """Partitions assigned to this broker whose log directory cannot be used. For membership
        only: its order is not deterministic."""
        self._set_aside: asyncio.Queue[Path] = asyncio.Queue()
        """Directories to be removed."""

    def __iter__(self) -> Iterator[Partition]:
        return iter(self._all.values())

    def __len__(self) -> int:
        return len(self._all)

    def get(self, topic: str, partition: int) -> Partition | None:
        of_topic = self._by_topic.get(topic)
        return None if of_topic is None else of_topic.get(partition)

    def of_topic(self, topic: str) -> list[Partition]:
        return list(self._by_topic.get(topic, {}).values())

    @property
    def topics(self) -> list[str]:
        return list(self._by_topic)

    def has(self, topic: TopicImage, image: PartitionImage) -> bool:
        """Whether there is a replica, and it is not of a deleted topic with the same name."""
        partition = self.get(topic.name, image.partition)
        return partition is not None and partition.topic_id == topic.topic_id

    def is_offline(self, name: TopicPartition) -> bool:
        return name in self._offline

    def count_unusable(self, image: MetadataImage) -> int:
        """The replicas that `image` assigns to this broker, and whose logs cannot be used."""
        count = sum(partition.offline is not None for partition in self)
        for name in self._offline:  # It also has partitions that were deleted or moved since.
            topic = image.topics.named(name.topic)
            if topic is not None and name.partition < len(topic.partitions):
                count += self._context.me in topic.partitions[name.partition].replicas
        return count

    def stored(self) -> Iterator[tuple[TopicPartition, TopicId]]:
        """All partitions on the disk, with their topic ids. An id that cannot be read is zero."""
        yield from ((partition.name, partition.topic_id) for partition in self)
        yield from ((name, stored.topic_id) for name, stored in self.loaded.items())
        for name in sorted(self._storage.failed):
            yield name, self._storage.topic_ids.get(name, TopicId(UUID(int=0)))

    # Start and stop.

    def load(self, config: TopicConfig, boot_id: str) -> None:
        """Open all logs on the disk. To be called in a thread, before everything else. Raises:
        StartError."""
        try:
            self.loaded = self._storage.load(config, boot_id)
            self._checkpoints.load(self.loaded)
        except (OSError, NoSpaceError) as error:
            if lacks_descriptor(error):
                why = "The partitions on this broker need more open files than the limit allows."
                raise StartError(f"{why} {RAISE_LIMIT}.") from error
            raise StartError(
                f"The broker's directory cannot be loaded: {error}. Check the disk, and that the "
                "user running the broker can read and write all files in it."
            ) from error

    async def close(self, broker_epoch: int) -> None:
        """Answer all requests that wait, and close all logs."""
        for partition in self:
            partition.retire()
        online = [
            (partition.name, _stored(partition)) for partition in self if partition.offline is None
        ]
        offsets = offsets_of(self)
        self._all, self._by_topic = {}, {}
        in_order = await asyncio.to_thread(self._checkpoints.close, *offsets)
        await asyncio.to_thread(self._storage.close, online, broker_epoch, in_order=in_order)

    # Opening and creating.

    def create(
        self, topic: TopicImage, image: PartitionImage, config: TopicConfig
    ) -> Partition | None:
        """Add a partition, with its log on the disk or a new one. None if its log directory cannot
        be used."""
        name = TopicPartition(topic.name, image.partition)
        if name in self.loaded and self.loaded[name].topic_id != topic.topic_id:
            self._discard(name, self.loaded.pop(name))
        if name in self.loaded and self._would_be_truncated(self.loaded[name], image):
            reason = "the partition continued without these records after an unclean election"
            self._keep_open_log_as_stray(name, self.loaded.pop(name), reason)
        if name in self._storage.unidentified and self._can_copy(image):
            self._keep_as_stray(
                name, "its topic id cannot be read; it will be replaced by the leader's log"
            )
        if name in self._storage.failed:
            self._offline.add(name)
            return None
        stored = self._open_or_create(name, topic, image, config)
        if stored is None:
            return None
        self._offline.discard(name)
        partition = Partition(
            name,
            topic.topic_id,
            stored.log,
            stored.producers,
            self._checkpoints.take(name, stored.log.log_start_offset),
            config,
            self._context,
            self._checkpoints.take_start(name),
        )
        self._all[name] = partition
        self._by_topic.setdefault(name.topic, {})[name.partition] = partition
        return partition

    def _would_be_truncated(self, stored: Stored, image: PartitionImage) -> bool:
        """Whether a log on a disk that has been away may have the only copy of records, which it
        would delete as a follower."""
        complete = (*image.isr, *image.elr)
        return (
            not self._storage.history.proves_deletion
            and bool(complete)
            and self._context.me not in complete
            and stored.log.end_offset > stored.log.log_start_offset
            and stored.log.epochs.last_epoch < image.unclean_epoch
        )

    def _can_copy(self, image: PartitionImage) -> bool:
        """Whether an empty log may take this replica's place: another broker leads, and the
        controllers know that this one lacks records until it has caught up."""
        return self._context.me in image.lost and image.leader not in (NO_NODE, self._context.me)

    def _open_or_create(
        self, name: TopicPartition, topic: TopicImage, image: PartitionImage, config: TopicConfig
    ) -> Stored | None:
        """None if the log directory cannot be used."""
        if name in self.loaded:
            return self.loaded.pop(name)
        try:
            descriptors.check_not_few()
            self._context.reserve.take(PARTITION_BYTES, Priority.UPKEEP)
            self._checkpoints.forget(name)
            return self._storage.create(name, topic.topic_id, config)
        except (OSError, StorageError) as error:
            self._on_unusable(name, error)
            return None

    async def reopen(self, name: TopicPartition, config: TopicConfig) -> bool:
        """Open a log for which there was no disk space at the start. Returns False if there still
        is none."""
        try:
            stored = await asyncio.to_thread(self._storage.reopen, name, config)
        except (OSError, StorageError) as error:
            self._storage.on_failed(name, error)
            self._on_unusable(name, error)
            return name not in self._storage.waiting
        self._storage.on_reopened(name)
        _log.info("log opened now that disk space is available", partition=name)
        if stored is not None:
            self.loaded[name] = stored
        return True

    def _on_unusable(self, name: TopicPartition, error: OSError | StorageError) -> None:
        if isinstance(error, OSError) and error.errno in NO_ROOM:
            error = NoSpaceError(str(name), 0, error)
        self._offline.add(name)
        if isinstance(error, NoSpaceError):
            self._pending.found_no_room(name)
            self._context.found_no_room(error)
        else:
            _log.error("partition offline", partition=name, error=error)

    def hand_over_offline(self, image: MetadataImage) -> None:
        """Let other brokers lead the partitions whose directories cannot be used here. To be
        repeated, because they may not be in sync yet."""
        for name in sorted(self._offline):
            topic = image.topics.named(name.topic)
            if topic is None or name.partition >= len(topic.partitions):
                continue
            if topic.partitions[name.partition].leader == self._context.me:
                self._context.losses.report(topic.topic_id, name.partition, perhaps=True)

    # Deletions.

    def drop(self, partition: Partition) -> None:
        """Remove a partition that the metadata no longer assign to this broker."""
        partition.retire()
        del self._all[partition.name]
        of_topic = self._by_topic[partition.name.topic]
        del of_topic[partition.name.partition]
        if not of_topic:
            del self._by_topic[partition.name.topic]
        self._discard(partition.name, _stored(partition))

    def drop_unused(self) -> None:
        """Remove the logs that were found on the disk, but are not assigned to this broker."""
        unused = self.loaded
        self.loaded = {}
        log = log_for_each(_log, len(unused), "replicas dropped")
        for name, stored in unused.items():
            log("replica dropped", partition=name, topic_id=stored.topic_id)
            self._discard(name, stored)

    def drop_unusable(self, image: MetadataImage) -> bool:
        """Keep as strays the directories that cannot be opened, and that `image` does not assign to
        this broker. Returns False if one of them could not be renamed."""
        storage = self._storage
        # One that only waits for disk space is deleted once it is open, if that is proven.
        names = storage.damaged if storage.history.proves_deletion else storage.failed
        unassigned = [name for name in sorted(names) if not self._is_assigned(name, image)]
        for name in unassigned:
            self._keep_as_stray(name, "it cannot be opened and is not assigned to this broker")
        return storage.failed.isdisjoint(unassigned)

    def _is_assigned(self, name: TopicPartition, image: MetadataImage) -> bool:
        """Whether a directory that cannot be opened is assigned to this broker. Without a topic id,
        it belongs to the first topic that is seen with its name."""
        topic = image.topics.named(name.topic)
        if topic is None:
            return False
        topic_id = self._storage.topic_ids.setdefault(name, topic.topic_id)
        partition = image.topics.partition(topic_id, name.partition)
        return partition is not None and self._context.me in partition.replicas

    def _discard(self, name: TopicPartition, stored: Stored) -> None:
        """Delete a log's files later if the metadata prove that it was deleted or moved; otherwise
        keep it as a stray."""
        if not self._storage.history.proves_deletion:
            self._keep_open_log_as_stray(name, stored, _UNPROVEN)
            return
        try:
            self._set_aside.put_nowait(self._storage.set_aside(name, stored))
        except (OSError, StorageError) as error:
            self._on_not_renamed(name, stored, error)

    def _keep_open_log_as_stray(self, name: TopicPartition, stored: Stored, reason: str) -> None:
        try:
            stored.log.abandon()
            self._storage.keep_as_stray(name, reason)
        except (OSError, StorageError) as error:
            self._on_not_renamed(name, stored, error)

    def _on_not_renamed(
        self, name: TopicPartition, stored: Stored, error: OSError | StorageError
    ) -> None:
        """Leave the directory to `drop_unusable`, which tries again."""
        _log.warning("failed to rename partition directory", partition=name, error=error)
        self._storage.topic_ids[name] = stored.topic_id
        self._storage.on_failed(name, error)

    def _keep_as_stray(self, name: TopicPartition, reason: str) -> None:
        try:
            self._storage.keep_as_stray(name, reason)
        except OSError as error:
            _log.warning("failed to rename partition directory", partition=name, error=error)
            return
        if name in self._offline:
            self._offline.remove(name)
            self._pending.add([name])  # A new partition may have been waiting for the name.

    async def remove_dropped(self) -> None:
        """Remove the directories that were set aside, until cancelled."""
        while True:
            path = await self._set_aside.get()
            try:
                await asyncio.to_thread(self._storage.remove, path)
            except OSError as error:
                _log.warning("failed to delete", path=path, error=error)


def _stored(partition: Partition) -> Stored:
    return Stored(partition.topic_id, partition.log, partition.producers)
