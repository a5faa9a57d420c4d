"""Manages the directories of this broker's replicas.

    name, image ──▶ directory_state.decide ──▶ action ──▶ LogDirectory ──▶ the next state

`directory_state` defines the states and chooses the actions. This module tracks each directory's
state, and is the only one that opens, creates, renames or removes the directories.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

from broker.replica import directory_state, loss_verdict
from broker.replica.context import ReplicaContext
from broker.replica.directory_state import (
    END_NOT_KNOWN_YET,
    NOT_CREATED,
    NOT_OPENED,
    OFFLINE,
    RELEASING,
    Action,
    Assignment,
    Directory,
    State,
    Verdict,
)
from broker.replica.disk.checkpoints import Checkpoints, offsets_of
from broker.replica.disk.log_directory import (
    FailedPartition,
    LogDirectory,
    OpenedPartition,
    UnknownTopicIdError,
)
from broker.replica.disk.loss_detection import LossDetector
from broker.replica.disk_reserve import PARTITION_BYTES, Priority
from broker.replica.loss_verdict import Evidence, ReplicaStatus
from broker.replica.partition import Partition
from klamm.common.errors import (
    RAISE_LIMIT_ADVICE,
    ResourceShortageError,
    StartError,
    StorageError,
    lacks_descriptor,
)
from klamm.common.ids import LOG_START, NO_EPOCH, Offset, TopicId, TopicPartition
from klamm.config.topic import TopicConfig
from klamm.metadata.image import MetadataImage, PartitionImage, TopicImage
from klamm.metadata.records import LogEnd
from klamm.net import descriptors
from klamm.storage.disk_errors import Operation, classify, is_resource_shortage
from klamm.storage.log import Log
from klamm.telemetry.logs import logger

_log = logger(__name__)

LogLine = Callable[..., None]
"""Writes a line to the broker's log, at some level."""

_UNKNOWN_TOPIC_ID = TopicId(UUID(int=0))

_RESTORE_HELP = "'Controllers on an old copy of their disks' in docs/how-to/back-up-and-recover.md"


@dataclass(slots=True)
class _UnusedDirectory:
    """A name that has no `Partition`, and is not ABSENT."""

    state: State
    topic_id: TopicId | None = None
    opened: OpenedPartition | None = None
    """The log, in the state LOADED."""


class LocalPartitions:
    """The directories of one broker. Iterating yields the partitions: those IN_USE or SUSPENDED."""

    def __init__(
        self,
        log_directory: LogDirectory,
        checkpoints: Checkpoints,
        context: ReplicaContext,
        unfollow: Callable[[Partition], None],
    ) -> None:
        """`unfollow` stops fetching for a partition."""
        self._log_directory = log_directory
        self._checkpoints = checkpoints
        self._context = context
        self._unfollow = unfollow
        self._in_use: dict[TopicPartition, Partition] = {}
        self._by_topic: dict[str, dict[int, Partition]] = {}
        """An index of `_in_use`."""
        self._unused: dict[TopicPartition, _UnusedDirectory] = {}
        """A name that is neither here nor in `_in_use` is ABSENT."""
        self.loss_detector = LossDetector(
            checkpoints, log_directory.last_use, context, self.directory
        )
        self._to_remove: asyncio.Queue[Path] = asyncio.Queue()

    # Lookups.

    def __iter__(self) -> Iterator[Partition]:
        return iter(self._in_use.values())

    def __len__(self) -> int:
        return len(self._in_use)

    def get(self, topic: str, partition: int) -> Partition | None:
        partitions = self._by_topic.get(topic)
        return None if partitions is None else partitions.get(partition)

    def of_topic(self, topic: str) -> list[Partition]:
        return list(self._by_topic.get(topic, {}).values())

    @property
    def topics(self) -> list[str]:
        return list(self._by_topic)

    def has(self, topic: TopicImage, image: PartitionImage) -> bool:
        """Whether there is a replica, and it is not of a deleted topic with the same name."""
        partition = self.get(topic.name, image.partition)
        return partition is not None and partition.topic_id == topic.topic_id

    def directory(self, name: TopicPartition) -> Directory:
        """What is known of the directory with this name."""
        if (partition := self._in_use.get(name)) is not None:
            state = State.IN_USE if partition.has_role else State.SUSPENDED
            return _directory_with_log(state, partition.topic_id, partition.log)
        unused = self._unused.get(name)
        if unused is None:
            return Directory(State.ABSENT)
        if unused.opened is None:
            return Directory(unused.state, unused.topic_id)
        return _directory_with_log(unused.state, unused.opened.topic_id, unused.opened.log)

    def unused(self, states: Collection[State] = tuple(State)) -> list[TopicPartition]:
        """The names that are in one of these states, have no `Partition`, and are not ABSENT."""
        return [name for name, unused in self._unused.items() if unused.state in states]

    def stored_partitions(self) -> Iterator[tuple[TopicPartition, TopicId]]:
        """All partitions on the disk, with their topic ids. An id that cannot be read is zero."""
        yield from ((partition.name, partition.topic_id) for partition in self)
        for name, unused in self._unused.items():
            if unused.state not in NOT_CREATED:
                yield name, unused.topic_id or _UNKNOWN_TOPIC_ID

    def assignment(self, name: TopicPartition, image: MetadataImage) -> Assignment | None:
        """The partition with this name, if `image` assigns it to this broker."""
        topic = image.topics.named(name.topic)
        if topic is None or not 0 <= name.partition < len(topic.partitions):
            return None
        partition = topic.partitions[name.partition]
        if self._context.me not in partition.replicas:
            return None
        return Assignment(topic.topic_id, partition)

    def count_unusable(self, image: MetadataImage) -> int:
        """The replicas that `image` assigns to this broker, and whose logs cannot be used."""
        offline_count = sum(partition.offline_reason is not None for partition in self)
        return offline_count + len(self._offline_assignments(image))

    def _offline_assignments(self, image: MetadataImage) -> dict[TopicPartition, Assignment]:
        assignments = {name: self.assignment(name, image) for name in self.unused(OFFLINE)}
        return {name: assignment for name, assignment in assignments.items() if assignment}

    def decide(self, name: TopicPartition, image: MetadataImage) -> Verdict:
        """What `image` requires of the directory with this name. Changes nothing."""
        return self._decide(name, self.assignment(name, image))

    def _decide(self, name: TopicPartition, assignment: Assignment | None) -> Verdict:
        return directory_state.decide(
            self.directory(name),
            assignment,
            self._context.me,
            is_history_followed=self._log_directory.history.is_followed,
            are_losses_reported=self._checkpoints.losses_reported.is_set(),
        )

    def unassigned(self, topic: str, image: MetadataImage) -> list[TopicPartition]:
        """Return this topic's replicas that `image` does not assign to this broker. They are the
        only IN_USE replicas that `release` would rename."""
        partitions = self._by_topic.get(topic, {})
        topic_image = image.topics.named(topic)
        if topic_image is None:
            return [partition.name for partition in partitions.values()]
        # Avoid `decide` here, because a failover changes only a few of a topic's thousands of
        # partitions.
        return [
            partition.name
            for index, partition in partitions.items()
            if partition.topic_id != topic_image.topic_id
            or index >= len(topic_image.partitions)
            or self._context.me not in topic_image.partitions[index].replicas
        ]

    @property
    def are_all_checked(self) -> bool:
        """Whether all directories are IN_USE, so that the image's history accounts for them. A
        directory that cannot be opened now may be repaired later, and has to be checked then."""
        has_others = bool(self.unused(set(State) - NOT_CREATED))
        return not has_others and all(partition.has_role for partition in self)

    # Lost records; `loss_verdict` decides what is reported.

    def hand_over_offline(self, image: MetadataImage) -> None:
        """Let other brokers lead the partitions whose directories are unusable here. Call this
        repeatedly, because those brokers may not be in sync yet."""
        for name, assignment in self._offline_assignments(image).items():
            self._report_loss(name, assignment)

    def _report_loss(self, name: TopicPartition, assignment: Assignment) -> None:
        status = ReplicaStatus.of(assignment.partition, self._context.me)
        self._context.report_loss(name, assignment.topic_id, self._evidence(name), status)

    def _evidence(self, name: TopicPartition) -> Evidence:
        """The evidence about a log that has been checked."""
        state = self.directory(name).state
        if state is State.IN_USE:
            return self._in_use[name].loss_evidence
        return Evidence(state, is_checked=True)

    def report_end(
        self, name: TopicPartition, assignment: Assignment, broker_epoch: Offset
    ) -> None:
        """Tell the controllers where a leaderless partition's log ends, unless they already know. A
        log that is about to be opened or created is left for a later call."""
        me = self._context.me
        topic_id, image = assignment
        directory = self.directory(name)
        reporters = ((end.replica, end.broker_epoch) for end in image.recovery.ends)
        if (me, broker_epoch) in reporters or directory.state in END_NOT_KNOWN_YET:
            return
        evidence = self._evidence(name)
        if loss_verdict.is_end_withheld(evidence, is_awaited=me in image.recovery.awaited):
            return
        is_damaged = loss_verdict.is_end_damaged(evidence)
        end = LogEnd(me, broker_epoch, NO_EPOCH, LOG_START, LOG_START, is_damaged)
        if directory.topic_id == topic_id:
            end = end._replace(last_epoch=directory.last_epoch, offset=directory.end_offset)
        partition = self._in_use.get(name)
        if partition is not None and partition.is_usable:
            high_watermark = max(partition.high_watermark, partition.former_high_watermark)
            end = end._replace(high_watermark=high_watermark)
        self._context.losses.report_end(topic_id, name.partition, image.leader_epoch, end)

    # Start and stop.

    def load(self, config: TopicConfig, boot_id: str) -> int:
        """Open all logs on disk, and return their number. Call this first, in a thread.

        Raises:
            StartError: The log directory cannot be read, or too many files are open.
        """
        unused: dict[TopicPartition, _UnusedDirectory] = {}

        def on_open_failed(name: TopicPartition, unopened: FailedPartition) -> None:
            unused[name] = _UnusedDirectory(_state_after_error(unopened.error), unopened.topic_id)

        try:
            logs = self._log_directory.load(config, boot_id, on_open_failed)
            self._checkpoints.load(logs)
        except (OSError, ResourceShortageError) as error:
            if lacks_descriptor(error):
                why = "The partitions on this broker need more open files than the limit allows."
                raise StartError(f"{why} {RAISE_LIMIT_ADVICE}.") from error
            raise StartError(
                f"The broker's directory cannot be loaded: {error}. Check the disk, and that the "
                "user running the broker can read and write all files in it."
            ) from error
        for name, opened in logs.items():
            unused[name] = _UnusedDirectory(State.LOADED, opened.topic_id, opened)
        self._unused = unused
        return len(logs)

    async def close(self, broker_epoch: int) -> None:
        """Answer all requests that wait, and close all logs."""
        for partition in self:
            partition.retire()
        online = [
            (partition.name, _as_opened_partition(partition))
            for partition in self
            if partition.offline_reason is None
        ]
        are_all_open = len(online) == len(self) and not self.unused(set(State) - NOT_CREATED)
        offsets = offsets_of(self)
        self._in_use = {}
        self._by_topic = {}
        is_saved = await asyncio.to_thread(self._checkpoints.close, *offsets)
        is_clean = is_saved and are_all_open
        await asyncio.to_thread(self._log_directory.close, online, broker_epoch, is_clean=is_clean)

    # Changes of state.

    def suspend(self) -> None:
        """Suspend all replicas, so that none leads or follows."""
        for partition in self:
            self._unfollow(partition)
            partition.retire()

    def identify(self, image: MetadataImage) -> None:
        """Attribute each directory without a readable topic id to the first topic seen with its
        name, so that it does not block a later topic."""
        for name in self.unused(NOT_OPENED):
            unused = self._unused[name]
            if unused.topic_id is None:
                unused.topic_id = image.topics.by_name.get(name.topic)

    def release(self, name: TopicPartition, image: MetadataImage, log: LogLine = _log.info) -> None:
        """Free a name, if `image` requires its directory to be deleted or kept as a stray."""
        verdict = self.decide(name, image)
        if verdict.action is Action.FORGET:
            self._unused.pop(name, None)
        elif verdict.action in (Action.DELETE, Action.KEEP_AS_STRAY):
            self._rename(name, verdict, log)

    def get_or_create(
        self, name: TopicPartition, assignment: Assignment, config_of: Callable[[str], TopicConfig]
    ) -> Partition | None:
        """Return the replica for an assignment, opening or creating its log if necessary, or None
        if its directory cannot be used yet. The caller must give it a role."""
        partition = self._in_use.get(name)
        if partition and partition.has_role and partition.topic_id == assignment.topic_id:
            return partition  # `decide` would say the same, but takes longer than a leader change.
        verdict = self._decide(name, assignment)
        if verdict.action in RELEASING:
            self._rename(name, verdict, _log.info)
            verdict = self._decide(name, assignment)
        match verdict.action:
            case Action.OPEN:
                return self._open(name, config_of(name.topic))
            case Action.CREATE:
                return self._create(name, assignment.topic_id, config_of(name.topic))
            case Action.REPORT_LOSS:
                self._report_loss(name, assignment)
            case Action.WAIT if verdict.reason:
                _log.error(
                    "partition offline", partition=name, error=verdict.reason, help=_RESTORE_HELP
                )
        return None

    def _open(self, name: TopicPartition, config: TopicConfig) -> Partition:
        partition = self._in_use.get(name)
        if partition is None:
            opened = self._unused[name].opened
            assert opened is not None, "the directory is LOADED"
            return self._create_replica(name, opened, config)
        partition.reconfigure(config)  # It was SUSPENDED.
        return partition

    async def reopen(self, name: TopicPartition, config: TopicConfig) -> None:
        """Try again to open a log in the state NO_SPACE_TO_OPEN."""
        self._unused[name].state = State.OPENING
        opened = await asyncio.to_thread(self._log_directory.open, name, config)
        if isinstance(opened, FailedPartition):
            topic_id = opened.topic_id or self.directory(name).topic_id
            self._unused[name] = _UnusedDirectory(_state_after_error(opened.error), topic_id)
            self._log_unusable(name, opened.error)
            return
        _log.info("log opened now that disk space is available", partition=name)
        if opened is None:
            del self._unused[name]
            self._log_directory.checkpoint_files.forget_recovery_point(name)
        else:
            self._unused[name] = _UnusedDirectory(State.LOADED, opened.topic_id, opened)
            self._checkpoints.on_opened(name, opened)

    def _create(
        self, name: TopicPartition, topic_id: TopicId, config: TopicConfig
    ) -> Partition | None:
        try:
            descriptors.check_spare()
            self._context.reserve.allocate(PARTITION_BYTES, Priority.MAINTENANCE)
            self._checkpoints.forget(name)
            opened = self._log_directory.create(name, topic_id, config)
        except (OSError, StorageError) as error:
            is_full = is_resource_shortage(error, Operation.WRITE)
            state = State.NO_SPACE_TO_CREATE if is_full else State.CREATION_FAILED
            self._unused[name] = _UnusedDirectory(state)
            self._log_unusable(name, error)
            return None
        return self._create_replica(name, opened, config)

    def _create_replica(
        self, name: TopicPartition, opened: OpenedPartition, config: TopicConfig
    ) -> Partition:
        partition = Partition(
            name,
            opened.topic_id,
            opened.log,
            opened.producers,
            self._checkpoints.high_watermark_of(name, opened.log.log_start_offset),
            config,
            self._context,
            self._checkpoints.start_of(name),
            was_damaged=self.loss_detector.pop_damaged(name, opened.topic_id),
        )
        self._checkpoints.forget(name)
        self._unused.pop(name, None)
        self._in_use[name] = partition
        self._by_topic.setdefault(name.topic, {})[name.partition] = partition
        return partition

    def _rename(self, name: TopicPartition, verdict: Verdict, log: LogLine) -> None:
        """Carry out DELETE or KEEP_AS_STRAY."""
        unused = self._retire(name) if name in self._in_use else self._unused.pop(name)
        opened = unused.opened
        try:
            if opened is not None:
                log("replica dropped", partition=name, topic_id=opened.topic_id)
                opened.log.abandon()
            if verdict.action is Action.DELETE:
                assert opened is not None, "only a log that could be opened is deleted"
                self._to_remove.put_nowait(self._log_directory.rename_for_deletion(name, opened))
            else:
                self._log_directory.keep_as_stray(
                    name, verdict.reason, self._checkpoints.start_of(name)
                )
        except (OSError, StorageError) as error:
            _log.warning("failed to rename partition directory", partition=name, error=error)
            state = unused.state if opened is None else _state_after_error(error)
            self._unused[name] = _UnusedDirectory(state, unused.topic_id)
        else:
            self._checkpoints.forget(name)
            if not self._log_directory.is_name_free(name):
                self._unused[name] = _UnusedDirectory(State.RENAMED)

    def free_names(self) -> list[TopicPartition]:
        """Turn RENAMED names that no thread uses any more into ABSENT ones, and return them."""
        names = [
            name for name in self.unused([State.RENAMED]) if self._log_directory.is_name_free(name)
        ]
        for name in names:
            del self._unused[name]
        return names

    def _retire(self, name: TopicPartition) -> _UnusedDirectory:
        """Take a directory from its replica, and return its log."""
        partition = self._in_use.pop(name)
        partitions = self._by_topic[name.topic]
        del partitions[name.partition]
        if not partitions:
            del self._by_topic[name.topic]
        self._unfollow(partition)
        self._checkpoints.keep_retired_start(partition)
        partition.retire()
        return _UnusedDirectory(State.LOADED, partition.topic_id, _as_opened_partition(partition))

    def _log_unusable(self, name: TopicPartition, error: OSError | StorageError) -> None:
        """Log why a directory cannot be used."""
        classified = classify(error, Operation.WRITE, "use", name)
        if isinstance(classified, ResourceShortageError):
            self._context.on_shortage(classified)
        else:
            _log.error("partition offline", partition=name, error=error)

    async def remove_deleted(self) -> None:
        """Remove the directories of deleted partitions, until cancelled."""
        while True:
            path = await self._to_remove.get()
            try:
                await asyncio.to_thread(self._log_directory.remove, path)
            except OSError as error:
                _log.warning("failed to delete", path=path, error=error)


def _directory_with_log(state: State, topic_id: TopicId, log: Log) -> Directory:
    return Directory(state, topic_id, log.end_offset, log.epochs.last_epoch)


def _state_after_error(error: OSError | StorageError) -> State:
    """The state of a directory that could not be opened or renamed."""
    if isinstance(error, UnknownTopicIdError):
        return State.UNIDENTIFIED
    return (
        State.NO_SPACE_TO_OPEN if is_resource_shortage(error, Operation.WRITE) else State.UNREADABLE
    )


def _as_opened_partition(partition: Partition) -> OpenedPartition:
    return OpenedPartition(partition.topic_id, partition.log, partition.producers)
