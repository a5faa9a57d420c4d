"""A local cluster for synchronous code.

Most methods of `Cluster` call a function in `klamm_tools.local_cluster`, and are documented there.
Those functions run in a helper process, called the *host*. Records are produced from the caller's
own process, with confluent-kafka.
"""

import asyncio
import os
import socket
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    contextmanager,
    suppress,
)
from functools import update_wrapper
from pathlib import Path
from typing import Any, Concatenate, NamedTuple, Self

from confluent_kafka import KafkaException

from klamm.faults.fault import TEST_PRODUCER
from klamm_tools.admin_client.producer_consumer import Producer
from klamm_tools.local_cluster import (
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
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.host import clusters, process
from klamm_tools.local_cluster.host.blocks import Block
from klamm_tools.local_cluster.host.messages import ROOT
from klamm_tools.local_cluster.host.remote import HostEndedError, Link, P, Remote, Result
from klamm_tools.local_cluster.host.server import Server
from klamm_tools.local_cluster.processes import credentials
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.layout import ClusterLayout
from klamm_tools.testing import arguments, unentered, waiting
from klamm_tools.testing.application import Application
from klamm_tools.testing.faults import RequestFault

__tracebackhide__ = True  # pytest omits this module from the traceback of a failed test.

Headers = Mapping[str, str | bytes | None] | Sequence[tuple[str, str | bytes | None]]

LAG_MS = "3000"
"""A follower that is cut off leaves the ISR after this time. Kafka's default of 30 s is too long
for tests."""

_running: set["Cluster"] = set()
"""References to running clusters. The host closes any cluster that is garbage collected."""


def _blocking(
    operation: Callable[Concatenate[Harness, P], Awaitable[Result]],
) -> Callable[Concatenate["Cluster", P], Result]:
    """Turn an operation into a method that blocks until the operation returns."""

    def method(self: "Cluster", /, *args: P.args, **kwargs: P.kwargs) -> Result:
        arguments.check(operation, *args, **kwargs)
        return self.remote.run(operation, *args, **kwargs)

    return update_wrapper(method, operation)


def _injecting(
    operation: Callable[Concatenate[Harness, P], Awaitable[faults.ActiveFault]],
) -> Callable[Concatenate["Cluster", P], RequestFault]:
    """Like `_blocking`, for an operation that returns a fault."""

    def method(self: "Cluster", /, *args: P.args, **kwargs: P.kwargs) -> RequestFault:
        arguments.check(operation, *args, **kwargs)
        return RequestFault(self.remote, self.remote.keep(operation, *args, **kwargs))

    return update_wrapper(method, operation)


def _entering(
    operation: Callable[Concatenate[Harness, P], AbstractAsyncContextManager[None]],
) -> Callable[Concatenate["Cluster", P], AbstractContextManager[None]]:
    """Like `_blocking`, for an operation that is a context manager."""

    def method(
        self: "Cluster", /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractContextManager[None]:
        arguments.check(operation, *args, **kwargs)
        on_enter = unentered.add(self, operation.__name__, "with")

        @contextmanager
        def during_block() -> Iterator[None]:
            on_enter()
            block = self.remote.keep(Block.of)
            try:
                block.run(Block.enter, operation, *args, **kwargs)
                yield
            finally:
                block.run(Block.leave)

        return during_block()

    return update_wrapper(method, operation)


class RunningCluster(NamedTuple):
    """A running cluster, for Klamm's own code."""

    harness: Remote[Harness]
    layout: ClusterLayout
    """The names and addresses of the nodes."""


class ClusterProperties:
    """The properties that `Cluster` and `AsyncCluster` have in common."""

    @property
    def started(self) -> RunningCluster:
        """The running cluster, for Klamm's own code. Not part of the documented API."""
        raise NotImplementedError

    @property
    def remote(self) -> Remote[Harness]:
        """Runs operations, for Klamm's own code. Not part of the documented API."""
        return self.started.harness

    @property
    def layout(self) -> ClusterLayout:
        """The nodes' addresses, for Klamm's own code. Not part of the documented API."""
        return self.started.layout

    @property
    def bootstrap_servers(self) -> str:
        """The addresses of all brokers, for Kafka clients: host:port,…"""
        return self.layout.bootstrap_servers

    @property
    def client_settings(self) -> dict[str, str]:
        """The configuration for confluent-kafka clients: `Producer(kafka.client_settings)`.

        For a secure cluster, it includes the paths of two PEM files, which other clients can also
        use: the administrator's certificate, and the certificate of the trusted authority.
        """
        if self.layout.secure:  # The test may have faked the file system.
            return credentials.tls_client_settings(self.layout.directory, self.bootstrap_servers)
        return {"bootstrap.servers": self.bootstrap_servers}

    @property
    def controllers(self) -> list[str]:
        """The names of the controllers."""
        return [controller.name for controller in self.layout.controllers]

    @property
    def controller_addresses(self) -> list[str]:
        """The host:port of each controller's gRPC server, in the order of `controllers`."""
        return [controller.address for controller in self.layout.controllers]

    @property
    def brokers(self) -> list[str]:
        """The names of the brokers."""
        return [broker.name for broker in self.layout.brokers]

    @property
    def nodes(self) -> dict[str, str]:
        """The state of each node, keyed by name: "running", "paused" or "down"."""
        return dict(self.remote.read("nodes"))


class Cluster(ClusterProperties):
    """Runs local nodes, named controller-1, controller-2, …, broker-1, broker-2, …

    All methods may raise:
        CommandError: There is no node of that name.
        TimeoutError: A node did not complete the operation in time.
        TypeError: An argument has the wrong type. The message names it.
        UnreachableError: No controller or no broker responds. Methods that [need the
            quorum](../explanation/guarantees.md#without-a-majority) raise it within seconds if the
            test has killed, paused or cut off the majority of the controllers.
    """

    @arguments.checked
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
                `close` deletes. Only then do the nodes skip fsync, which a killed node does not
                need. To measure speed, pass a directory.
            base_port: The first port. 0 means any free ports; None means 9092 if it is free.
        """
        overrides = {key: str(value) for key, value in (config or {}).items()}
        self._options = {
            "controllers": controllers,
            "brokers": brokers,
            "base_port": base_port,
            "overrides": {"replica.lag.time.max.ms": LAG_MS, **overrides},
            "topics": topics,
            "secure": secure,
            "can_cut": True,
        }
        self._directory = None if directory is None else os.fspath(directory)
        self._started: RunningCluster | None = None
        self._cleanup = ExitStack()

    def start(self) -> Self:
        """Start all nodes, and wait until they are ready. Returns the cluster.

        Raises:
            StartError: A node does not start, or an argument of the cluster is invalid.
        """
        is_temporary = self._directory is None
        path = os.path.abspath(tempfile.gettempdir() if is_temporary else str(self._directory))
        block = process.clusters().keep(Block.of)
        with ExitStack() as cleanup:
            cleanup.callback(_close, block, os.getpid())
            opened = clusters.Clusters.opened
            harness: Remote[Harness] = block.keep(
                Block.enter, opened, path, is_temporary=is_temporary, **self._options
            )
            self._started = RunningCluster(harness, harness.run(clusters.start))
            _running.add(self)
            cleanup.callback(_running.discard, self)
            self._cleanup = cleanup.pop_all()
        return self

    def close(self) -> None:
        """Stop all nodes. Does nothing if the cluster was not started, or is already closed.

        Raises:
            RuntimeError: A method such as `cut` was called without `with`, so it had no effect.
        """
        self._started = None
        self._cleanup.close()
        if mistakes := unentered.take(self):
            raise RuntimeError(mistakes)

    @classmethod
    def attach(cls, cluster: LocalCluster, loop: asyncio.AbstractEventLoop) -> Self:
        """Wrap a `LocalCluster` that runs in this process, on `loop` in another thread.

        The caller starts and closes the `LocalCluster`, and must close the result before stopping
        `loop`. Unlike a cluster in the host process, this one is affected by a test's
        monkeypatching.
        """
        attached = cls()
        attached._attach(Harness(cluster, loop))
        return attached

    def _attach(self, harness: Harness) -> None:
        """Serve the calls in the harness's event loop, instead of in the host."""
        ours, theirs = socket.socketpair()
        serving = asyncio.run_coroutine_threadsafe(Server(theirs, harness).serve(), harness.loop)
        self._cleanup.callback(serving.result, TIMEOUT_S)
        self._cleanup.enter_context(ours)
        self._cleanup.callback(ours.shutdown, socket.SHUT_WR)
        self._started = RunningCluster(Remote(Link(ours), ROOT), harness.local.layout)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, error_type: object = None, *_: object) -> None:
        if error_type is not None:
            unentered.take(self)  # The error may be why a block was not entered.
        self.close()

    @property
    def started(self) -> RunningCluster:
        if self._started is None:
            raise RuntimeError(
                "the cluster is not running: use `with Cluster() as kafka`, or start()"
            )
        return self._started

    @arguments.checked
    def application(
        self,
        command: str | Sequence[str | Path],
        *,
        env: Mapping[str, str] | None = None,
        cwd: str | Path | None = None,
    ) -> Application:
        """Run the code under test as a process, which the test, a fault or a sweep can kill.
        Returns the application immediately; it is killed after the test, or at the end of a `with`
        block.

        The process gets a broker's address in the environment variables KAFKA_BOOTSTRAP_SERVERS,
        BOOTSTRAP_SERVERS, KAFKA_BROKERS and SPRING_KAFKA_BOOTSTRAP_SERVERS. As in production, it is
        restarted if a fault kills or stops it, and up to three times if it fails on its own. When
        the process exits, its consumers leave their groups immediately and its open transactions
        are aborted, as if they had timed out.

        Args:
            command: The program and its arguments, as a list or as a shell-style string without
                variables or pipes: `"python -m bakery"`.
            env: Additional environment variables.
            cwd: The working directory.

        Raises:
            StartError: The program or the directory does not exist.
            ValueError: The command is empty, or there are more than 100 applications.
        """
        program = applications.Program.of(command, env, cwd)
        return Application(self.remote.keep(applications.start, program))

    @arguments.checked
    def produce(
        self,
        /,
        topic: str,
        *values: str | bytes | None,
        key: str | bytes | None = None,
        headers: Headers | None = None,
        partition: int | None = None,
        timestamp: int | None = None,
        **config: Any,
    ) -> None:
        """Produce a record for each value with acks=all, and wait for the acknowledgements.

        Args:
            topic: The topic's name.
            values: The values of the records. None is a tombstone.
            key: The key of all records. It maps to the same partition as in the Java producer;
                [confluent-kafka's default partitioner
                differs](../how-to/connect-a-client.md#send-a-key-to-the-same-partition).
            headers: The headers of all records, as a dict or as pairs of name and value.
            partition: The partition of all records. By default, it is chosen by the key.
            timestamp: The timestamp of all records, in milliseconds since the Unix epoch. By
                default, it is the current time.
            config: librdkafka's configuration keys, with `_` for `.`: `compression_type="zstd"`.

        Raises:
            RuntimeError: Some records were not acknowledged. The message says why.
            ValueError: The partition or the timestamp is out of range, or `config` is invalid.
        """
        if partition is not None and not 0 <= partition < 2**31:
            raise ValueError(f"produce: partition must be between 0 and 2^31 - 1, got {partition}")
        if timestamp is not None and not 0 < timestamp < 2**63:  # For librdkafka, 0 means now.
            raise ValueError(f"produce: timestamp must be between 1 and 2^63 - 1, got {timestamp}")
        shared = {"headers": _header_pairs(headers or ()), "timestamp": timestamp or 0}
        settings = {
            **self.client_settings,
            "client.id": TEST_PRODUCER,
            "log_level": 0,
            "message.timeout.ms": round((TIMEOUT_S + 1) * 1_000),  # Limits waits for the queue.
            **{name.replace("_", "."): value for name, value in config.items()},
        }
        pairs = ((key, value) for value in values)
        try:
            producer = Producer(settings)
        except KafkaException as invalid:
            raise ValueError(f"produce: invalid config: {invalid.args[0].str()}") from None
        produced = producer.send_all(topic, partition, pairs, TIMEOUT_S, **shared)
        if missing := len(values) - produced.acknowledged:
            # The client reports only a timeout, so look for the underlying cause.
            cause = self.remote.run(topics.why_writes_fail, topic)
            error = produced.first_error or f"no response within {TIMEOUT_S:g} s"
            why = f"{cause} ({error})" if cause else error
            raise RuntimeError(f"{missing} records were not acknowledged: {why}")

    @arguments.checked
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
        waiting.until(self.remote, condition, what, timeout)

    @arguments.checked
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
        condition = groups.GroupCondition.of(members, lag_max)
        self.until(
            lambda: condition.is_met_by(self.group(name)), f"group {name}: {condition}", timeout
        )

    log = _blocking(nodes.log)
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


def _header_pairs(headers: Headers) -> list[tuple[object, ...]]:
    """Convert headers to the list of pairs that confluent-kafka expects.

    Raises:
        TypeError: A header is not a pair of a name and a value.
    """
    pairs: list[Any] = [*headers.items()] if isinstance(headers, Mapping) else [*headers]
    for pair in pairs:
        match pair:
            case (str(), str() | bytes() | None):
                pass
            case _:
                raise TypeError(
                    "produce: each entry in headers must have a str as its name, and str, bytes "
                    f"or None as its value, got {pair!r}"
                )
    return [tuple(pair) for pair in pairs]


def _close(block: Remote[Block], owner_pid: int) -> None:
    """Close a cluster, unless this process is a fork of the process that started the cluster."""
    if os.getpid() == owner_pid:
        with suppress(HostEndedError):  # If the host exited, so did the nodes.
            block.run(Block.leave)
