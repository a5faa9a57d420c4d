"""Probes brokers' Kafka ports so that the failure detector can tell when a process has exited.

A port is probed when the broker connects to this controller, and again after the broker's last
connection closes. The later probes reuse the IP address from the first, so they do not depend on
DNS. If the broker's host name moves to a new IP address in between, the first probe is repeated.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from controller.active.failure_detector import FailureDetector
from klamm.common.clock import Clock
from klamm.common.ids import Offset
from klamm.metadata.image import BrokerImage
from klamm.net import dns_watch
from klamm.rpc.liveness import PROBE_PAUSES_MS, PROBE_TIMEOUT_MS


class PortProbes:
    def __init__(
        self, detector: FailureDetector, clock: Clock, on_refused: Callable[[], None]
    ) -> None:
        """Create the prober, which calls `on_refused` whenever it reports a closed port."""
        self._detector = detector
        self._clock = clock
        self._on_refused = on_refused
        self._connections = Counter[Offset]()
        """The number of open connections, by broker epoch."""
        self._tasks: set[asyncio.Task[None]] = set()

    @contextmanager
    def connected(self, broker: BrokerImage) -> Iterator[None]:
        """Track one connection from the broker for as long as the context is open."""
        ended = asyncio.Event()
        if broker.endpoints:
            task = asyncio.create_task(self._probe(broker, ended))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
        self._connections[broker.broker_epoch] += 1
        try:
            yield
        finally:
            self._connections -= Counter([broker.broker_epoch])
            ended.set()

    async def _probe(self, broker: BrokerImage, ended: asyncio.Event) -> None:
        endpoint = broker.endpoints[0]  # The inter-broker listener.
        while True:
            address_changed = asyncio.create_task(dns_watch.wait_address_change(endpoint.host))
            closed = asyncio.create_task(ended.wait())
            try:
                ip = await self._probe_once(broker, endpoint.host)
                if ip is not None:
                    self._detector.on_port_accepted(broker)
                await asyncio.wait((address_changed, closed), return_when=asyncio.FIRST_COMPLETED)
                if not address_changed.done():
                    break
            finally:
                address_changed.cancel()
                closed.cancel()
        for pause_ms in PROBE_PAUSES_MS:
            await asyncio.sleep(pause_ms / 1_000)
            if ip is None or broker.broker_epoch in self._connections:
                return
            ip = await self._probe_once(broker, ip)

    async def _probe_once(self, broker: BrokerImage, host: str) -> str | None:
        """Probe the broker's port, and return its IP address if it accepts the connection."""
        try:
            return await _connect(host, broker.endpoints[0].port)
        except ConnectionResetError:  # The process accepted the connection and then exited.
            return host
        except (OSError, UnicodeError) as error:
            is_refused = isinstance(error, ConnectionRefusedError)
            if is_refused and broker.broker_epoch not in self._connections:
                self._detector.on_port_refused(broker, self._clock.monotonic_ms())
                self._on_refused()
            return None


async def _connect(host: str, port: int) -> str:
    """Open a connection and close it. Returns the port's IP address.

    Raises:
        OSError: The connection failed or timed out.
    """
    async with asyncio.timeout(PROBE_TIMEOUT_MS / 1_000):
        transport, _ = await asyncio.get_running_loop().create_connection(
            asyncio.Protocol, host, port
        )
    transport.close()
    return str((transport.get_extra_info("peername") or (host,))[0])
