"""Opens, leads, follows and deletes this broker's replicas, according to the metadata image.

    (delta, image) ──publish──▶ deletes, then leaders, then followers
                                             │            │
                                         Partition     Fetcher, one for each leader broker

The broker calls `publish_in_steps` with each new image. Images that do not contain this process's
registration are ignored, because they may assign roles that were meant for an earlier process. The
first image that does contain it triggers the startup checks for lost records. If the registration
or its history id changes later, all replicas are suspended and checked again. While the controllers
are unreachable, the broker keeps using its last image, and leader epochs fence off stale leaders.
"""

import asyncio
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import NamedTuple, Protocol
from uuid import UUID

from broker.replica import loss_verdict, maintenance
from broker.replica.context import ReplicaContext
from broker.replica.directory_state import RELEASING, Assignment, State
from broker.replica.disk.checkpoints import Checkpoints
from broker.replica.disk.local_partitions import LocalPartitions, LogLine
from broker.replica.disk.log_directory import LogDirectory
from broker.replica.disk.pending_partitions import IMMEDIATE_CREATIONS_MAX, PendingPartitions
from broker.replica.fenced import RecentlyFenced
from broker.replica.fetchers import Fetchers
from broker.replica.partition import Partition
from broker.replica.throttles import FollowerThrottle, LeaderThrottle
from broker.replica.topic_configs import TopicConfigs
from klamm.common.ids import NO_BROKER_EPOCH, NO_NODE, NodeId, Offset, TopicId, TopicPartition
from klamm.common.time_slices import TimeSlices
from klamm.config.broker import BrokerConfig
from klamm.config.topic import TopicConfig
from klamm.metadata import image as images
from klamm.metadata import pause
from klamm.metadata.image import MetadataImage, PartitionImage, TopicImage
from klamm.metadata.records import ResourceType
from klamm.telemetry.logs import log_for_each, logger

_log = logger(__name__)

REOPEN_S = 5.0
"""Time between two attempts to open the logs for which there was no disk space."""

Steps = Iterator[None]
"""Work that advances as it is iterated over, yielding before each small step."""

AssignedPartition = tuple[TopicImage, PartitionImage]
"""A partition that has a replica on this broker, with its topic."""


class _Registration(NamedTuple):
    broker_epoch: Offset
    history_id: UUID


class TopicsDelta(Protocol):
    """The part of a metadata delta that `Roles` reads."""

    @property
    def topics_changed(self) -> Mapping[TopicId, TopicImage]: ...

    @property
    def topics_removed(self) -> Mapping[TopicId, TopicImage]: ...

    @property
    def brokers_changed(self) -> object: ...

    @property
    def configs_changed(self) -> Collection[tuple[ResourceType, str]]: ...


class Roles:
    """Keeps one broker's replicas in line with the metadata. Call `publish_in_steps` for each
    delta, with `create_later` and `retry_waiting_logs` as tasks beside it."""

    def __init__(
        self,
        *,
        config: BrokerConfig,
        context: ReplicaContext,
        log_directory: LogDirectory,
        checkpoints: Checkpoints,
        partitions: LocalPartitions,
        fetchers: Fetchers,
        throttles: Sequence[LeaderThrottle | FollowerThrottle],
    ) -> None:
        self.image: MetadataImage = images.EMPTY
        """The most recently published image."""
        self.is_abandoned = False
        self._me = config.node_id
        self._config = config
        self._context = context
        self._log_directory = log_directory
        self._checkpoints = checkpoints
        self._partitions = partitions
        self._fetchers = fetchers
        self._throttles = throttles
        self._pending_partitions = PendingPartitions()
        self._configs = TopicConfigs(config.node_id, config.topic_defaults)
        self._recently_fenced = RecentlyFenced(context.clock)
        self._registration: _Registration | None = None
        """The registration under which the replicas have their roles, or None while they have
        none."""

    @property
    def has_registration(self) -> bool:
        """Whether the last image contained this process's registration. Images without it create
        and delete nothing."""
        return self._registration is not None

    def fetch_epoch(self) -> Offset:
        """The broker epoch to use in fetches. A new epoch is not used until the logs are checked,
        or a leader could add a replica to the ISR on the strength of a log that is about to be set
        aside."""
        return NO_BROKER_EPOCH if self._registration is None else self._registration.broker_epoch

    def partition(self, topic: str, partition: int) -> Partition | None:
        """This broker's replica of a partition, in any role; None if there is none.

        A deleted topic's replica does not count, even if a large change has not dropped it yet,
        because it would receive the records meant for a new topic with the same name.
        """
        replica = self._partitions.get(topic, partition)
        if replica is None or replica.topic_id != self.image.topics.by_name.get(topic):
            return None
        return replica

    def topic_config(self, name: str) -> TopicConfig:
        """The present configuration of a topic."""
        return self._configs.get(name, self.image)

    def recently_fenced(self) -> tuple[NodeId, ...]:
        """Brokers that were fenced within the last seconds, ordered by id."""
        return self._recently_fenced.broker_ids(self.image)

    def publish_in_steps(self, delta: TopicsDelta, image: MetadataImage) -> Steps:
        """Apply the image, step by step. After the last step, partitions have their new roles.

        Requests may be served between the steps. A partition whose step has not run yet behaves as
        if the broker had not received the image. The next image has to wait for the last step.

        The new partitions of a large decision are created later (`PendingPartitions`); until then
        clients are told that they have no leader.
        """
        if delta.brokers_changed:
            self._recently_fenced.on_metadata(self.image, image)
        previous_image = self.image
        self.image = image
        self._context.is_expiry_paused = pause.is_paused(image)
        for throttle in self._throttles:
            throttle.image = image
            if delta.configs_changed or delta.topics_removed:
                throttle.on_configs_changed()
        registration = self._registration_in(image)
        if self.has_registration and registration != self._registration:
            self._suspend()
        if delta.brokers_changed or not self.has_registration:
            self._context.active_brokers = {
                broker.broker_id: broker.broker_epoch
                for broker in image.brokers.values()
                if broker.active
            }
            self._context.active_brokers_changed.set()
        if registration is None:
            return
        self._checkpoints.on_active_brokers(self._context.active_brokers)
        self._partitions.identify(image)
        self._log_directory.history.compare(registration.history_id, image.assignment_counts)
        if self.has_registration:
            for _ in self._apply_delta(delta, previous_image):
                yield
                if self.is_abandoned:
                    return
        else:
            self._apply_first_image(registration)
        self._release_unused()
        self._follow_history()

    def abandon(self) -> None:
        """Stop all replicas for good, because the disk has failed. No replica gets a role again,
        and no log is flushed."""
        self.is_abandoned = True
        self._revoke_roles()

    def _registration_in(self, image: MetadataImage) -> _Registration | None:
        """Return this process's current registration, or None if the image lacks it."""
        broker = image.brokers.get(self._me)
        if (
            broker is None
            or broker.broker_epoch != self._context.session.broker_epoch
            or self.is_abandoned
        ):
            return None
        return _Registration(broker.broker_epoch, broker.history_id)

    def _suspend(self) -> None:
        _log.warning("this broker's registration has changed: its replicas will be checked again")
        self._revoke_roles()

    def _revoke_roles(self) -> None:
        self._registration = None
        self._checkpoints.suspend()
        self._partitions.suspend()

    def _apply_first_image(self, registration: _Registration) -> None:
        """Check all directories against the first image with a registration, and apply it.

        This is one step, so that nothing sees the replicas half checked. Unless the controllers
        were restored while it ran, the broker is fenced, so nobody waits for it.
        """
        self._registration = registration
        self._configs.update_defaults(self.image)
        topics = list(self.image.topics.by_id.values())
        self._partitions.loss_detector.check_all(topics)
        self._context.checkpoint_due.set()
        for _ in self._release_replicas(self._partitions.topics):
            pass
        for _ in self._assign_roles(topics, immediate_max=sys.maxsize):
            pass

    def _apply_delta(self, delta: TopicsDelta, previous_image: MetadataImage) -> Steps:
        changed_topics = list(delta.topics_changed.values())
        removed_topics = delta.topics_removed.values()
        yield from self._release_replicas(
            {topic.name: None for topic in (*removed_topics, *changed_topics)}
        )
        yield from self._assign_roles(changed_topics, previous_image)
        yield from self._reconfigure(delta.configs_changed)
        if delta.brokers_changed:
            self._fetchers.on_brokers(self.image)
            if (
                self._me in self._context.active_brokers
                and not previous_image.brokers[self._me].active
            ):
                yield from self._report_log_ends()

    def _report_log_ends(self) -> Steps:
        """Report the log ends of all leaderless partitions. Now that this broker is active, an
        operator may elect it, even though unfencing it changed none of these partitions."""
        for topic in self.image.topics.by_id.values():
            yield
            for partition in topic.partitions:
                if partition.leader == NO_NODE and self._me in partition.replicas:
                    yield
                    self._report_log_end(
                        _topic_partition(topic, partition), Assignment(topic.topic_id, partition)
                    )

    def _follow_history(self) -> None:
        """Let the registration's history prove deletions, once it accounts for all directories."""
        assert self._registration is not None, "only after `_apply_first_image`"
        history = self._log_directory.history
        if history.is_followed or self._partitions.are_all_checked:
            history.adopt(self._registration.history_id)

    def _assign_roles(
        self,
        topics: list[TopicImage],
        previous_image: MetadataImage = images.EMPTY,
        immediate_max: int = IMMEDIATE_CREATIONS_MAX,
    ) -> Steps:
        """Give this broker's partitions of these topics their roles, unless they already got them
        from the image `previous_image`."""
        assigned: list[AssignedPartition] = []
        for topic in topics:
            yield
            assigned += self._changed_partitions(topic, previous_image)
        leader_count = sum(partition.leader == self._me for _, partition in assigned)
        log = log_for_each(
            _log,
            len(assigned),
            "partitions changed",
            leading=leader_count,
            following=len(assigned) - leader_count,
        )
        assigned = self._defer_creations(assigned, immediate_max)
        for topic, partition in assigned:
            if partition.leader == self._me:
                yield
                self._assign_role(
                    _topic_partition(topic, partition), Assignment(topic.topic_id, partition), log
                )
        for topic, partition in assigned:
            if partition.leader != self._me:
                yield
                self._assign_role(
                    _topic_partition(topic, partition), Assignment(topic.topic_id, partition), log
                )

    def _changed_partitions(
        self, topic: TopicImage, previous_image: MetadataImage
    ) -> Iterator[AssignedPartition]:
        """This broker's partitions of the topic that differ from `previous_image`, or do not exist
        here."""
        previous_topic = previous_image.topics.by_id.get(topic.topic_id)
        previous_partitions = () if previous_topic is None else previous_topic.partitions
        for partition, previous_partition in zip_longest(topic.partitions, previous_partitions):
            if partition is None or self._me not in partition.replicas:
                continue
            if partition is not previous_partition or not self._partitions.has(topic, partition):
                yield topic, partition

    def _defer_creations(
        self, assignments: list[AssignedPartition], immediate_max: int
    ) -> list[AssignedPartition]:
        """Return the partitions that exist here or are created immediately, and queue the others in
        `PendingPartitions`."""
        missing = [assigned for assigned in assignments if not self._partitions.has(*assigned)]
        # Leaders first, because followers and producers are refused until those exist.
        missing.sort(key=lambda assigned: assigned[1].leader != self._me)
        new_names = [_topic_partition(*assigned) for assigned in missing]
        if len(new_names) <= immediate_max:
            return assignments
        deferred_names = frozenset(new_names[immediate_max:])
        self._pending_partitions.add(new_names[immediate_max:])
        return [
            assigned
            for assigned in assignments
            if _topic_partition(*assigned) not in deferred_names
        ]

    def _assign_role(self, name: TopicPartition, assignment: Assignment, log: LogLine) -> None:
        """Let a replica lead or follow. It is created if necessary."""
        partition = self._partitions.get_or_create(name, assignment, self.topic_config)
        if partition is None:
            if self._partitions.directory(name).state is State.ABSENT:
                self._pending_partitions.add([name])  # It waits for the reports of losses.
        elif assignment.partition.leader == self._me:
            self._make_leader(partition, assignment.partition, log)
        else:
            self._make_follower(partition, assignment.partition, log)
        if assignment.partition.leader == NO_NODE:
            self._report_log_end(name, assignment)

    def _report_log_end(self, name: TopicPartition, assignment: Assignment) -> None:
        """Report the end of a log that has no leader, if an election may depend on it."""
        if loss_verdict.is_end_needed(
            assignment.partition,
            is_active=self._me in self._context.active_brokers,
            has_lost_power=self._log_directory.last_use.has_lost_power,
        ):
            self._partitions.report_end(name, assignment, self.fetch_epoch())

    def _make_leader(self, partition: Partition, image: PartitionImage, log: LogLine) -> None:
        self._fetchers.unfollow(partition)
        if partition.leader_epoch != image.leader_epoch or partition.leader is None:
            log(
                "leading",
                partition=partition.name,
                leader_epoch=image.leader_epoch,
                isr=list(image.isr),
                end_offset=partition.log.end_offset,
                high_watermark=partition.high_watermark,
            )
        partition.become_leader(image)

    def _make_follower(self, partition: Partition, image: PartitionImage, log: LogLine) -> None:
        if partition.become_follower(image):
            log(
                "following",
                partition=partition.name,
                leader=image.leader,
                leader_epoch=image.leader_epoch,
                end_offset=partition.log.end_offset,
            )
            self._fetchers.follow(partition, image.leader, self.image)

    def _reconfigure(self, changed_resources: Collection[tuple[ResourceType, str]]) -> Steps:
        """Apply config changes for topics, or for the brokers, which supply every topic's
        defaults."""
        topics = [
            name for resource_type, name in changed_resources if resource_type is ResourceType.TOPIC
        ]
        if self._configs.affects_defaults(changed_resources):
            self._configs.update_defaults(self.image)
            topics = self._partitions.topics
        topics_with_new_min_isr: list[TopicImage] = []
        for name in topics:
            config = self._configs.get(name, self.image)
            has_new_min_isr = False
            for partition in self._partitions.of_topic(name):
                yield
                has_new_min_isr |= (
                    partition.config.min_insync_replicas != config.min_insync_replicas
                )
                partition.reconfigure(config)
            if has_new_min_isr and (topic := self.image.topics.named(name)) is not None:
                topics_with_new_min_isr.append(topic)
        # Leaders need the new min.insync.replicas.
        yield from self._assign_roles(topics_with_new_min_isr)

    def _release_replicas(self, topics: Iterable[str]) -> Steps:
        """Drop the replicas with these topic names that were deleted or reassigned."""
        names: list[TopicPartition] = []
        for topic in topics:
            yield
            names += self._partitions.unassigned(topic, self.image)
        log = log_for_each(_log, len(names), "replicas dropped")
        for name in names:
            yield
            self._partitions.release(name, self.image, log)

    def _release_unused(self) -> None:
        """Delete unused directories, or keep them as strays, wherever the image requires it. This
        also retries those that could not be renamed earlier."""
        verdicts = {
            name: self._partitions.decide(name, self.image) for name in self._partitions.unused()
        }
        names = [name for name, verdict in verdicts.items() if verdict.action in RELEASING]
        log = log_for_each(_log, len(names), "replicas dropped")
        for name in names:
            self._partitions.release(name, self.image, log)
            if self._partitions.assignment(name, self.image) is not None:
                # A new partition may have been waiting for the name.
                self._pending_partitions.add([name])

    # Partitions that are created or opened later.

    async def create_later(self) -> None:
        """Create queued partitions, until cancelled."""
        time_slices = TimeSlices()
        while True:
            await self._pending_partitions.wait()
            await self._checkpoints.losses_reported.wait()
            await time_slices.wait()
            self.create_next()

    def create_next(self) -> None:
        """Create the first partition of the queue, which must not be empty."""
        name = self._pending_partitions.pop()
        assignment = self._partitions.assignment(name, self.image)
        if self.has_registration and assignment is not None and self.partition(*name) is None:
            self._assign_role(name, assignment, _log.debug)

    async def retry_waiting_logs(self) -> None:
        """Create and open the logs that had to wait, mostly for disk space, until cancelled."""
        loop = asyncio.get_running_loop()
        reopen_at_s = loop.time()
        while True:
            await asyncio.sleep(maintenance.tick_s(self._config))
            self._context.check_shortages()
            if not self.has_registration:
                continue
            self.retry_creations()
            self._partitions.hand_over_offline(self.image)
            unopened = self._partitions.unused([State.NO_SPACE_TO_OPEN])
            if unopened and loop.time() >= reopen_at_s:
                for name in unopened:
                    await self._reopen(name)
                reopen_at_s = loop.time() + REOPEN_S

    def retry_creations(self) -> None:
        """Requeue the partitions that are waiting for disk space, or for their name to be freed."""
        self._pending_partitions.add(self._partitions.free_names())
        self._pending_partitions.add(self._partitions.unused([State.NO_SPACE_TO_CREATE]))

    async def _reopen(self, name: TopicPartition) -> None:
        if self._partitions.directory(name).state is not State.NO_SPACE_TO_OPEN:
            return  # It has become a stray while another log was opened.
        await self._partitions.reopen(name, self._config.topic_defaults)
        directory = self._partitions.directory(name)
        if directory.state is State.NO_SPACE_TO_OPEN or not self.has_registration:
            return
        assignment = self._partitions.assignment(name, self.image)
        if assignment is not None:
            self._partitions.loss_detector.check(name, assignment)
            self._assign_role(name, assignment, _log.info)
        self._release_unused()
        self._follow_history()


def _topic_partition(topic: TopicImage, image: PartitionImage) -> TopicPartition:
    return TopicPartition(topic.name, image.partition)
