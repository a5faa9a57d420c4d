"""Creates the parts of a broker, connects them, and starts and stops them in order.

Start:  load replicas ─▶ follow metadata ─▶ register ─▶ the image includes the registration, so
        replicas take their roles ─▶ unfenced ─▶ the image shows the broker as unfenced
        ─▶ create the initial topics ─▶ ready for requests
Stop:   controlled shutdown moves leadership away ─▶ flush logs ─▶ record the clean shutdown

Files, time and connections are arguments, so that the simulator runs this same class. Put every
rule about the order of the parts here, where the simulator can see it, and not in `app`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from functools import partial
from typing import Protocol

from broker import peers
from broker.advanced_clock import AdvancedClock
from broker.agreed_time import AgreedTime
from broker.api.context import BrokerServices
from broker.api.list_offsets import offset_for_consumer
from broker.control import initial_topics
from broker.control.check_ins import CheckIns
from broker.control.directory_guard import DirectoryGuard
from broker.control.dynamic_config import DynamicConfigPublisher
from broker.control.isr import AlterPartitionManager
from broker.control.losses import LossReports
from broker.control.producer_ids import ProducerIds
from broker.control.publications import AppliedMetadata, Publications
from broker.control.session import BrokerSession, Registration, SessionConfig
from broker.data_clock import DataClock
from broker.groups.coordinator import GroupCoordinator
from broker.long_work import LongWork
from broker.quotas.clients import ClientQuotas
from broker.quotas.connections import ConnectionQuotas
from broker.quotas.rate import Windows
from broker.replica import link
from broker.replica.disk_watch import DiskWatch
from broker.replica.manager import ReplicaManager
from broker.shares.partition_manager import SharePartitions
from broker.transactions.wiring import Transactions
from klamm import node
from klamm.common.clock import Clock, RunningClock
from klamm.common.errors import UnknownRecordError
from klamm.common.ids import NO_NODE, OffsetAndEpoch, TopicId, random_uuid
from klamm.config.broker import BrokerConfig
from klamm.controller_client.client import ControllerClient
from klamm.directory import DataDirectory
from klamm.faults.messages import AdvanceTime
from klamm.metadata.access import ScramUser
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.records import Endpoint
from klamm.security.acls import Authorizer
from klamm.storage.files import Files
from klamm.telemetry import metrics
from klamm.v1.quorum_pb2 import Caller

HEARTBEATS_PER_SESSION = 4
"""The session timeout that the broker assumes, as a number of heartbeat intervals."""

UNREACHABLE_MS_MAX = 1_000
"""How long a controlled shutdown waits if no controller answers."""


class Link(link.Link, peers.Link, Protocol):
    """A connection to another broker, for fetches and for other requests."""


class Follower(Protocol):
    """Fetches the metadata log; see `MetadataFollower`."""

    snapshot_progress_bytes: int
    divergence: str

    @property
    def lag(self) -> int: ...

    async def run(self) -> None: ...


class NewFollower(Protocol):
    def __call__(
        self, loader: MetadataLoader, *, wait_applied: Callable[[], Awaitable[None]]
    ) -> Follower: ...


class Broker:
    """The parts of one broker, and their tasks. Call `load`, `start` and `wait_ready` in this
    order, and `shut_down` and `close` at the end."""

    def __init__(
        self,
        config: BrokerConfig,
        directory: DataDirectory,
        *,
        files: Files,
        clock: RunningClock,
        boot_id: str,
        client: ControllerClient,
        new_follower: NewFollower,
        connect: Callable[[str, int], Awaitable[Link]] | None = None,
    ) -> None:
        """Create the parts. Nothing runs yet.

        Args:
            clock: The broker keeps it running.
            boot_id: Changes whenever unflushed writes to the directory may have been lost.
            client: Calls the controllers. The caller closes it.
            new_follower: Creates the part that passes the metadata log to a loader.
            connect: Opens connections to other brokers; by default over TCP.
        """
        self.tasks: list[asyncio.Task[None]] = []
        """Tasks that run as long as the broker does; if one ends, the broker stops."""
        self.on_users_deleted: Callable[[set[ScramUser]], None] = lambda _: None
        self._config = config
        self._directory = directory
        self._clock = clock
        self._client = client
        # A lease must expire even while this process is paused.
        self.session = self._new_session(clock.system_clock)
        self._alter_partition = AlterPartitionManager(
            client, config.node_id, self.session, self._topic_name
        )
        self._losses = LossReports(client, config.node_id, self.session, self._on_losses_received)
        self._producer_ids = ProducerIds(client, config.node_id, self.session)
        agreed_time = AgreedTime()
        self._data_clock = DataClock(clock.system_clock, agreed_time)
        caller = Caller(cluster_id=config.cluster_id, node_id=config.node_id, receiver_id=NO_NODE)
        self._check_ins = CheckIns(
            client,
            caller,
            clock.system_clock,
            agreed_time,
            self._claim,
            ignores_acls=config.authorizer is None,
        )
        self.replicas: ReplicaManager = ReplicaManager(
            config=config,
            files=files,
            directory=directory.path,
            clock=clock,
            alter_partition=self._alter_partition,
            losses=self._losses,
            session=self.session,
            connect=connect,
            boot_id=boot_id,
            data_clock=self._data_clock,
        )
        self._disk_watch = DiskWatch(files, directory.path, abandon=self.replicas.roles.abandon)
        self._advanced_clock = AdvancedClock(clock, self._data_clock)
        self.groups = GroupCoordinator(config, self.replicas, self._advanced_clock, connect)
        self._transactions = Transactions(
            config, self.replicas, self.groups, self._producer_ids, self._advanced_clock, connect
        )
        self._long_work = LongWork()
        find_offset = partial(offset_for_consumer, self._long_work)
        self.shares = SharePartitions(
            config, self.replicas, self.groups, self._advanced_clock, find_offset, connect
        )
        windows = Windows(config.quota_window_num, 1_000 * config.quota_window_size_seconds)
        self._client_quotas = ClientQuotas(windows)
        self.connection_quotas = ConnectionQuotas(windows)
        self._directory_guard: DirectoryGuard = DirectoryGuard(client, directory, self.replicas)
        self._dynamic_config = DynamicConfigPublisher(config)
        self._publications = Publications()
        self.loader = MetadataLoader((self,))
        self.follower = new_follower(self.loader, wait_applied=self._publications.wait_complete)
        self._unfenced_in_image = asyncio.Event()
        """Set once the metadata image shows this process's registration as unfenced."""

    def _new_session(self, clock: Clock) -> BrokerSession:
        config = self._config
        return BrokerSession(
            self._client,
            SessionConfig(
                heartbeat_interval_ms=config.broker_heartbeat_interval_ms,
                session_timeout_ms=HEARTBEATS_PER_SESSION * config.broker_heartbeat_interval_ms,
                registration_timeout_ms=config.initial_broker_registration_timeout_ms,
                fast_failover=config.fast_failover_enable,
            ),
            clock,
            # The parts that these call do not exist yet, because they need the session.
            register=lambda *arguments: self._directory_guard.register(*arguments),
            on_lease=lambda: self.replicas.on_lease(),
            wants_fence=lambda: self.replicas.is_disk_hanging(),
            on_registered=self._on_registered,
            on_fenced_changed=metrics.BROKER_FENCED.set,
            metadata_step_count=self._metadata_step_count,
        )

    # ── Start ─────────────────────────────────────────────────────────────────────────────────

    async def load(self) -> None:
        """Open the logs.

        Raises:
            StartError: The directory or a partition cannot be used.
        """
        self.start_task("clock", self._clock.run())
        await self.replicas.load()

    def start(self, endpoints: tuple[Endpoint, ...]) -> None:
        """Start registering with these endpoints, and all other work, in the background."""
        registration = Registration(
            cluster_id=self._config.cluster_id,
            broker_id=self._config.node_id,
            incarnation_id=random_uuid(),
            endpoints=endpoints,
            rack=self._config.broker_rack,
            directory_id=self._directory.directory_id,
            previous_broker_epoch=self.replicas.previous_broker_epoch,
        )
        self.start_task("metadata follower", self._follow_metadata())
        self.start_task("check-ins", self._check_ins.run())
        self.start_task("publications", self._publications.run())
        self.start_task("replicas", self.replicas.run())
        self.start_task("groups", self.groups.run())
        self.start_task("transactions", self._transactions.coordinator.run())
        self.start_task("alter partition", self._alter_partition.run())
        self.start_task("loss reports", self._losses.run())
        self.start_task("session", self._run_session(registration))
        self.start_task(
            "directory guard", self._directory_guard.run(lambda: self.session.connected)
        )
        self.start_task("disk watch", self._disk_watch.run())

    def start_task(self, name: str, task: Coroutine[object, object, None]) -> None:
        """Add to `tasks`."""
        self.tasks.append(asyncio.create_task(task, name=name))

    async def _run_session(self, registration: Registration) -> None:
        await self.session.register(registration)
        await self.session.run()

    async def _follow_metadata(self) -> None:
        try:
            await self.follower.run()
        except UnknownRecordError:
            # The record may come from controllers that lost their data and started a new log. If
            # so, report that instead.
            await self._directory_guard.check()
            raise

    async def wait_ready(self) -> BrokerServices:
        """Wait until the broker is unfenced, and create the initial topics. Returns what request
        handlers need.

        Raises:
            StartError: An initial topic cannot be created.
        """
        await self.session.wait_unfenced()
        # The heartbeat response can arrive before the record that unfences this broker. Until that
        # record is applied, Metadata responses would omit this broker, and clients fail on an empty
        # broker list.
        await self._unfenced_in_image.wait()
        await initial_topics.create(
            self._config.create_topics,
            self._client,
            self.loader,
            self._config.initial_broker_registration_timeout_ms,
            min_brokers=self._config.create_topics_min_brokers,
        )
        authorizer = None
        if self._config.authorizer is not None:
            authorizer = Authorizer(self._config.authorizer, lambda: self.loader.image.acls)
        return BrokerServices(
            config=self._config,
            metadata=AppliedMetadata(self.loader, self._publications),
            replicas=self.replicas,
            controllers=self._client,
            producer_ids=self._producer_ids,
            groups=self.groups,
            shares=self.shares,
            transactions=self._transactions,
            clock=self._clock,
            quotas=self._client_quotas,
            long_work=self._long_work,
            authorizer=authorizer,
        )

    # ── Metadata ──────────────────────────────────────────────────────────────────────────────

    def publish(self, delta: MetadataDelta, image: MetadataImage) -> None:
        """Apply a metadata change to every part of the broker, in steps if it is large."""
        if delta.users_deleted:
            self.on_users_deleted(delta.users_deleted)
        self._publications.add(self._publish_in_steps(delta, image))

    def _publish_in_steps(self, delta: MetadataDelta, image: MetadataImage) -> Iterator[None]:
        self._directory_guard.publish(delta, image)
        self._dynamic_config.publish(delta, image)
        yield from self.replicas.roles.publish_in_steps(delta, image)
        self.groups.publish(delta, image)
        self._transactions.coordinator.publish(delta, image)
        self._client_quotas.publish(delta, image)
        self.connection_quotas.publish(delta, image)
        registration = image.brokers.get(self._config.node_id)
        for record in delta.unregistered:
            if record.broker_id == self._config.node_id:
                self.session.on_unregistered(record.broker_epoch)
        if registration is None:
            self.session.on_missing_from_image()
        elif registration.broker_epoch == self.session.broker_epoch and not registration.fenced:
            self._unfenced_in_image.set()
        # Do this last: reporting the applied offset can activate a lease, which is only safe once
        # the replicas have their new roles.
        self.session.on_applied(image.provenance.offset)

    def _on_registered(self) -> None:
        """Apply the current metadata again, now that the broker epoch is known.

        Replicas take their roles only once the metadata contains this process's registration, which
        is recognized by its broker epoch. If that metadata arrived before the registration
        response, the epoch was still unknown, so the metadata was ignored.
        """
        self._publications.add(self._republish(self.loader.image))
        self._producer_ids.prefetch()

    def _republish(self, image: MetadataImage) -> Iterator[None]:
        yield from self.replicas.roles.publish_in_steps(MetadataDelta(image), image)
        self.groups.partitions.on_metadata_change(image)
        self._transactions.coordinator.partitions.on_metadata_change(image)

    def _claim(self) -> OffsetAndEpoch | None:
        """Once a leader with another log is elected, a claim could only hinder its successors."""
        return None if self.follower.divergence else self.loader.end

    def update_gauges(self) -> None:
        """Update the metrics. Called before they are scraped."""
        self.replicas.update_gauges()
        expiry_ms = self._data_clock.expiry_ms()
        self._check_ins.update_gauges(max(0, self._data_clock.stamp_ms() - expiry_ms))

    def _metadata_step_count(self) -> int:
        return self._publications.step_count + self.follower.snapshot_progress_bytes

    def _on_losses_received(self) -> None:
        self.replicas.checkpoints.on_losses_received()

    def _topic_name(self, topic_id: TopicId) -> str:
        """Return a topic's name, or its id if the topic was deleted."""
        topic = self.loader.image.topics.by_id.get(topic_id)
        return str(topic_id) if topic is None else topic.name

    # ── Time that a test adds ─────────────────────────────────────────────────────────────────

    async def advance_time(self, command: AdvanceTime) -> None:
        """Move time forward for a test, and run the timeouts and retention that become due.

        A broker that has just started is also told about time that the test added earlier. It makes
        its logs that much older, but does not run the coordinators' timeouts, because other brokers
        were the coordinators at the time.
        """
        self._advanced_clock.added_to_data = command.stored
        self._advanced_clock.added_to_timers = command.clients
        if (by_ms := command.by_ms) is None:
            await self.replicas.make_older(command.stored.since)
            return
        await self.shares.expire()
        await self.groups.expire_now()
        await self._transactions.coordinator.expire_now()
        if by_ms:
            await self.replicas.make_older(lambda _: by_ms)

    # ── Stop ──────────────────────────────────────────────────────────────────────────────────

    async def shut_down(self) -> bool:
        """Request a controlled shutdown. Returns whether leadership has moved to other brokers."""
        timeout_ms = self._config.controlled_shutdown_timeout_ms
        return await self.session.shut_down(timeout_ms, UNREACHABLE_MS_MAX)

    async def close(self) -> None:
        """Stop everything and flush the logs. Stop passing requests to the handlers first. Safe in
        any state, even after a failed `load`."""
        await node.cancel_and_wait(self.tasks)
        self.shares.close()
        self.groups.partitions.close()
        await self._transactions.close()
        await self.replicas.stop()
        await self._producer_ids.close()
