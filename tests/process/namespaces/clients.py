"""Clients that write and read configs of topics, and record each call in a history.

The clients in this file never repeat a call: an entry of the history is one request to one
controller. `Clients` also runs the `callers`.
"""

import asyncio
import random
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from types import TracebackType
from typing import Self

import grpc.aio

from klamm.common.errors import DefiniteError
from klamm.controller_client.node_channel import Node
from klamm.rpc.status import HintedNotControllerError, from_call
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import records_pb2 as records
from tests.process.namespaces.callers import Caller
from tests.process.namespaces.controllers import IDS, NamespacedControllers
from tests.process.namespaces.history import CONFIG, Entry, History, Kind, Outcome
from tests.process.running import node_at

CLIENTS = 5
CALLERS = 3
TOPICS = ("red", "green", "blue")
CALL_DEADLINE_S = 2.0
PAUSE_S = 0.02
"""Pause between two calls of a client."""
KINDS = (Kind.WRITE, Kind.LINEARIZABLE, Kind.BOUNDED, Kind.LOCAL)
WEIGHTS = (10, 8, 2, 2)

LEVELS = {
    Kind.LINEARIZABLE: metadata.CONSISTENCY_LEVEL_LINEARIZABLE,
    Kind.BOUNDED: metadata.CONSISTENCY_LEVEL_BOUNDED,
    Kind.LOCAL: metadata.CONSISTENCY_LEVEL_LOCAL,
}


class Clients:
    """Runs several clients and callers until the block ends."""

    def __init__(self, controllers: NamespacedControllers, seed: int) -> None:
        self.history = History()
        addresses = list(controllers.addresses.values())
        self.callers = [
            Caller(addresses, self.history, random.Random(f"{seed} caller {caller}"))
            for caller in range(CALLERS)
        ]
        clients = [
            _Client(controllers, self.history, random.Random(f"{seed} client {client}"))
            for client in range(CLIENTS)
        ]
        self._clients: list[_Client | Caller] = [*clients, *self.callers]
        self._busy = [asyncio.Lock() for _ in self._clients]
        self._ending = False
        self._tasks: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        self._tasks = [
            asyncio.create_task(self._run(client, busy))
            for client, busy in zip(self._clients, self._busy, strict=True)
        ]
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._ending = True
        # Each client completes its last call, so that no outcome is missing.
        ends = await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(client.close() for client in self._clients))
        for end in ends:
            if isinstance(end, BaseException) and error is None:
                raise end

    async def _run(self, client: "_Client | Caller", busy: asyncio.Lock) -> None:
        while not self._ending:
            async with busy:
                await client.step()
            await asyncio.sleep(PAUSE_S)

    @asynccontextmanager
    async def resting(self) -> AsyncIterator[None]:
        """In this block, no client has a call in progress or begins one by itself."""
        async with AsyncExitStack() as held:
            for busy in self._busy:
                await held.enter_async_context(busy)
            yield

    def check(self) -> None:
        """Raise the error with which a client has ended too early."""
        for task in self._tasks:
            if task.done():
                task.result()


class _Client:
    def __init__(
        self, controllers: NamespacedControllers, history: History, chance: random.Random
    ) -> None:
        self._controllers = controllers
        self._history = history
        self._chance = chance
        self._nodes = {
            node_id: node_at(address) for node_id, address in controllers.addresses.items()
        }
        self._leader = chance.choice(IDS)
        self._seen = 0
        """The largest end offset in a response."""

    async def close(self) -> None:
        await asyncio.gather(*(node.close() for node in self._nodes.values()))

    async def step(self) -> None:
        (kind,) = self._chance.choices(KINDS, WEIGHTS)
        key = self._chance.choice(TOPICS)
        await (self._write(key) if kind is Kind.WRITE else self._read(kind, key))

    async def _write(self, key: str) -> None:
        value = self._history.value()
        node = self._leader
        called = time.monotonic()
        life = self._controllers.lives[node]
        offset = -1
        outcome = Outcome.OK
        try:
            answer = await self._nodes[node].admin.IncrementalAlterConfigs(
                set_config(key, value), timeout=CALL_DEADLINE_S
            )
            assert [result.error_code for result in answer.results] == [0], answer
            offset = answer.committed_offset
            self._seen = max(self._seen, offset)
        except grpc.aio.AioRpcError as error:
            outcome = self._note(error)
        self._history.add(
            Entry(
                kind=Kind.WRITE,
                outcome=outcome,
                node=node,
                life=life,
                key=key,
                value=value,
                called=called,
                returned=time.monotonic(),
                offset=offset,
            )
        )

    async def _read(self, kind: Kind, key: str) -> None:
        node = self._chance.choice(IDS)
        called = time.monotonic()
        min_offset = self._seen if kind is Kind.BOUNDED else 0
        life = self._controllers.lives[node]
        value = None
        offset = -1
        outcome = Outcome.OK
        try:
            answer = await describe(self._nodes[node], kind, min_offset, [key])
            (topic,) = answer.topics
            value = topic.configs.get(CONFIG)
            offset = answer.header.offset
            self._seen = max(self._seen, offset)
        except grpc.aio.AioRpcError:
            outcome = Outcome.FAILED
        except ValueError:
            # A controller that has just begun has not read of the topic yet. Only local reads see
            # that, and those of clients that have seen nothing.
            is_local = kind is Kind.LOCAL or (kind is Kind.BOUNDED and not min_offset)
            assert is_local, f"{kind.value} at {node} does not know {key}: {answer}"
            outcome = Outcome.FAILED
        self._history.add(
            Entry(
                kind=kind,
                outcome=outcome,
                node=node,
                life=life,
                key=key,
                value=value,
                called=called,
                returned=time.monotonic(),
                offset=offset,
                min_offset=min_offset,
            )
        )

    def _note(self, error: grpc.aio.AioRpcError) -> Outcome:
        """The outcome of a write that failed. Also chooses the controller to ask next."""
        failure = from_call(error)
        self._leader = self._chance.choice(IDS)
        if isinstance(failure, HintedNotControllerError) and failure.leader in self._nodes:
            self._leader = failure.leader
        return Outcome.FAILED if isinstance(failure, DefiniteError) else Outcome.UNKNOWN


def set_config(topic: str, value: str) -> admin.IncrementalAlterConfigsRequest:
    """The request that sets `CONFIG` of a topic."""
    alteration = admin.AlterConfig(
        key=CONFIG, operation=admin.ALTER_CONFIG_OPERATION_SET, value=value
    )
    resource = admin.AlterConfigResource(
        resource_type=records.CONFIG_RESOURCE_TYPE_TOPIC,
        resource_name=topic,
        alterations=[alteration],
    )
    return admin.IncrementalAlterConfigsRequest(resources=[resource])


async def describe(
    node: Node, kind: Kind, min_offset: int, topics: Sequence[str]
) -> metadata.DescribeTopicsResponse:
    """Ask one controller, once.

    Raises:
        grpc.aio.AioRpcError.
    """
    consistency = metadata.Consistency(
        level=LEVELS[kind], min_offset=min_offset, timeout_ms=int(CALL_DEADLINE_S * 1_000)
    )
    request = metadata.DescribeTopicsRequest(consistency=consistency, names=topics)
    return await node.metadata.DescribeTopics(request, timeout=CALL_DEADLINE_S)
