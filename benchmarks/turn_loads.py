"""The loads of `in_turns.py`. Each starts its own cluster, which can be paused between turns."""

import asyncio
import hashlib
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks import groups, records, small_requests, systems, transactions
from benchmarks.nodes import BROKERS, Checkout, Nodes, started
from benchmarks.ordinary_clients import Clients
from benchmarks.records import PARTITIONS, TIMEOUT_S
from benchmarks.scale_quorums import NODES, KlammWithoutPings
from benchmarks.throughput import CLIENTS
from klamm.storage.trust import TRUST_MS
from klamm.v1 import metadata_pb2, metadata_pb2_grpc

PATIENCE_MS = 600_000
"""Far longer than any pause."""
PATIENT = {
    "klamm.fast.failover.enable": "false",
    "broker.session.timeout.ms": str(PATIENCE_MS),
    "controller.quorum.fetch.timeout.ms": str(PATIENCE_MS),
    "replica.lag.time.max.ms": str(PATIENCE_MS),
}
"""Properties that keep the nodes from mistaking a pause for a failure."""
COMMITS_PER_CALL = 10
"""How many commits are sent for each response that is decoded and checked."""
RESUME_S = 0.5
"""Time for a resumed cluster to handle the timers that expired during its pause."""
DESCRIBED_TOPICS = 100
PARTITIONS_PER_TOPIC = 100
IDLE = small_requests.STEADY["idle"]._replace(title="150 idle consumers", groups=50)
"""Half of that load, because the consumers of both clusters run at the same time."""


class Setup(NamedTuple):
    """What a load needs to start its cluster."""

    checkout: Checkout
    runner: asyncio.Runner
    """Runs all asynchronous clients, because grpcio works best with a single event loop."""
    is_small: bool

    def scaled(self, count: int) -> int:
        return max(1, count // small_requests.SMALL_DIVISOR) if self.is_small else count


class Cluster(NamedTuple):
    """A running cluster, with clients that are ready to apply a load."""

    work: Callable[[float], int]
    """Applies the load for about this many seconds, and returns the number of operations."""
    measured_pids: Sequence[int]
    """The nodes whose CPU time counts."""
    paused_pids: Sequence[int]
    """The nodes that are paused between turns."""
    rest: Callable[[], None] | None = None
    """Runs before each turn, instead of a part of `work`."""


class Load(NamedTuple):
    title: str
    start: Callable[[Setup], AbstractContextManager[Cluster]]
    turn_s: float = 0.5
    is_idle: bool = False
    """Whether the clients only wait, so that there are no operations to count."""


def _repeat(operation: Callable[[], None], duration_s: float) -> int:
    end_s = time.monotonic() + duration_s
    count = 0
    while count == 0 or time.monotonic() < end_s:
        operation()
        count += 1
    return count


def _concurrently(
    runner: asyncio.Runner, clients: Sequence[Callable[[], Awaitable[int]]], duration_s: float
) -> int:
    """Call each client again and again. Each call returns the number of its operations."""
    end_s = time.monotonic() + duration_s

    async def repeat(client: Callable[[], Awaitable[int]]) -> int:
        count = 0
        while count == 0 or time.monotonic() < end_s:
            count += await client()
        return count

    async def repeat_all() -> int:
        async with asyncio.timeout(TIMEOUT_S):
            return sum(await asyncio.gather(*map(repeat, clients)))

    return runner.run(repeat_all())


def client_names() -> list[str]:
    """Names that look random, but spread over the coordinators in the same way in every cluster."""
    return [hashlib.sha256(bytes([number])).hexdigest() for number in range(CLIENTS)]


@contextmanager
def _brokers(setup: Setup) -> Iterator[tuple[Nodes, Clients]]:
    properties = small_requests.PROPERTIES | PATIENT
    with started(systems.KLAMM, properties, setup.checkout) as nodes, Clients(nodes) as clients:
        yield nodes, clients
        if fencings := nodes.fencings().total():
            raise RuntimeError(f"{fencings} brokers were fenced, which distorts the figures")


def _connect_to_coordinator(setup: Setup, nodes: Nodes, group: str) -> groups.Connection:
    connecting = groups.coordinator(nodes.address(BROKERS[0]), group)
    return setup.runner.run(asyncio.wait_for(connecting, TIMEOUT_S))


def _of_brokers(nodes: Nodes, work: Callable[[float], int]) -> Cluster:
    return Cluster(work, list(map(nodes.pid, BROKERS)), nodes.pids)


@contextmanager
def _single_records(setup: Setup) -> Iterator[Cluster]:
    with _brokers(setup) as (nodes, clients), clients.one_at_a_time(len(BROKERS), 1) as round_trip:
        yield _of_brokers(nodes, partial(_repeat, round_trip))


@contextmanager
def _commits(setup: Setup) -> Iterator[Cluster]:
    async def commit(connection: groups.Connection, group: str) -> int:
        await groups.commit_repeatedly(connection, group, topic, COMMITS_PER_CALL)
        return COMMITS_PER_CALL

    with _brokers(setup) as (nodes, clients), ExitStack() as connections:
        topic = clients.create_topic(PARTITIONS)
        committers = []
        for group in client_names():
            connection = _connect_to_coordinator(setup, nodes, group)
            connections.enter_context(closing(connection))
            committers.append(partial(commit, connection, group))
        yield _of_brokers(nodes, partial(_concurrently, setup.runner, committers))


@contextmanager
def _transactions(setup: Setup) -> Iterator[Cluster]:
    def work(duration_s: float) -> int:
        return sum(threads.map(partial(_repeat, duration_s=duration_s), operations))

    with _brokers(setup) as (nodes, clients), ThreadPoolExecutor(CLIENTS) as threads:
        topic = clients.create_topic(PARTITIONS)
        servers = ",".join(map(nodes.address, BROKERS))
        producers = threads.map(partial(transactions.new_producer, servers), client_names())
        operations = [partial(transactions.commit, producer, topic) for producer in producers]
        yield _of_brokers(nodes, work)


@contextmanager
def _idle_consumers(setup: Setup) -> Iterator[Cluster]:
    def work(duration_s: float) -> int:
        time.sleep(duration_s)  # The clients' threads apply the load.
        return 0

    with _brokers(setup) as (nodes, clients):
        topics = [clients.create_topic(IDLE.partitions) for _ in range(setup.scaled(IDLE.topics))]
        # This creates the offsets topic. A consumer could time out while it waits for that.
        _connect_to_coordinator(setup, nodes, "first").close()
        clients.consume(topics, setup.scaled(IDLE.groups), IDLE.members)
        # After a pause, all waiting fetches would expire together, and would stay in step from then
        # on. Such bursts cost the brokers less than the same fetches spread over time.
        yield _of_brokers(nodes, work)._replace(paused_pids=())


@contextmanager
def _old_records(setup: Setup, *, size: int, megabytes: int) -> Iterator[Cluster]:
    """Each turn reads a topic that nobody has touched for so long that it has to be verified."""
    read_at_s = 0.0

    def work(_: float) -> int:
        nonlocal read_at_s
        records.consume(settings, topic, size, megabytes)
        read_at_s = time.monotonic()
        return megabytes

    def rest() -> None:
        time.sleep(max(RESUME_S, read_at_s + TRUST_MS / 1_000 - time.monotonic()))

    megabytes = setup.scaled(megabytes)
    with _brokers(setup) as (nodes, clients):
        topic = clients.create_topic(PARTITIONS)
        settings = {"bootstrap.servers": ",".join(map(nodes.address, BROKERS))}
        records.produce({**settings, "batch.num.messages": "1"}, topic, size, megabytes)
        yield _of_brokers(nodes, work)._replace(rest=rest)


class _PatientQuorum(KlammWithoutPings):
    SETTINGS = "\n".join(f"{key}={value}" for key, value in PATIENT.items())


@contextmanager
def _queries(
    setup: Setup, *, topics: int, partitions: int, clients: int, at_standby: bool
) -> Iterator[Cluster]:
    """Start controllers with stub brokers, and clients that describe all topics linearizably."""
    names = [f"topic-{number}" for number in range(topics)]
    request = metadata_pb2.DescribeTopicsRequest(page_size=topics)

    async def describe(stub: Any) -> int:
        response = await stub.DescribeTopics(request)
        described = sum(len(topic.partitions) for topic in response.topics)
        assert described == topics * partitions, f"only {described} partitions were described"
        return 1

    def close(channel: Any) -> None:
        setup.runner.run(channel.close())

    async def start(directory: Path) -> Cluster:
        quorum = _PatientQuorum(directory, PATIENCE_MS, setup.checkout)
        stack.callback(quorum.kill_all)
        quorum.start()
        await quorum.add_silent_brokers()
        await quorum.ask(quorum.create, names, partitions)
        standby = next(node for node in NODES if node != quorum.active)
        readers = []
        for _ in range(clients):
            channel = quorum.connect(standby if at_standby else quorum.active)
            stack.callback(close, channel)
            # The other two controllers may have elected a leader before the standby has started.
            await asyncio.wait_for(channel.channel_ready(), TIMEOUT_S)
            readers.append(partial(describe, metadata_pb2_grpc.MetadataServiceStub(channel)))
        pids = [server.process.pid for server in quorum.servers.values()]
        return Cluster(partial(_concurrently, setup.runner, readers), pids, pids)

    with tempfile.TemporaryDirectory(prefix="quorum-") as directory, ExitStack() as stack:
        yield setup.runner.run(start(Path(directory)))


def _large_descriptions(setup: Setup) -> AbstractContextManager[Cluster]:
    topics = setup.scaled(DESCRIBED_TOPICS)
    return _queries(
        setup, topics=topics, partitions=PARTITIONS_PER_TOPIC, clients=1, at_standby=False
    )


LOADS = {
    "single": Load("one record at a time", _single_records),
    "commits": Load(f"offset commits by {CLIENTS} groups", _commits),
    "transactions": Load(f"transactions by {CLIENTS} producers", _transactions, turn_s=1.0),
    # A turn of three seconds includes one heartbeat of each consumer.
    "idle": Load(IDLE.title, _idle_consumers, turn_s=3.0, is_idle=True),
    "old-large": Load(
        "MB of old 500 KB batches", partial(_old_records, size=500_000, megabytes=400)
    ),
    "old-medium": Load(
        "MB of old 16 KB batches", partial(_old_records, size=16_000, megabytes=400)
    ),
    "old-small": Load(
        "MB of values in old 100-byte batches", partial(_old_records, size=30, megabytes=1)
    ),
    "describe": Load(
        f"descriptions of {DESCRIBED_TOPICS * PARTITIONS_PER_TOPIC:,} partitions",
        _large_descriptions,
    ),
    "standby": Load(
        f"linearizable reads at a standby by {CLIENTS} clients",
        partial(_queries, topics=1, partitions=1, clients=CLIENTS, at_standby=True),
    ),
}
