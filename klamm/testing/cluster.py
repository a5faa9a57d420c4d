"""A local cluster for synchronous code.

    the test's thread ──▶ Cluster ──▶ an event loop in another thread ──▶ klamm.local_cluster
                             └──▶ confluent-kafka: produces records

Most methods are operations of `klamm.local_cluster`, and are described there.
"""

import asyncio
import tempfile
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    contextmanager,
)
from functools import partial, update_wrapper
from pathlib import Path
from typing import Any, Concatenate, ParamSpec, Self

from klamm.admin_client.producer_consumer import Producer
from klamm.common.errors import KlammError
from klamm.common.faults.fault import TEST_PRODUCER
from klamm.local_cluster import (
    applications,
    faults,
    groups,
    nodes,
    records,
    reset,
    status,
    timeline,
    topics,
)
from klamm.local_cluster.harness import TIMEOUT_S, Harness, Result, loop_in_thread
from klamm.local_cluster.processes import credentials
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.testing.application import Application
from klamm.testing.faults import RequestFault

Given = ParamSpec("Given")

LAG_MS = "3000"
"""A follower that is cut off leaves the ISR after this time. Kafka's default of 30 s is too long
for tests."""


def _blocking(
    operation: Callable[Concatenate[Harness, Given], Coroutine[Any, Any, Result]],
) -> Callable[Concatenate["Cluster", Given], Result]:
    """Turn an operation into a method that blocks until the operation returns."""

    def method(self: "Cluster", /, *given: Given.args, **named: Given.kwargs) -> Result:
        return self.harness.run(operation(self.harness, *given, **named))

    return update_wrapper(method, operation)


def _injecting(
    operation: Callable[Concatenate[Harness, Given], Coroutine[Any, Any, faults.AsyncRequestFault]],
) -> Callable[Concatenate["Cluster", Given], RequestFault]:
    """Like `_blocking`, for an operation that returns a fault."""

    def method(self: "Cluster", /, *given: Given.args, **named: Given.kwargs) -> RequestFault:
        return RequestFault(self.harness, _blocking(operation)(self, *given, **named))

    return update_wrapper(method, operation)


def _starting(
    operation: Callable[
        Concatenate[Harness, Given], Coroutine[Any, Any, applications.AsyncApplication]
    ],
) -> Callable[Concatenate["Cluster", Given], Application]:
    """Like `_blocking`, for an operation that returns an application."""

    def method(self: "Cluster", /, *given: Given.args, **named: Given.kwargs) -> Application:
        return Application(self.harness, _blocking(operation)(self, *given, **named))

    return update_wrapper(method, operation)


def _entering(
    operation: Callable[Concatenate[Harness, Given], AbstractAsyncContextManager[None]],
) -> Callable[Concatenate["Cluster", Given], AbstractContextManager[None]]:
    """Like `_blocking`, for an operation that is a context manager."""

    @contextmanager
    def method(self: "Cluster", /, *given: Given.args, **named: Given.kwargs) -> Iterator[None]:
        block = operation(self.harness, *given, **named)
        self.harness.run(block.__aenter__())
        try:
            yield
        finally:
            self.harness.run(block.__aexit__(None, None, None))

    return update_wrapper(method, operation)


class Addresses:
    """The properties that `Cluster` and `AsyncCluster` have in common."""

    @property
    def harness(self) -> Harness:
        """The running cluster, for Klamm's own code. Not part of the documented API."""
        raise NotImplementedError

    @property
    def bootstrap_servers(self) -> str:
        """The addresses of all brokers, for Kafka clients: host:port,…"""
        return self.harness.local.bootstrap_servers

    @property
    def client_settings(self) -> dict[str, str]:
        """The configuration for confluent-kafka clients: `Producer(kafka.client_settings)`.

        For a secure cluster, it includes the paths of two PEM files, which other clients can also
        use: the administrator's certificate, and the certificate of the trusted authority.
        """
        directory = self.harness.local.layout.directory
        return dict(credentials.client_settings(directory, self.bootstrap_servers))

    @property
    def controllers(self) -> list[str]:
        """The names of the controllers."""
        return self.harness.controllers

    @property
    def brokers(self) -> list[str]:
        """The names of the brokers."""
        return self.harness.brokers

    @property
    def nodes(self) -> dict[str, str]:
        """The state of each node, keyed by name: "running", "paused" or "down"."""
        return self.harness.nodes


class Cluster(Addresses):
    """Runs local nodes, named controller-1, controller-2, …, broker-1, broker-2, …

    All methods may raise:
        CommandError: There is no node of that name.
        TimeoutError: A node does not do in time what it was asked to do.
        UnreachableError: No controller or no broker responds.
    """

    def __init__(
        self,
        *,
        controllers: int = 1,
        brokers: int = 1,
        config: Mapping[str, str | int] | None = None,
        topics: str = "",
        secure: bool = False,
        directory: str | Path | None = None,
        base_port: int | None = 0,
    ) -> None:
        """A cluster that runs during a `with` block, or from `start` until `close`.

        Args:
            controllers: The number of controllers. With three, the cluster survives the loss of
                one.
            brokers: The number of brokers. With three, topics have three replicas by default, and
                survive the loss of one broker.
            config: Kafka's configuration keys, for every node. Numbers are converted to text.
            topics: Topics that exist from the start, and are created again by `reset`:
                NAME:PARTITIONS:REPLICAS[:CLEANUP_POLICY],…
            secure: Use TLS on every port, and ACLs. Clients then need `client_settings`.
            directory: The directory for data and logs. None means a temporary directory, which
                `close` deletes.
            base_port: The first port. 0 means any free ports; None means 9092 if it is free.
        """
        overrides = {key: str(value) for key, value in (config or {}).items()}
        self._open = partial(
            LocalCluster.open,
            controllers=controllers,
            brokers=brokers,
            base_port=base_port,
            overrides={"replica.lag.time.max.ms": LAG_MS, **overrides},
            topics=topics,
            secure=secure,
            can_cut=True,
        )
        self._directory = None if directory is None else Path(directory)
        self._topics = topics
        self._harness: Harness | None = None
        self._cleanup = ExitStack()

    def start(self) -> Self:
        """Start all nodes, and wait until they are ready. Returns the cluster.

        Raises:
            StartError: A node does not start, or an argument of the cluster is invalid.
        """
        with ExitStack() as cleanup:
            directory = self._directory or Path(
                cleanup.enter_context(tempfile.TemporaryDirectory(prefix="klamm-"))
            )
            loop = cleanup.enter_context(loop_in_thread())
            harness = Harness(self._open(directory), loop, self._topics)
            cleanup.callback(lambda: harness.run(harness.close()))
            harness.run(harness.local.start())
            self._harness = harness
            self._cleanup = cleanup.pop_all()
        return self

    def close(self) -> None:
        """Stop all nodes. Does nothing if the cluster was not started, or is already closed."""
        self._harness = None
        self._cleanup.close()

    @classmethod
    def attach(cls, cluster: LocalCluster, loop: asyncio.AbstractEventLoop) -> Self:
        """A `Cluster` for a `LocalCluster` that this process runs in `loop`, in another thread. The
        caller starts and closes the `LocalCluster`."""
        attached = cls()
        attached._harness = Harness(cluster, loop)
        return attached

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def harness(self) -> Harness:
        if self._harness is None:
            raise RuntimeError(
                "the cluster is not running: use `with Cluster() as kafka`, or start()"
            )
        return self._harness

    def log(self, node: str) -> str:
        """Everything that a node has logged."""
        return self.harness.local.node(node).log_file.read_text(errors="replace")

    def produce(
        self, /, topic: str, *values: str | bytes, key: str | bytes | None = None, **config: Any
    ) -> None:
        """Produce a record for each value with acks=all, and wait for the acknowledgements.

        Args:
            topic: The topic's name.
            values: The values of the records.
            key: The key of all records. It maps to the same partition as in the Java producer;
                [confluent-kafka's default partitioner
                differs](../how-to/connect-a-client.md#send-a-key-to-the-same-partition).
            config: librdkafka's configuration keys, with `_` for `.`: `compression_type="zstd"`.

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
        pairs = ((key, value) for value in values)
        produced = Producer(settings).send_all(topic, None, pairs, TIMEOUT_S)
        if missing := len(values) - produced.acknowledged:
            # Clients do not tell why they have retried until the timeout.
            lack = self.harness.run(topics.lack_of_replicas(self.harness, topic))
            why = lack or produced.first_error or f"no response within {TIMEOUT_S:g} s"
            raise RuntimeError(f"{missing} records were not acknowledged: {why}")

    def until(
        self, condition: Callable[[], object], what: str = "it", timeout: float = TIMEOUT_S
    ) -> None:
        """Wait until `condition()` is true. If the condition raises a `KlammError`, for example
        because a group does not exist yet, that counts as false.

        Args:
            condition: A function that is called repeatedly.
            what: A description of the condition, for the error message.
            timeout: How long to wait, in seconds.

        Raises:
            TimeoutError: The condition did not become true in time. The message includes the
                cluster's `state`.
        """
        timeout += self.harness.extra_wait_s
        deadline_s = time.monotonic() + timeout
        while True:
            why = ""
            try:
                if condition():
                    return
            except KlammError as error:
                why = f" {error}"
            if time.monotonic() > deadline_s:
                raise status.timed_out(what, timeout, f"{why}\n{self.state()}")
            time.sleep(status.POLL_S)

    def wait_for_group(
        self,
        name: str,
        *,
        members: int | None = None,
        lag_max: int | None = None,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """Wait until a consumer group exists, and has committed all records of its topics. With
        `members` or `lag_max`, wait for these conditions instead.

        Args:
            name: The group's id.
            members: The group has this many members, and each has received its assignment.
            lag_max: The group's `lag` is at most this.
            timeout: How long to wait, in seconds.

        Raises:
            TimeoutError: The condition did not become true in time. The message includes the
                group's state.
        """
        wanted = groups.GroupCondition.of(members, lag_max)
        self.until(lambda: wanted.is_met_by(self.group(name)), f"group {name}: {wanted}", timeout)

    kill = _blocking(nodes.kill)
    stop = _blocking(nodes.stop)
    start_node = _blocking(nodes.start_node)
    restart = _blocking(nodes.restart)
    pause = _blocking(nodes.pause)
    resume = _blocking(nodes.resume)
    killed = _entering(nodes.killed)
    stopped = _entering(nodes.stopped)
    paused = _entering(nodes.paused)
    fault = _injecting(faults.fault)
    refuse = _injecting(faults.refuse)
    application = _starting(applications.application)
    rebalance = _blocking(groups.rebalance)
    expel = _blocking(groups.expel)
    slow = _entering(faults.slow)
    cut = _entering(faults.cut)
    heal = _blocking(faults.heal)
    advance = _blocking(faults.advance)
    reset = _blocking(reset.reset)
    create_topic = _blocking(topics.create_topic)
    delete_topics = _blocking(topics.delete_topics)
    records = _blocking(records.records)
    group = _blocking(groups.group)
    coordinator = _blocking(groups.coordinator)
    configure_group = _blocking(groups.configure_group)
    share_group = _blocking(groups.share_group)
    topics = _blocking(status.topics)
    leader = _blocking(status.leader)
    active_controller = _blocking(status.active_controller)
    in_sync = _blocking(status.in_sync)
    state = _blocking(status.state)
    timeline = _blocking(timeline.timeline)
