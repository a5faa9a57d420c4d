"""A local cluster grows from one controller to three and five and shrinks to one again, under load.

The first controller is removed early, so the last one was not there at the beginning. Brokers serve
all the time, all reads are linearizable, and all acknowledged records are there after a restart.
"""

import asyncio
import random
import re
import threading
import time
from collections.abc import Mapping
from typing import Self

import grpc.aio
import pytest

from klamm.common.errors import DefiniteError
from klamm.controller_client.node_channel import Node
from klamm.rpc.status import from_call
from klamm.rpc.transport import Transport
from klamm.v1 import metadata_pb2 as metadata
from klamm_tools.local_cluster import lifecycle
from klamm_tools.local_cluster.processes import cluster_file, credentials
from tests.deadline import PROCESSES_S, until
from tests.process.launcher import Nodes
from tests.process.namespaces.clients import CALL_DEADLINE_S, describe, set_config
from tests.process.namespaces.history import CONFIG, Entry, Kind, Outcome, Written, judge, writes_in
from tests.process.running import SECURE
from tests.process.workload import Workload

pytestmark = [pytest.mark.process, pytest.mark.kills]

TOPIC = "orders"
PARTITIONS = 2
CLIENTS = 3
PAUSE_S = 0.01
WRITES_BETWEEN = 10
"""Acknowledged writes between two changes of the quorum."""


@pytest.fixture
def growing(nodes: Nodes) -> Nodes:
    nodes.up("--controllers", "1", "--brokers", "1", "--base-port", "0")
    return nodes


def change(nodes: Nodes, *words: str, controller: str = "") -> None:
    """Change the voters, of the local cluster or only at this controller's address. Repeated if it
    is refused because too few voters are healthy on a busy machine."""
    options = ["--timeout", str(PROCESSES_S)]
    options += ["--controller", controller] if controller else nodes.where
    if controller and SECURE:
        options += ["--command-config", str(nodes.local / credentials.CLIENT_NAME)]
    deadline = time.monotonic() + PROCESSES_S
    while True:
        status, output = nodes.run(*words, *options)
        if status == 0:
            return
        assert "nothing could be committed" in output, f"{words}: {output}"
        if time.monotonic() >= deadline:
            raise TimeoutError(f"{words} was refused until the timeout: {output}")
        if (begun := re.search(r"Try again with `klamm (.*?)`", output)) is not None:
            words = tuple(begun[1].split())


def controllers(nodes: Nodes) -> dict[int, str]:
    """The addresses of the controllers' processes, by id."""
    return {node.node_id: node.address for node in cluster_file.read(nodes.local).controllers}


def client_settings(nodes: Nodes) -> Mapping[str, str]:
    bootstrap = cluster_file.read(nodes.local).bootstrap_servers
    return credentials.client_settings(nodes.local, bootstrap)


def connect(nodes: Nodes, address: str) -> Node:
    """A channel to a controller. It must be closed."""
    security = credentials.client_security_in(nodes.local)
    return Node(address, Transport(security.tls).open_channel(address))


class Clients:
    """Write and read a topic's config. Each call is made once, at any controller."""

    def __init__(self, cluster: Nodes) -> None:
        self.history: list[Entry] = []
        self.acknowledged = 0
        self._cluster = cluster
        self._nodes: dict[str, Node] = {}
        self._next_value = 1_000_000
        self._over = threading.Event()
        self._errors: list[BaseException] = []
        self._thread = threading.Thread(target=self._run, name="clients")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def have_written(self, writes: int) -> bool:
        """Whether this number of writes was acknowledged.

        Raises:
            AssertionError: A client has ended.
        """
        assert not self._errors, self._errors
        return self.acknowledged >= writes

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join(PROCESSES_S)
        assert not self._thread.is_alive()
        assert not self._errors, self._errors

    def _run(self) -> None:
        try:
            asyncio.run(self._work())
        except BaseException as error:
            self._errors.append(error)

    async def _work(self) -> None:
        try:
            async with asyncio.TaskGroup() as clients:
                for number in range(CLIENTS):
                    clients.create_task(self._go_on(number))
        finally:
            for node in self._nodes.values():
                await node.close()

    async def _go_on(self, number: int) -> None:
        chance = random.Random(number)
        while not self._over.is_set():
            node_id, address = chance.choice(sorted(controllers(self._cluster).items()))
            if address not in self._nodes:
                self._nodes[address] = connect(self._cluster, address)
            work = self._write if chance.random() < 0.5 else self._read
            await work(node_id, self._nodes[address])
            await asyncio.sleep(PAUSE_S)

    async def _write(self, node_id: int, node: Node) -> None:
        self._next_value += 1
        value = str(self._next_value)
        called = time.monotonic()
        offset = -1
        outcome = Outcome.OK
        try:
            answer = await node.admin.IncrementalAlterConfigs(
                set_config(TOPIC, value), timeout=CALL_DEADLINE_S
            )
            assert [result.error_code for result in answer.results] == [0], answer
            offset = answer.committed_offset
            self.acknowledged += 1
        except grpc.aio.AioRpcError as error:
            definite = isinstance(from_call(error), DefiniteError)
            outcome = Outcome.FAILED if definite else Outcome.UNKNOWN
        self._note(Kind.WRITE, outcome, node_id, value, called, offset)

    async def _read(self, node_id: int, node: Node) -> None:
        called = time.monotonic()
        value = None
        offset = -1
        outcome = Outcome.OK
        try:
            answer = await describe(node, Kind.LINEARIZABLE, 0, [TOPIC])
            (topic,) = answer.topics
            value = topic.configs.get(CONFIG)
            offset = answer.header.offset
        except grpc.aio.AioRpcError:
            outcome = Outcome.FAILED
        self._note(Kind.LINEARIZABLE, outcome, node_id, value, called, offset)

    def _note(
        self,
        kind: Kind,
        outcome: Outcome,
        node_id: int,
        value: str | None,
        called: float,
        offset: int,
    ) -> None:
        self.history.append(
            Entry(
                kind=kind,
                outcome=outcome,
                node=node_id,
                life=0,
                key=TOPIC,
                value=value,
                called=called,
                returned=time.monotonic(),
                offset=offset,
            )
        )


async def written(cluster: Nodes, address: str) -> list[Written]:
    """The values of the topic's config in a controller's log."""
    node = connect(cluster, address)
    try:
        answer = await describe(node, Kind.LINEARIZABLE, 0, [TOPIC])
        events: list[metadata.WatchEvent] = []
        async for response in node.metadata.Watch(
            metadata.WatchRequest(from_offset=0), timeout=PROCESSES_S
        ):
            events += response.events
            if response.header.offset >= answer.header.offset:
                return writes_in(events)
        raise AssertionError("the watch ended")
    finally:
        await node.close()


def test_a_quorum_grows_from_one_to_five_and_shrinks_to_one(growing: Nodes) -> None:
    words = ("--partitions", str(PARTITIONS), "--replication-factor", "1")
    growing.ask("topics", "create", TOPIC, *words)
    load = Workload(client_settings(growing), TOPIC, PARTITIONS)
    with load, Clients(growing) as clients:

        def writes_go_on() -> None:
            before = clients.acknowledged
            until(lambda: clients.have_written(before + WRITES_BETWEEN), "writes")

        for there in (2, 3, 4, 5):
            change(growing, "quorum", "add")
            assert len(growing.voters()) == there
            writes_go_on()
        for gone in (101, 103, 102, 104):
            change(growing, "quorum", "remove", "--id", str(gone))
            assert gone not in controllers(growing)
            assert gone not in growing.voters()
            writes_go_on()
        assert growing.voters() == list(controllers(growing)) == [105]
        growing.ask("topics", "create", "later", *words)
        with Workload(client_settings(growing), "later", PARTITIONS) as later:
            later.wait_acknowledged(1)  # So the broker has found the last controller.
    report = load.report()
    assert report.clean, report
    _judge(growing, clients.history)
    growing.ask("down")
    growing.up()
    assert growing.voters() == list(controllers(growing)) == [105]
    change(growing, "quorum", "add")
    assert growing.voters() == list(controllers(growing)) == [105, 106]
    _judge(growing, clients.history)


def _judge(cluster: Nodes, history: list[Entry]) -> None:
    for address in controllers(cluster).values():
        assert not judge(history, asyncio.run(written(cluster, address)))


def test_an_interrupted_change_can_be_continued(growing: Nodes) -> None:
    """After a process was started but is no voter, or is no voter any more but still running."""
    lifecycle.change_controllers(growing.local, "add", "controller-2")
    assert list(controllers(growing)) == [101, 102]
    assert growing.voters() == [101]
    change(growing, "quorum", "add", "--id", "controller-2")
    assert growing.voters() == [101, 102]
    change(growing, "quorum", "remove", "--id", "102", controller=controllers(growing)[101])
    assert growing.voters() == [101]
    assert list(controllers(growing)) == [101, 102]
    change(growing, "quorum", "remove", "--id", "controller-2")
    assert list(controllers(growing)) == [101]
    assert growing.voters() == [101]


def test_a_broker_finds_controllers_that_were_added_later(growing: Nodes) -> None:
    """It began with one controller, which is killed."""
    change(growing, "quorum", "add")
    change(growing, "quorum", "add")
    log = growing.local / "logs" / "broker-1.log"
    later = [address for node_id, address in controllers(growing).items() if node_id != 101]
    until(lambda: all(name in log.read_text() for name in later), "the broker to know them all")
    growing.ask("kill", "controller-101")
    growing.ask("topics", "create", TOPIC, "--partitions", "1", "--replication-factor", "1")
    load = Workload(client_settings(growing), TOPIC, 1)
    with load:
        until(lambda: len(load.acknowledged) > WRITES_BETWEEN, "records to be acknowledged")
    assert load.report().clean
