"""A cluster of local processes for synchronous code.

    the test's thread ──▶ Cluster ──▶ an event loop in another thread ──▶ LocalCluster ──▶ processes
                             └──▶ confluent-kafka: produces records

Every call has a time-out. Its error message describes the state of the cluster.

Long because all operations of a test are methods of one object.
"""

import asyncio
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from operator import attrgetter
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

from klamm.admin import configs, groups, history
from klamm.admin.controllers import all_pages
from klamm.admin.kafka import Producer
from klamm.admin.kafka_client import CoordinatorType, KafkaClient
from klamm.admin.records import StoredRecord
from klamm.cluster import credentials
from klamm.cluster.cluster import LocalCluster
from klamm.cluster.fault_service import InjectedFault
from klamm.cluster.layout import controller_name
from klamm.cluster.network import CLIENTS
from klamm.common.config.initial_topics import parse_topics
from klamm.common.config.listeners import parse_address
from klamm.common.config.security import LinkSecurity
from klamm.common.controller_client.client import ControllerClient
from klamm.common.errors import ApiError, CommitUnknownError, ErrorCode, KlammError
from klamm.common.faults.added_time import ADDED_MS_MAX
from klamm.common.faults.fault import (
    OBSERVER,
    RESPONSE_LATE,
    TEST_PRODUCER,
    Fault,
    check_known,
)
from klamm.common.rpc.transport import Transport
from klamm.testing.faults import RequestFault
from klamm.testing.records import FIELDS, read_topic, selected
from klamm.testing.reset import remove_all
from klamm.v1 import admin_pb2, metadata_pb2

Answer = TypeVar("Answer")

TIMEOUT_S = 30.0
"""The time-out of each call, unless it has an argument for it."""

POLL_S = 0.02
"""Between two checks of a condition."""

READ_S = 2.0
"""After this time without a response, `records` asks again who leads: a broker may be paused."""

TIMELINE_MS = 5_000
"""How long `timeline` waits for a controller. A failed test may have killed them."""

CLEAN_UP_S = 3.0
"""The time in which nodes are stopped that run already when `start` is interrupted."""

LAG_MS = "3000"
"""A follower that is cut off leaves the ISR after this time. Kafka's default of 30 s is too long
for tests."""

INDENT = "\n" + 14 * " "
"""Before the results of a decision, in the timeline."""


@dataclass(frozen=True, slots=True)
class Group:
    """A consumer group."""

    state: str
    """stable, empty, preparing_rebalancing, completing_rebalancing, assigning, reconciling."""
    members: int
    lag: int
    """Records in its partitions beyond its committed offsets, without deleted ones."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedRecord:
    """A record that a share group has not finished."""

    topic: str
    partition: int
    offset: int
    state: str
    """acquired, available, or archiving."""
    deliveries: int
    client_id: str = ""
    """Of the member that has acquired it."""


class Cluster:
    """Runs local nodes, named controller-1, controller-2, …, broker-1, broker-2, …

    All methods may raise:
        CommandError: There is no node of that name.
        TimeoutError: The time-out is exceeded.
    """

    def __init__(
        self,
        *,
        controllers: int = 1,
        brokers: int = 1,
        config: Mapping[str, str] | None = None,
        topics: str = "",
        secure: bool = False,
        directory: Path | None = None,
        base_port: int | None = 0,
    ) -> None:
        """
        Args:
            controllers: With three, the cluster survives the loss of one.
            brokers: With three, topics have three replicas by default, and survive the loss of one.
            config: Kafka's configuration keys, for every node.
            topics: Topics that exist from the start, and again after `reset`, without records:
                NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY],…
            secure: TLS on every port, and ACLs. Clients need `client_settings`.
            directory: For data and logs; None for a temporary one, which `close` deletes.
            base_port: The first port. 0 for any free ones; None for 9092, if it is free.
        """
        self._controllers, self._brokers = controllers, brokers
        self._secure, self._base_port = secure, base_port
        self._topics = topics
        self._config = {"replica.lag.time.max.ms": LAG_MS, **(config or {})}
        self._temporary = None if directory else tempfile.TemporaryDirectory(prefix="klamm-")
        self._directory = directory or Path(self._temporary.name if self._temporary else "")
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        self._cluster: LocalCluster | None = None
        self._queries: ControllerClient | None = None
        """Stays connected. Changes need new clients: this one may know a leader that is dead."""
        self._done: list[tuple[float, str]] = []
        """What was done to nodes, with the time in seconds since the Unix epoch."""
        self._faults: list[InjectedFault] = []
        """Those since the last `reset`."""
        self._groups: dict[str, Group] = {}
        """The latest states that `group` has returned, for error messages."""

    def start(self) -> Self:
        """Start all nodes, and return when they are ready."""
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="klamm", daemon=True)
        self._thread.start()
        is_cleaned_up = threading.Event()

        async def opened() -> LocalCluster:
            cluster = LocalCluster.open(
                self._directory,
                controllers=self._controllers,
                brokers=self._brokers,
                base_port=self._base_port,
                overrides=self._config,
                topics=self._topics,
                secure=self._secure,
                can_cut=True,
            )
            try:
                await cluster.start()
            except BaseException:
                await cluster.close()
                is_cleaned_up.set()
                raise
            return cluster

        try:
            self._cluster = self._run(opened(), 2 * TIMEOUT_S)
        except KeyboardInterrupt:
            is_cleaned_up.wait(CLEAN_UP_S)
            self.close()
            raise
        except BaseException:
            self.close()
            raise
        return self

    def close(self) -> None:
        """Stop all nodes. Also works if the cluster has not been started, or is closed already."""
        if self._queries is not None:
            self._run(self._queries.close())
            self._queries = None
        if self._cluster is not None:
            self._run(self._cluster.close(), 2 * TIMEOUT_S)
            self._cluster = None
        if self._loop is not None and self._thread is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()
            self._loop = self._thread = None
        if self._temporary is not None:
            self._temporary.cleanup()

    @classmethod
    def attach(cls, cluster: LocalCluster, loop: asyncio.AbstractEventLoop) -> Self:
        """The same interface for a cluster that this process runs in `loop`, in another thread. It
        must not be started or closed here."""
        found = cls(directory=cluster.layout.directory)
        found._cluster, found._loop = cluster, loop
        return found

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    # ── addresses ────────────────────────────────────────────────────────────────────────────

    @property
    def bootstrap_servers(self) -> str:
        """Addresses for Kafka clients: host:port,…"""
        return self._local.bootstrap_servers

    @property
    def client_settings(self) -> dict[str, str]:
        """The configuration for clients of confluent-kafka: `Producer(kafka.client_settings)`.

        For a secure cluster it has the names of PEM files, which other clients can read, too: the
        administrator's certificate, and that of the trusted authority.
        """
        return dict(credentials.client_settings(self._directory, self.bootstrap_servers))

    @property
    def controllers(self) -> list[str]:
        """The names of the controllers."""
        return [controller.name for controller in self._local.layout.controllers]

    @property
    def nodes(self) -> dict[str, str]:
        """The name of each node, and whether it is running, paused or down."""
        return {name: node.state for name, node in self._local.nodes.items()}

    @property
    def brokers(self) -> list[str]:
        """The names of the brokers."""
        return [broker.name for broker in self._local.layout.brokers]

    def log(self, node: str) -> str:
        """The log output of a node."""
        return self._local.node(node).log_file.read_text(errors="replace")

    # ── faults of nodes ──────────────────────────────────────────────────────────────────────

    def kill(self, node: str) -> None:
        """Kill a node, as `kill -9` does."""
        self._do(node, "killed", self._local.kill(node))

    def stop(self, node: str) -> None:
        """Stop a node in order. A broker does a controlled shutdown."""
        self._do(node, "stopped", self._local.stop_node(node))

    def start_node(self, node: str) -> None:
        """Start a node that is down, and return when it is ready."""
        self._do(node, "started", self._local.start_node(node))

    def restart(self, node: str) -> None:
        """Stop a node in order, and start it again."""
        self.stop(node)
        self.start_node(node)

    def pause(self, node: str) -> None:
        """Pause a node's process with SIGSTOP: its connections stay open, but it does not
        respond."""
        self._local.pause(node)
        self._note(f"{node} paused")

    def resume(self, node: str) -> None:
        """Let a paused node continue."""
        self._local.resume(node)
        self._note(f"{node} resumed")

    @contextmanager
    def killed(self, node: str) -> Iterator[None]:
        """Kill `node` for the block, and start it again at the end."""
        self.kill(node)
        try:
            yield
        finally:
            self.start_node(node)

    @contextmanager
    def stopped(self, node: str) -> Iterator[None]:
        """Stop `node` in order for the block, and start it again at the end."""
        self.stop(node)
        try:
            yield
        finally:
            self.start_node(node)

    @contextmanager
    def paused(self, node: str) -> Iterator[None]:
        """Pause `node` for the block."""
        self.pause(node)
        try:
            yield
        finally:
            self.resume(node)

    # ── time ─────────────────────────────────────────────────────────────────────────────────

    def advance(
        self,
        *,
        days: float = 0,
        hours: float = 0,
        minutes: float = 0,
        seconds: float = 0,
        clients: bool = False,
    ) -> None:
        """Make everything older that brokers have stored, as if this time had passed. Returns when
        they have done what is due: retention, compaction, and the expiry of committed offsets,
        producer ids and transactional ids. What is stored later is new. Several calls add up.

        Args:
            days: The time is the sum of these four.
            hours: See `days`.
            minutes: See `days`.
            seconds: See `days`.
            clients: Let it also pass for what clients have begun: sessions of group members,
                rebalances and transactions can time out.

        Raises:
            ValueError: The time is not positive, or longer than a hundred years.
        """
        by_ms = 1_000 * (seconds + 60 * (minutes + 60 * (hours + 24 * days)))
        if not 1 <= by_ms <= ADDED_MS_MAX:
            raise ValueError(f"the time must be 1 ms to 36,500 days, is {by_ms / 1_000:g} s")
        self._run(self._local.faults.advance(int(by_ms), clients=clients), 2 * TIMEOUT_S)
        passed = timedelta(milliseconds=int(by_ms))
        self._note(f"{passed} passed for {'clients and ' * clients}what is stored")

    # ── faults of requests and the network ───────────────────────────────────────────────────

    def fault(
        self,
        api: str | None = None,
        *,
        then: str,
        topic: str | None = None,
        partition: int | None = None,
        group: str | None = None,
        transactional_id: str | None = None,
        client_id: str | None = None,
        node: str | None = None,
        delay_ms: int | None = None,
        after: int = 0,
        times: int | None = 1,
    ) -> RequestFault:
        """Let the next requests of clients fail that match all arguments. Only those count that a
        broker would handle: with the necessary rights, at the leader or coordinator, or for Fetch
        at a follower. `records`, `group` and `coordinator` are not affected.

        Args:
            api: Kafka's name of the API: "Produce", "Fetch", "OffsetCommit", … None stands for all.
            then: What happens. "request lost": the connection is closed, and the request is not
                handled. "response lost": the request is handled, then the connection is closed.
                "request held", "response held": it waits for `release`. "request late", "response
                late": it waits for `delay_ms`. "broker killed": the request is handled, then its
                broker is killed. Or Kafka's name of an error, as "NOT_LEADER_OR_FOLLOWER", for
                everything in the request that matches; the rest is handled.
            topic: The topic's name.
            partition: The number of a partition.
            group: The id of a consumer group.
            transactional_id: The producer's `transactional.id`.
            client_id: The client's `client.id`.
            node: The name of a broker.
            delay_ms: For "request late" and "response late".
            after: So many matching requests are handled as usual first.
            times: How many requests are affected, in the whole cluster; None for all.

        Raises:
            ValueError: An argument is invalid. The message lists what there is.
        """
        fault = Fault(
            api=api,
            topic=topic,
            partition=partition,
            group=group,
            transactional_id=transactional_id,
            client_id=client_id,
            node=node,
            then=then,
            delay_ms=delay_ms,
            after=after,
            times=times,
        )
        self._check_places(fault)
        injected = self._run(self._local.faults.add(fault))
        self._faults.append(injected)
        self._note(f"fault set: {fault}")
        return RequestFault(injected, self._local.faults, self._run, self.until)

    def _check_places(self, fault: Fault) -> None:
        """Raises: InvalidFaultError: There is no such broker, topic or partition."""
        if fault.node is not None:
            check_known("node", fault.node, self.brokers)
        if fault.topic is not None and fault.api != "CreateTopics":
            partitions = {topic.name: len(topic.partitions) for topic in self.topics()}
            check_known("topic", fault.topic, partitions)
            if fault.partition is not None:
                check_known("partition", fault.partition, range(partitions[fault.topic]))

    def refuse(self, api: str, error: str, times: int = 1) -> RequestFault:
        """Short for `fault(api, then=error, times=times)`."""
        return self.fault(api, then=error, times=times)

    @contextmanager
    def slow(self, *brokers: str, ms: int) -> Iterator[None]:
        """Delay the responses of brokers to clients for the block. No name stands for all
        brokers."""
        with ExitStack() as faults:
            for broker in brokers or (None,):
                late = self.fault(then=RESPONSE_LATE, delay_ms=ms, node=broker, times=None)
                faults.enter_context(late)
            yield

    @contextmanager
    def cut(self, node: str, *others: str) -> Iterator[None]:
        """Simulate a network partition between a node and others for the block. Their messages are
        delayed until its end.

        Args:
            node: The name of a node.
            others: Names of nodes, or "clients". By default all of them, so that another broker or
                controller takes over.
        """
        whom = ", ".join(others) or "all"
        if not others:
            others = tuple(name for name in self._local.nodes if name != node)
            others += (CLIENTS,) if node in self.brokers else ()
        for name in (node, *others):
            if name != CLIENTS:
                self._local.node(name)  # Raises CommandError if there is no such node.
        network, controllers = self._local.network, self.controllers
        self._run(network.cut(node, others, controllers))
        self._note(f"{node} cut off from {whom}")
        try:
            yield
        finally:
            self._run(network.join(node, others, controllers))
            self._note(f"{node} connected again with {whom}")

    def heal(self) -> None:
        """End all faults of requests and of the network. Then start nodes that are down, and resume
        paused ones."""
        self._run(self._local.network.join_all())
        self._run(self._local.faults.clear())
        for name, node in self._local.nodes.items():
            if not node.running:
                self.start_node(name)
            elif node.paused:
                self.resume(name)

    def reset(self) -> None:
        """Return to the initial state: all nodes run, and there are no topics, consumer groups,
        transactional ids, users, ACLs, quotas, or changed configs. The cluster's initial `topics`
        exist again, without records. Close your clients first: one that still runs can create its
        topics and groups again."""
        self.heal()
        layout, security = self._local.layout, self._security()
        self._ask(lambda client: remove_all(client, layout, security, TIMEOUT_S))
        self._groups.clear()
        self._faults = [fault for fault in self._faults if fault.outlives_clear]
        self._local.faults.noticed.clear()
        for topic in parse_topics(self._topics):
            policy = (
                {} if topic.cleanup_policy is None else {"cleanup_policy": topic.cleanup_policy}
            )
            self.create_topic(
                topic.name, partitions=topic.partitions, replicas=topic.replicas, **policy
            )

    # ── topics and records ───────────────────────────────────────────────────────────────────

    def create_topic(
        self, /, name: str, *, partitions: int = 1, replicas: int = -1, **config: str | int
    ) -> None:
        """Create a topic, and wait until its partitions have leaders.

        Args:
            name: The topic's name.
            partitions: The number of partitions.
            replicas: -1 stands for three, or the number of brokers if there are fewer.
            config: Kafka's configuration keys with `_` for `.`: `min_insync_replicas=2`.

        Raises:
            ApiError: Kafka's errors: TOPIC_ALREADY_EXISTS, INVALID_CONFIG, …
        """
        new = admin_pb2.NewTopic(
            name=name,
            num_partitions=partitions,
            replication_factor=replicas,
            configs={key.replace("_", "."): str(value) for key, value in config.items()},
        )
        request = admin_pb2.CreateTopicsRequest(topics=[new])
        try:
            results = [*self._ask(lambda client: client.create_topics(request)).results]
        except CommitUnknownError:  # The controller was replaced, and may have created the topic.
            again = self._ask(lambda client: client.create_topics(request)).results
            results = [
                result for result in again if result.error_code != ErrorCode.TOPIC_ALREADY_EXISTS
            ]
        for result in results:
            if result.error_code:
                raise ApiError(ErrorCode(result.error_code), result.error_message)
        self.until(lambda: self._is_led(name), f"leaders of {name}")

    def delete_topics(self, *names: str) -> None:
        """Delete topics. Raises: ApiError: UNKNOWN_TOPIC_OR_PARTITION."""
        topics = [admin_pb2.TopicReference(name=name) for name in names]
        request = admin_pb2.DeleteTopicsRequest(topics=topics)
        for result in self._ask(lambda client: client.delete_topics(request)).results:
            if result.error_code:
                raise ApiError(ErrorCode(result.error_code), result.error_message)

    def topics(self, *names: str) -> list[metadata_pb2.Topic]:
        """Topics with leaders, replicas and ISRs. No name stands for all topics."""
        request = metadata_pb2.DescribeTopicsRequest(names=names)

        async def describe() -> list[metadata_pb2.Topic]:
            self._queries = self._queries or self._client()
            return list((await all_pages(self._queries.describe_topics, request, 30_000)).topics)

        return self._run(describe())

    def leader(self, topic: str, partition: int = 0) -> str:
        """The name of the broker that leads a partition. Waits until there is one."""
        self.until(lambda: self._is_led(topic), f"leaders of {topic}")
        (found,) = self.topics(topic)
        return f"broker-{found.partitions[partition].leader_id}"

    def active_controller(self) -> str:
        """The name of the active controller. Waits until there is one."""
        # A controller that is cut off cannot respond, so the client asks the next one.
        request = metadata_pb2.DescribeClusterRequest()
        header = self._ask(lambda client: client.describe_cluster(request)).header
        return controller_name(header.leader_id)

    def configure_group(self, /, name: str, **config: str | int) -> None:
        """Set configs of a consumer group or share group, which need not exist.

        Args:
            name: The group's id.
            config: Kafka's configuration keys with `_` for `.`: `share_delivery_count_limit=2`.

        Raises:
            ApiError: The brokers refuse a value.
        """
        changes = [
            configs.Change(key.replace("_", "."), configs.Operation.SET, str(value))
            for key, value in config.items()
        ]
        group = configs.Resource(configs.ResourceType.GROUP, name)
        self._request(lambda client: configs.alter(client, group, changes))

    def share_group(self, name: str) -> list[SharedRecord]:
        """The records that were delivered to a share group, and are not finished: who has each, and
        how often it was delivered.

        A `SharedRecord` has `topic`, `partition`, `offset`, `state` ("acquired", "available"
        again, or "archiving" on its way to the dead letters), `deliveries`, and the `client_id` of
        the member that has it. They are ordered by topic, partition and offset.
        """
        found = [
            SharedRecord(
                topic=records.topic,
                partition=records.partition,
                offset=offset,
                state=records.state,
                deliveries=records.deliveries,
                client_id=records.client_id,
            )
            for records in self._run(self._local.faults.look(name))
            for offset in range(records.first, records.last + 1)
        ]
        return sorted(found, key=lambda record: (record.topic, record.partition, record.offset))

    def in_sync(self, *topics: str) -> bool:
        """Whether all replicas of these topics are in sync. No name stands for all topics."""
        return all(
            set(partition.isr) == set(partition.replicas)
            for topic in self.topics(*topics)
            for partition in topic.partitions
        )

    def group(self, name: str) -> Group:
        """The current `state` of a consumer group, its number of `members`, and its `lag`: the
        records in its partitions that are after its committed offsets.

        Raises:
            ApiError: There is no such group.
        """
        group, positions = self._request(lambda client: groups.progress(client, name))
        lag = sum(position.unread for position in positions)
        self._groups[name] = Group(groups.snake_case(group.state), len(group.members), lag)
        return self._groups[name]

    def coordinator(self, group: str) -> str:
        """The name of the broker that coordinates a consumer group. The group need not exist."""
        found = self._request(lambda client: client.coordinator(CoordinatorType.GROUP, group))
        return f"broker-{found.broker_id}"

    def produce(
        self, /, topic: str, *values: str | bytes, key: str | bytes | None = None, **config: Any
    ) -> None:
        """Produce records with acks=all, and return when they are acknowledged.

        Args:
            topic: The topic's name.
            values: The values of the records.
            key: The key of all records.
            config: Configuration of the producer, with `_` for `.`: `compression_type="zstd"`.

        Raises:
            RuntimeError: Some records were not acknowledged. The message says why.
        """
        settings = {
            **self.client_settings,
            "client.id": TEST_PRODUCER,
            "log_level": 0,
            "message.timeout.ms": round((TIMEOUT_S + 1) * 1_000),  # Limits waits for the queue.
            **{name.replace("_", "."): value for name, value in config.items()},
        }
        records = ((key, value) for value in values)
        produced = Producer(settings).send_all(topic, None, records, TIMEOUT_S)
        if missing := len(values) - produced.acknowledged:
            # Clients do not tell why they have retried until the timeout.
            why = self._lack_of_replicas(topic) or produced.first_error
            why = why or f"no response within {TIMEOUT_S:g} s"
            raise RuntimeError(f"{missing} records were not acknowledged: {why}")

    def _lack_of_replicas(self, topic: str) -> str:
        """Which partition refuses records with acks=all, because too few of its replicas are in
        sync; or empty."""
        request = metadata_pb2.DescribeTopicsRequest(names=[topic], with_effective_configs=True)
        with suppress(KlammError, TimeoutError):
            for found in self._ask(lambda client: client.describe_topics(request)).topics:
                configs = {
                    effective_config.name: effective_config.value
                    for effective_config in found.effective_configs
                }
                needed = int(configs["min.insync.replicas"])
                for partition in found.partitions:
                    if len(partition.isr) < needed:
                        return (
                            f"NOT_ENOUGH_REPLICAS, {topic}-{partition.partition} has "
                            f"{len(partition.isr)} in sync, and min.insync.replicas is {needed}"
                        )
        return ""

    def records(self, topic: str, *fields: str, text: bool = True) -> list[Any]:
        """All current records of a topic, as with `read_committed`: their values, or other fields.
        They are ordered by time, and those of a partition by offset.

        Args:
            topic: The topic's name.
            fields: "value" (the default), "key", "headers" (pairs of name and value), "partition",
                "offset" or "timestamp" (in milliseconds since the Unix epoch). With several, each
                record is a tuple.
            text: Whether values, keys and headers are text, or bytes. Null is None.

        Raises:
            ApiError: UNKNOWN_TOPIC_OR_PARTITION.
            ValueError: There is no such field, or a record is not text.
        """
        fields = fields or ("value",)
        if unknown := [field for field in fields if field not in FIELDS]:
            raise ValueError(f"records have no {unknown[0]}; they have {', '.join(FIELDS)}")
        if not self.topics(topic):
            why = f"there is no topic {topic}"
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, why)
        records: list[StoredRecord] = []

        def read() -> bool:
            for found in self.topics(topic):
                records.extend(self._run(self._read(found)))
            return True

        self.until(read, f"the records of {topic}")
        try:
            return [selected(record, fields, is_text=text) for record in records]
        except UnicodeDecodeError as error:
            why = f"a record of {topic} is not text ({error}): use text=False"
            raise ValueError(why) from None

    async def _read(self, topic: metadata_pb2.Topic) -> list[StoredRecord]:
        layout = self._local.layout
        brokers = {broker.node_id: parse_address(broker.address) for broker in layout.brokers}
        client = KafkaClient(self.bootstrap_servers, READ_S, self._security(), client_id=OBSERVER)
        with closing(client):
            return await read_topic(client, topic, brokers)

    # ── waiting, and what has happened ───────────────────────────────────────────────────────

    def until(
        self, condition: Callable[[], object], what: str = "it", timeout: float = TIMEOUT_S
    ) -> None:
        """Wait until `condition()` is true. If it raises a KlammError, it is tried again.

        Args:
            condition: Called repeatedly.
            what: Describes the condition in the error message.
            timeout: In seconds.

        Raises:
            TimeoutError: The condition was not true in time. The message describes the cluster.
        """
        deadline_s = time.monotonic() + timeout
        while True:
            why = ""
            try:
                if condition():
                    return
            except KlammError as error:
                why = f" {error}"
            if time.monotonic() > deadline_s:
                raise timed_out(what, timeout, f"{why}\n{self.state()}")
            time.sleep(POLL_S)

    def state(self) -> str:
        """A description of nodes that are down, partitions with problems, and groups that the test
        has asked for, for error messages."""
        lines = [
            f"{name} is {'paused' if node.paused else 'down'}"
            for name, node in self._local.nodes.items()
            if node.paused or not node.running
        ]
        try:
            lines.append(f"{self.active_controller()} is active")
            for topic in self.topics():
                lines += [
                    f"{topic.name}-{partition.partition}: leader {partition.leader_id}, in sync "
                    f"{list(partition.isr)} of {list(partition.replicas)}"
                    for partition in topic.partitions
                    if partition.leader_id < 0 or len(partition.isr) < len(partition.replicas)
                ]
        except (KlammError, TimeoutError) as error:
            lines.append(str(error))
        lines += [
            f"group {name}: {group.state}, {group.members} members, lag {group.lag}"
            for name, group in self._groups.items()
        ]
        lines += self._unused_faults()
        return "\n".join(lines)

    def timeline(self, since: float = 0.0) -> str:
        """What the test did to the cluster, and how that reacted: a line for each event, and
        indented ones for its results. Changes of internal topics are omitted. The last lines name
        faults that did not happen.

        Args:
            since: Omit earlier events. In seconds since the Unix epoch, like `time.time()`.
        """
        events = [(at_s, f"{_clock(at_s)}  {what}") for at_s, what in self._done if at_s >= since]
        events += [(at_s, line) for at_s, line in self._run(self._events()) if at_s >= since]
        for fault in self._faults:
            events += [
                (at_s, f"{_clock(at_s)}  fault at {broker}: {fault.fault}")
                for at_s, broker in fault.first_hits
            ]
        lines = [line for _, line in sorted(events, key=lambda event: event[0])]
        return "\n".join((*lines, *self._unused_faults()))

    def _unused_faults(self) -> list[str]:
        return [f"fault did not happen: {fault.fault}" for fault in self._faults if not fault.hits]

    async def _events(self) -> list[tuple[float, str]]:
        client, past = self._client(), history.of_cluster(self._directory)
        lines: list[tuple[float, str]] = []
        try:
            async for decision in history.read(client, past, TIMELINE_MS):
                if not decision.is_internal:
                    at_s = decision.at_ms / 1_000
                    text = INDENT.join((decision.what, *decision.lines()))
                    lines.append((at_s, f"{_clock(at_s)}  {text}"))
        except KlammError as error:
            lines.append((time.time(), f"later events are unknown: {error}"))
        finally:
            await client.close()
        return lines

    # ── internals ────────────────────────────────────────────────────────────────────────────

    @property
    def _local(self) -> LocalCluster:
        if self._cluster is None:
            raise RuntimeError(
                "the cluster is not running: use `with Cluster() as kafka`, or start()"
            )
        return self._cluster

    def _do(self, node: str, done: str, work: Awaitable[None]) -> None:
        async def awaited() -> None:
            await work

        self._run(awaited(), 2 * TIMEOUT_S)
        self._note(f"{node} {done}")

    def _note(self, what: str) -> None:
        self._done.append((time.time(), what))

    def _run(self, work: Coroutine[Any, Any, Answer], timeout_s: float = TIMEOUT_S) -> Answer:
        """Run a coroutine in the cluster's event loop."""
        assert self._loop is not None, "`_local` was asked before"
        running = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return running.result(timeout_s)
        except (TimeoutError, KeyboardInterrupt):
            running.cancel()  # A late `reset` would delete the topics of the next test.
            raise

    def _ask(
        self,
        ask: Callable[[ControllerClient], Awaitable[Answer]],
        timeout_s: float = TIMEOUT_S,
    ) -> Answer:
        async def asked() -> Answer:
            client = self._client()
            try:
                return await ask(client)
            finally:
                await client.close()

        return self._run(asked(), timeout_s)

    def _request(self, work: Callable[[KafkaClient], Awaitable[Answer]]) -> Answer:
        """Send requests to the brokers, without faults. Raises: ApiError: They refuse."""
        # A paused broker accepts connections, and would keep the client waiting.
        nodes = sorted((self._local.node(name) for name in self.brokers), key=attrgetter("paused"))
        servers = ",".join(node.layout.address for node in nodes)
        asked = KafkaClient.call(servers, TIMEOUT_S, self._security(), work, client_id=OBSERVER)
        return self._run(asked, TIMEOUT_S + 1)  # The client's own time-out has the reason.

    def _client(self) -> ControllerClient:
        return controller_client(self._local)

    def _security(self) -> LinkSecurity:
        return credentials.client_security_in(self._directory)

    def _is_led(self, topic: str) -> bool:
        found = self.topics(topic)
        return bool(found) and all(partition.leader_id >= 0 for partition in found[0].partitions)


def controller_client(cluster: LocalCluster) -> ControllerClient:
    """A client for the gRPC services of a cluster."""
    security = credentials.client_security_in(cluster.layout.directory)
    return ControllerClient(cluster.controller_addresses, transport=Transport(security.tls))


def timed_out(what: str, timeout_s: float, details: str) -> TimeoutError:
    return TimeoutError(f"timed out after {timeout_s:g} s waiting for {what}.{details}")


def _clock(at_s: float) -> str:
    return datetime.fromtimestamp(at_s).astimezone().strftime("%H:%M:%S.%f")[:-3]
