"""Connects to brokers' Kafka ports, so that the failure detector can tell that a process has ended.

A port is tried when a broker connects to this controller, and again when the last connection of the
broker has ended. The second attempt goes to the IP address of the first, so it needs no DNS.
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
"""The pauses before the attempts to find a port closed: a process may close its port last."""


class PortProbes:
    def __init__(self, detector: FailureDetector, on_refused: Callable[[], None]) -> None:
        """`on_refused` is called after the detector was told of a port that refuses connections."""
        self._detector = detector
        self._on_refused = on_refused
        self._connections = Counter[Offset]()
        """The number of open connections, by broker epoch."""
        self._tasks: set[asyncio.Task[None]] = set()

    @contextmanager
    def connected(self, broker: BrokerImage) -> Iterator[None]:
        """The context of one of the broker's connections to this controller."""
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
        endpoint = broker.endpoints[0]  # The listener for other brokers.
        try:
            host = await _connect(endpoint.host, endpoint.port)
            self._detector.on_port_accepted(broker)
            await ended.wait()
            for pause_s in PAUSES_S:
                await asyncio.sleep(pause_s)
                if broker.broker_epoch in self._connections:
                    return
                with suppress(ConnectionResetError):
                    await _connect(host, endpoint.port)
        except (OSError, UnicodeError) as error:
            is_refused = isinstance(error, ConnectionRefusedError)
            if is_refused and broker.broker_epoch not in self._connections:
                self._detector.on_port_refused(broker)
                self._on_refused()


async def _connect(host: str, port: int) -> str:
    """Open a connection and close it. Returns the port's IP address. Raises: OSError."""
    async with asyncio.timeout(CONNECT_TIMEOUT_S):
        made, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    made.close()
    return str((made.get_extra_info("peername") or (host,))[0])
