"""The network of a simulated world: it delivers requests and responses after a random delay, long
after their sender has given up, or never."""

import asyncio
import contextvars
import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from hashlib import blake2b
from math import ceil
from typing import Any, Protocol

from broker.api.declaration import Role
from broker.listener.dispatch import Client
from klamm.common.ids import NodeId
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey, Request, Response
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from tests.sim.loop import SimulatedLoop

SIZE_BYTES = 4
FOLLOWER_FETCH_VERSION = 17
CLIENTS = NodeId(-1)
"""All clients are at the same place in the network."""
CONTROLLERS = NodeId(-11), NodeId(-12), NodeId(-13)

RETRANSMIT_S = 0.2
"""TCP sends a lost packet again after this time, which doubles with each attempt."""
RETRANSMIT_S_MAX = 13.0
"""It gives a request up instead of waiting for longer."""

STRAGGLES = 0.3
"""Share of the lost requests that TCP still delivers when the link works again, even if their
sender has given up and sent others since."""

COORDINATOR_ROLES = Role.GROUP_COORDINATOR, Role.TRANSACTION_COORDINATOR
"""A client keeps its connection for these requests, until it gives one up or is disconnected."""

PATIENCE_S = 30.0
"""How long a patient client waits for a frozen broker: the default timeout of the Java client."""

BUNCH_S = 0.001
BUNCHED = 0.5
"""Share of messages whose delivery is rounded up to a multiple of `BUNCH_S`, so that several arrive
at once, as if the receiver had not read its socket for a while. Otherwise no request would ever
arrive between two callbacks that follow each other closely."""

Reply = Callable[[bytes | None], None]
"""Sends a response; None: the connection is closed."""


class Server(Protocol):
    """A node that answers requests."""

    @property
    def incarnation(self) -> str | None:
        """Name of the running process; None if there is none."""
        ...

    def serve(self, frame: bytes, reply: Reply, client: Client) -> Awaitable[None]: ...


@dataclass(slots=True)
class Connection:
    """Its requests arrive in order and at one process. After one was lost, no later one arrives."""

    receiver: NodeId
    incarnation: str | None = None
    """The process that has got the first request."""
    is_open: bool = False
    arrives_s: float = 0.0
    """When the latest request arrives."""
    is_broken: bool = False
    is_patient: bool = False
    """A request's timeout does not start while its receiver is frozen. This models a client with a
    long timeout, without making it wait that long for each lost message."""
    client: Client = field(default_factory=lambda: Client("client", 0, "PLAINTEXT", {}))
    """What the broker knows of this connection, such as the appends that wait."""

    @property
    def is_closed(self) -> bool:
        """Whether the broker has closed it."""
        return self.client.connection.is_closed

    def reaches(self, incarnation: str | None) -> bool:
        """Whether a request that arrives now gets to this process."""
        if not self.is_open:
            self.is_open = True
            self.incarnation = incarnation
        return incarnation == self.incarnation


class Network:
    def __init__(self, loop: SimulatedLoop, rng: random.Random) -> None:
        self.loop = loop
        self.servers: dict[NodeId, Server] = {}
        self.loss = 0.0
        """Probability that a message is lost."""
        self.is_slow = True
        """Some messages take much longer than others."""
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        """(sender, receiver) between which nothing is delivered. For membership only."""
        self.trace = blake2b()
        """Hash of everything that was sent, to compare runs."""
        self.on_request: Callable[[NodeId], None] = lambda sender: None
        """For checks of what lasts only until the sender gets a response."""
        self._rng = rng
        self._context = contextvars.copy_context()

    def delay_s(self) -> float:
        is_late = self.is_slow and self._rng.random() < 0.03
        return 0.3 if is_late else self._rng.uniform(0.0002, 0.003)

    def links(self, one: NodeId, other: NodeId) -> bool:
        """Whether messages are delivered in both directions."""
        return (one, other) not in self.cuts and (other, one) not in self.cuts

    async def carry(self, sender: NodeId, receiver: NodeId) -> None:
        """Wait as long as a message takes on a TCP connection that stays open."""
        pause_s = RETRANSMIT_S
        while (sender, receiver) in self.cuts or self._rng.random() < self.loss:
            await asyncio.sleep(pause_s)
            pause_s *= 2
        await asyncio.sleep(self.delay_s())

    def send(self, sender: NodeId, receiver: NodeId, deliver: Callable[[], None]) -> None:
        self._send_on(sender, Connection(receiver), deliver)

    def _is_lost(self, sender: NodeId, receiver: NodeId) -> bool:
        return (sender, receiver) in self.cuts or self._rng.random() < self.loss

    def _send_on(self, sender: NodeId, connection: Connection, deliver: Callable[[], None]) -> None:
        if self._is_lost(sender, connection.receiver):
            connection.is_broken = True
        if not connection.is_broken:
            at_s = self.loop.time() + self.delay_s()
            if self._rng.random() < BUNCHED:
                at_s = ceil(at_s / BUNCH_S) * BUNCH_S
            connection.arrives_s = max(connection.arrives_s, at_s)
            self.loop.call_at(connection.arrives_s, deliver, context=self._context)

    def _retransmit(
        self, sender: NodeId, connection: Connection, deliver: Callable[[], None], pause_s: float
    ) -> None:
        """Send a lost request again after a pause, which doubles until it gets through."""

        def send_again() -> None:
            if not self._is_lost(sender, connection.receiver):
                deliver()
            elif 2 * pause_s <= RETRANSMIT_S_MAX:
                self._retransmit(sender, connection, deliver, 2 * pause_s)

        at_s = max(connection.arrives_s, self.loop.time() + pause_s)
        self.loop.call_at(at_s, send_again, context=self._context)

    # Any: the message's class depends on the key, see the codec.
    async def ask(
        self, sender: NodeId, receiver: NodeId, key: ApiKey, version: int, message: object, s: float
    ) -> Any:
        """As `ask_on`, with a new connection."""
        return await self.ask_on(sender, Connection(receiver), key, version, message, s)

    async def ask_on(
        self,
        sender: NodeId,
        connection: Connection,
        key: ApiKey,
        version: int,
        message: object,
        s: float,
    ) -> Any:
        """Send a request and wait for the response for `s` seconds.

        Raises:
            ConnectionError: There was none. The request may have been carried out.
        """
        self.on_request(sender)
        receiver = connection.receiver
        body = codec.encode_request(key, version, message)
        frame = b"".join(header.request_frame(key, version, 0, "simulated", body))[SIZE_BYTES:]
        self.trace.update(f"{self.loop.time()!r} {sender} {receiver}".encode() + frame)
        answer: asyncio.Future[bytes | None] = self.loop.create_future()
        server = self.servers[receiver]

        def take(data: bytes | None) -> None:
            if not answer.done():
                answer.set_result(data)

        def reply(data: bytes | None) -> None:
            self.send(receiver, sender, lambda: take(data))

        def deliver() -> None:
            is_open = connection.reaches(server.incarnation) and not connection.is_closed
            if not is_open or server.incarnation is None:
                reply(None)
            else:
                self.loop.spawn(
                    server.incarnation, _served(server, frame, reply, connection.client)
                )

        was_broken = connection.is_broken
        self._send_on(sender, connection, deliver)
        is_lost = connection.is_broken and not was_broken
        if is_lost and self._rng.random() < STRAGGLES:
            connection.reaches(server.incarnation)
            self._retransmit(sender, connection, deliver, RETRANSMIT_S)
        if connection.is_patient:
            await self._wait_while_frozen(server)
        try:
            async with asyncio.timeout(s):
                data = await answer
        except TimeoutError as error:
            raise ConnectionError(f"no answer to {key.name} within {s} s") from error
        if data is None:
            raise ConnectionResetError("nobody is there")
        _, body_ = header.read_response_header(key, version, memoryview(data))
        return codec.decode_response(key, version, body_)

    async def _wait_while_frozen(self, server: Server) -> None:
        end_s = self.loop.time() + PATIENCE_S
        while self.loop.is_paused(server.incarnation or "") and self.loop.time() < end_s:
            await asyncio.sleep(0.05)


async def _served(server: Server, frame: bytes, reply: Reply, client: Client) -> None:
    await server.serve(frame, reply, client)


class Link:
    """A broker's connection to another one, with the interface of `broker.replica.link` and
    `broker.peers`."""

    received_bytes = 0
    """It never grows, because a response arrives as a whole."""

    def __init__(self, network: Network, sender: NodeId, receiver: NodeId) -> None:
        self._network = network
        self._sender = sender
        self._connection = Connection(receiver)
        self._closed: asyncio.Future[None] = network.loop.create_future()

    async def send(self, version: int, request: Request[Response], timeout_ms: int) -> Response:
        if self._closed.done():
            raise ConnectionAbortedError("the link was closed")
        asking = asyncio.ensure_future(
            self._network.ask_on(
                self._sender,
                self._connection,
                request.api_key,
                version,
                request,
                timeout_ms / 1_000,
            )
        )
        await asyncio.wait([asking, self._closed], return_when=asyncio.FIRST_COMPLETED)
        if not asking.done():
            asking.cancel()
            raise ConnectionAbortedError("the link was closed")
        response: Response = asking.result()
        return response

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        return await self.send(FOLLOWER_FETCH_VERSION, request, timeout_ms)

    def close(self) -> None:
        if not self._closed.done():
            self._closed.set_result(None)
