"""The simulated network between the nodes: delays, losses, and links that are cut.

The network knows only hosts, which are numbered. A node starts out on the host with its own id as
the number, but it may move, and another node may take its place (see `turnover`).
"""

import asyncio
import contextvars
import random
from collections import deque
from collections.abc import Callable, Coroutine
from hashlib import blake2b
from typing import TYPE_CHECKING, Any

from klamm.rpc import liveness
from tests.sim.loop import SimulatedLoop

if TYPE_CHECKING:
    from tests.sim.driver.transport import Server

Work = Callable[..., Coroutine[Any, Any, None]]

KEEPALIVE_S = 8.0
"""A conversation ends if its messages do not arrive for this long (klamm/rpc/channel)."""

RETRANSMIT_S = 0.2

REFUSED = "failed to connect to all addresses; last error: Connection refused"
"""grpcio's wording, which tells a client that its request was never sent."""

WRITE_S = 0.0001
SLOW_WRITE_S = 0.01
SLOW_WRITE_CHANCE = 0.1
"""Probability that a write on a stream completes so late that its response may arrive before."""


class Network:
    def __init__(
        self, loop: SimulatedLoop, rng: random.Random, found: Callable[[BaseException], None]
    ) -> None:
        self.loop = loop
        self.found = found
        self.servers: dict[int, Server] = {}
        """The server on each host that accepts calls."""
        self.delay_s = (0.0001, 0.002)
        self.slow_chance = 0.0
        """Probability that a message is lost once, and sent again after RETRANSMIT_S."""
        self.loss = 0.0
        """Probability that a message breaks its conversation."""
        self.flooded: set[int] = set()
        """The hosts that respond to everything except pings."""
        self.messages = 0
        self.trace = blake2b()
        """A hash of everything that was sent."""
        self._rng = rng
        self._cuts: dict[tuple[int, int], int] = {}
        self._context = contextvars.copy_context()
        self._conversations: dict[Conversation, None] = {}
        self._watchers: dict[int, list[asyncio.Future[None]]] = {}

    def listen(self, host: int, server: "Server") -> None:
        """Let a server accept the calls to this host."""
        assert host not in self.servers, f"two servers on host {host}"
        self.servers[host] = server
        self._wake_watchers(host)

    def stop_listening(self, host: int) -> None:
        """Refuse further calls to this host."""
        self.servers.pop(host, None)
        self._wake_watchers(host)

    def watch(self, host: int) -> "asyncio.Future[None]":
        """Return a future that is done when a server starts or stops listening on this host."""
        changed = self.loop.create_future()
        self._watchers.setdefault(host, []).append(changed)
        return changed

    def _wake_watchers(self, host: int) -> None:
        for changed in self._watchers.pop(host, ()):
            _resolve(changed)

    def cut(self, sender: int, receiver: int) -> None:
        """Cut a link in one direction. It works again after as many calls of `heal`."""
        link = (sender, receiver)
        self._cuts[link] = self._cuts.get(link, 0) + 1

    def heal(self, sender: int, receiver: int) -> None:
        link = (sender, receiver)
        self._cuts[link] = max(0, self._cuts.get(link, 0) - 1)

    def heal_all(self) -> None:
        self._cuts.clear()
        self.slow_chance = self.loss = 0.0
        self.delay_s = (0.0001, 0.002)

    def is_cut(self, sender: int, receiver: int) -> bool:
        return self._cuts.get((sender, receiver), 0) > 0

    def delay(self) -> float:
        return self._rng.uniform(*self.delay_s)

    def written(self) -> "asyncio.Future[None]":
        """A future that is done when a write which begins now completes."""
        written = self.loop.create_future()
        longest_s = SLOW_WRITE_S if self.chance(SLOW_WRITE_CHANCE) else WRITE_S
        self.after(self._rng.uniform(0, longest_s), _resolve, written)
        return written

    def chance(self, of: float) -> bool:
        return of > 0 and self._rng.random() < of

    def after(self, delay_s: float, deliver: Callable[..., None], *args: Any) -> None:
        self.loop.call_later(delay_s, deliver, *args, context=self._context)

    def later(self, sender: int, receiver: int, deliver: Callable[[], None]) -> None:
        """Deliver a message of the transport itself. It is lost if the link is cut."""
        if not self.is_cut(sender, receiver):
            self.after(self.delay(), deliver)

    def spawn(self, incarnation: str, work: Work, *args: Any) -> "asyncio.Task[None]":
        """Run a coroutine as part of an incarnation. An exception in it fails the run."""
        return self.loop.spawn(incarnation, self._watched(work, args))

    async def _watched(self, work: Work, args: tuple[Any, ...]) -> None:
        try:
            await work(*args)
        except Exception as error:
            self.found(error)

    def opened(self, conversation: "Conversation") -> None:
        self._conversations[conversation] = None

    def ended(self, conversation: "Conversation") -> None:
        self._conversations.pop(conversation, None)

    def died(self, incarnation: str, *, silently: bool) -> None:
        """Break the conversations of a dead incarnation: soon, or if it died silently, after the
        keepalive timeout."""
        for conversation in list(self._conversations):
            if incarnation in (conversation.caller, conversation.accepted_by):
                self.after(
                    KEEPALIVE_S if silently else self.delay(), conversation.break_off, "it died"
                )

    async def wait_lost(self, sender: int, receiver: int, on_connected: Callable[[], None]) -> bool:
        """As `Transport.wait_lost`: a ping has no response if the link is cut in either direction,
        or the process that accepted the connection is dead, paused or `flooded`."""
        server = self.servers.get(receiver)

        def responds() -> bool:
            is_cut = self.is_cut(sender, receiver) or self.is_cut(receiver, sender)
            if is_cut or server is None or self.servers.get(receiver) is not server:
                return False
            return receiver not in self.flooded and not self.loop.is_paused(server.incarnation)

        if not responds():
            await asyncio.sleep((liveness.PING_TIMEOUT_MS + liveness.PINGS_RETRY_MS) / 1_000)
            return False
        on_connected()
        while True:
            await asyncio.sleep(liveness.PING_INTERVAL_MS / 1_000)
            if not responds():
                await asyncio.sleep(liveness.PING_TIMEOUT_MS / 1_000)
                if not responds():
                    return True

    def break_some(self, chance: float) -> None:
        """Reset each connection with this probability."""
        for conversation in list(self._conversations):
            if self.chance(chance):
                self.after(self.delay(), conversation.break_off, "reset")


def _resolve(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)


class Conversation:
    """A call or a stream between two incarnations."""

    def __init__(self, network: Network, client: int, caller: str, server: int) -> None:
        self.network = network
        self.client = client
        self.caller = caller
        self.server = server
        self.accepted_by = ""
        self.over = False
        network.opened(self)

    def end(self) -> None:
        self.over = True
        self.network.ended(self)

    def refuse(self) -> None:
        """Fail the call, because no server accepts it."""
        if not self.over:
            self.end()
            self.network.later(self.server, self.client, lambda: self.client_broken(REFUSED))

    def break_off(self, why: str) -> None:
        """Break the conversation at both ends."""
        if not self.over:
            self.end()
            self.client_broken(why)
            self.server_broken()

    def client_broken(self, why: str) -> None:
        raise AssertionError("each kind has its own")

    def server_broken(self) -> None:
        raise AssertionError("each kind has its own")


class Pipe:
    """One direction of a conversation. Messages arrive in order, and are held back while the link
    is cut."""

    def __init__(
        self,
        conversation: Conversation,
        sender: int,
        receiver: int,
        deliver: Callable[[Any], None],
    ) -> None:
        self._conversation = conversation
        self._network = conversation.network
        self._sender = sender
        self._receiver = receiver
        self._deliver = deliver
        self._flight: deque[tuple[float, bytes | None]] = deque()
        self._held_since_s: float | None = None

    def send(self, item: bytes | None) -> None:
        network = self._network
        network.messages += 1
        network.trace.update(f"{network.loop.time()!r} {self._sender} {self._receiver}".encode())
        network.trace.update(item or b"")
        delay_s = network.delay()
        if network.chance(network.slow_chance):
            delay_s += RETRANSMIT_S
        if network.chance(network.loss):
            network.after(delay_s, self._conversation.break_off, "lost")
        self._flight.append((network.loop.time() + delay_s, item))
        if len(self._flight) == 1:
            network.after(delay_s, self._pump)

    def _pump(self) -> None:
        network = self._network
        conversation = self._conversation
        if conversation.over:
            self._flight.clear()
            return
        now_s = network.loop.time()
        if network.is_cut(self._sender, self._receiver):
            if self._held_since_s is None:
                self._held_since_s = now_s
            if now_s - self._held_since_s > KEEPALIVE_S:
                conversation.break_off("keepalive")
                return
            network.after(RETRANSMIT_S, self._pump)
            return
        self._held_since_s = None
        _, item = self._flight.popleft()
        self._deliver(item)
        if self._flight:
            network.after(max(0.0, self._flight[0][0] - now_s), self._pump)
