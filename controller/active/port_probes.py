"""Connects to brokers' Kafka ports, so that the failure detector can tell that a process has ended.

A port is tried once when a broker connects to this controller, and again when the last connection
of the broker has ended. The second attempt goes to the IP address of the first, so it needs no DNS.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from controller.active.failure_detector import FailureDetector
from klamm.common.ids import Offset
from klamm.common.metadata.image import BrokerImage

CONNECT_TIMEOUT_S = 1.0

PAUSES_S = (0, 0.005, 0.02, 0.05, 0.1, 0.2)
"""The pauses before the attempts to find a port closed. A process that ends may close its
connections before its port."""


class PortProbes:
    def __init__(self, detector: FailureDetector, on_refused: Callable[[], None]) -> None:
        """`on_refused` is called after the detector was told of a port that refuses connections."""
        self._detector = detector
        self._on_refused = on_refused
        self._connections = Counter[Offset]()
        """The number of open connections, by broker epoch."""
        self._hosts: dict[Offset, str] = {}
        """The IP address at which the port has accepted a connection, by broker epoch."""
        self._tasks: set[asyncio.Task[None]] = set()

    @contextmanager
    def connected(self, broker: BrokerImage) -> Iterator[None]:
        """The context of one of the broker's connections to this controller."""
        self._connections[broker.broker_epoch] += 1
        if broker.endpoints and broker.broker_epoch not in self._hosts:
            self._keep(asyncio.create_task(self._find_open(broker)))
        try:
            yield
        finally:
            self._connections -= Counter([broker.broker_epoch])
            if broker.endpoints and broker.broker_epoch not in self._connections:
                self._keep(asyncio.create_task(self._find_closed(broker)))

    async def _find_open(self, broker: BrokerImage) -> None:
        endpoint = broker.endpoints[0]  # The listener for other brokers.
        with suppress(OSError, UnicodeError):
            self._hosts[broker.broker_epoch] = await _connect(endpoint.host, endpoint.port)
            self._detector.on_port_accepted(broker)

    async def _find_closed(self, broker: BrokerImage) -> None:
        epoch = broker.broker_epoch
        for pause_s in PAUSES_S:
            await asyncio.sleep(pause_s)
            if epoch in self._connections or epoch not in self._hosts:
                return
            try:
                await _connect(self._hosts[epoch], broker.endpoints[0].port)
            except ConnectionRefusedError:
                if epoch not in self._connections:
                    self._detector.on_port_refused(broker)
                    self._on_refused()
                break
            except OSError:
                continue
        if epoch not in self._connections:
            self._hosts.pop(epoch, None)

    def _keep(self, task: asyncio.Task[None]) -> None:
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


async def _connect(host: str, port: int) -> str:
    """Open a connection and close it. Returns the port's IP address. Raises: OSError."""
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        transport, _ = await asyncio.get_running_loop().create_connection(
            asyncio.Protocol, host, port
        )
    transport.close()
    return str((transport.get_extra_info("peername") or (host,))[0])
