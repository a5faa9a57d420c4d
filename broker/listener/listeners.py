"""All Kafka listeners of a broker: their sockets and limits, and how they are shut down.

    bind ─▶ ports are known; clients are queued ─▶ serve ─▶ clients are served ─▶ stop

`bind` comes first, because the broker must register its ports with the controllers. It starts
serving only once that registration appears in its metadata. Until then, new connections wait in the
listen backlog instead of being refused.
"""

import asyncio
import math
import ssl
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from heapq import nsmallest

from broker.listener.connection import Connection, Identify
from broker.listener.dispatch import Client, ConnectionFault, Dispatcher
from broker.listener.frames import FrameReader, Scratch
from broker.listener.queued import QueuedRequests
from broker.listener.security import SecuritySetup
from broker.peers import sending_broker
from broker.quotas.connections import ConnectionQuotas
from klamm.common.clock import Clock, SystemClock
from klamm.common.errors import RAISE_LIMIT_ADVICE
from klamm.config.broker import BrokerConfig
from klamm.metadata.access import ScramCredential, ScramUser
from klamm.net import descriptors
from klamm.net.connection_scheduler import ConnectionScheduler
from klamm.net.listening import open_sockets
from klamm.net.unauthenticated import TlsServerProtocol, UnauthenticatedConnections
from klamm.telemetry.logs import RateLimitedLogger, logger
from klamm.telemetry.metrics import BROKER_CONNECTIONS, BROKER_CONNECTIONS_REFUSED

log = logger(__name__)

SWEEP_INTERVAL_MS_MAX = 1_000
"""The longest interval between two sweeps for idle connections. It is shorter if their timeout is
short."""

CLOSED_PER_SWEEP_MAX = 32
"""How many idle connections one sweep closes while too many files are open."""

IDLE_S_MIN = 10.0
"""The minimum idle time of those connections."""

LINGER_MS_MAX = 5_000
"""How long a closing connection waits for the client to receive its last responses."""

UNAUTHENTICATED_MAX = 1_000
"""The maximum number of connections that are in their TLS handshake or have not authenticated."""

HANDSHAKE_TIMEOUT_S = 10.0
"""Clients that have not completed the TLS handshake by then are disconnected."""

AUTHENTICATE_S_MAX = 30.0
"""Clients that have not authenticated by then are disconnected, because connections are limited.
Real clients give up by then anyway."""

REFUSAL_LOG_INTERVAL_MS = 1_000
"""Refused connections are counted and logged in one line per interval, so that a flood of
connections does not fill the disk."""


class Listeners:
    """The listeners of one broker."""

    def __init__(self, config: BrokerConfig, quotas: ConnectionQuotas | None = None) -> None:
        self._config = config
        self._quotas = quotas or ConnectionQuotas()
        self._scratch = Scratch()
        self._unauthenticated_clients = UnauthenticatedConnections(UNAUTHENTICATED_MAX)
        self._unauthenticated_brokers = UnauthenticatedConnections(UNAUTHENTICATED_MAX)
        """A separate budget for the listener that only brokers use, so that clients cannot displace
        them."""
        self._request_limits: QueuedRequests | None = None
        self._sockets: dict[str, list[descriptors.ListeningSocket]] = {}
        self._servers: list[asyncio.Server] = []
        self._renewals: list[asyncio.Task[None]] = []
        self._connections: dict[Connection, None] = {}
        self._connections_by_host: Counter[str] = Counter()
        self._all_closed = asyncio.Event()
        self._sweep_timer: asyncio.TimerHandle | None = None
        self._close_log = RateLimitedLogger(log)
        self._refused_count = 0
        """Connections refused since the last log line."""
        self._refusal_logged_s = float("-inf")

    async def bind(self) -> dict[str, int]:
        """Open the listeners' sockets. Returns the port of each listener by its name.

        Raises:
            StartError: A port is unavailable. All sockets are closed again in that case.
        """
        config = self._config
        try:
            for listener in config.listeners:
                self._sockets[listener.name] = await open_sockets(
                    listener,
                    backlog=config.socket_listen_backlog_size,
                    send_bytes=config.socket_send_buffer_bytes,
                    receive_bytes=config.socket_receive_buffer_bytes,
                )
        except BaseException:
            self._close_sockets()
            raise
        return self.ports

    @property
    def ports(self) -> dict[str, int]:
        """Ports of the open listeners, by name."""
        return {name: sockets[0].getsockname()[1] for name, sockets in self._sockets.items()}

    @property
    def count(self) -> int:
        """The number of open connections."""
        return len(self._connections)

    @property
    def has_clients(self) -> bool:
        """Whether a client other than a broker is connected, and has sent a request."""
        return any(
            sending_broker(client_id) is None
            for connection in self._connections
            for client_id in connection.client_ids
        )

    async def serve(
        self,
        dispatcher: Dispatcher,
        clock: Clock | None = None,
        users: Callable[[], Mapping[ScramUser, ScramCredential]] = dict,
    ) -> None:
        """Accept connections, and handle their requests with `dispatcher`. To be called after
        `bind`.

        Args:
            clock: The clock for session expiry.
            users: Returns the SCRAM credentials in the latest metadata.

        Raises:
            StartError: Certificates cannot be used.
        """
        loop = asyncio.get_running_loop()
        config = self._config
        request_limits = QueuedRequests(
            config.queued_max_requests, config.queued_max_request_bytes, loop
        )
        self._request_limits = request_limits
        scheduler = ConnectionScheduler(loop)
        backlog = config.socket_listen_backlog_size
        for name, sockets in self._sockets.items():
            security = config.security[name]
            setup = await SecuritySetup.load(
                security, clock or SystemClock(), users, config.cluster_id
            )
            if setup.renewal is not None:
                self._renewals.append(asyncio.create_task(setup.renewal, name=f"tls {name}"))
            login_scheduler = ConnectionScheduler(loop)
            create_connection = partial(
                self._create_connection,
                dispatcher,
                name,
                request_limits,
                scheduler,
                login_scheduler,
                setup.identify,
            )
            port = sockets[0].getsockname()[1]
            context = setup.context
            protocol = (
                create_connection
                if context is None
                else partial(_with_tls, create_connection, context, login_scheduler)
            )
            for socket in sockets:
                self._servers.append(await descriptors.accept(protocol, socket, backlog))
            log.info("listening", listener=name, port=port)
        self._sweep_later(loop)

    def close_deleted_users(self, users: set[ScramUser]) -> None:
        """Close the connections that have logged in with these passwords."""
        for connection in list(self._connections):
            connection.abort_if_user_in(users)

    async def stop(self, timeout_ms: int) -> None:
        """Stop accepting connections and requests, send the responses of those being handled, and
        close. After `timeout_ms`, connections are closed anyway. May be called at any time."""
        if self._sweep_timer is not None:
            self._sweep_timer.cancel()
            self._sweep_timer = None
        for server in self._servers:
            server.close()
        for connection in list(self._connections):
            connection.end()
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                while self._connections:
                    self._all_closed.clear()
                    await self._all_closed.wait()
        except TimeoutError:
            log.warning("connections aborted", count=len(self._connections))
            for connection in list(self._connections):
                connection.abort()
            await asyncio.sleep(0)  # `connection_lost` is called in the next iteration.
        self._servers.clear()
        for renewal in self._renewals:
            renewal.cancel()
        self._close_sockets()

    # Called by connections: see `ListenerCallbacks`.

    def unauthenticated(self, connection: Connection) -> UnauthenticatedConnections:
        return (
            self._unauthenticated_brokers
            if self._is_inter_broker(connection)
            else self._unauthenticated_clients
        )

    def admit(self, connection: Connection, host: str) -> str | None:
        limits = self._config.dynamic
        per_ip_max = limits.max_connections_per_ip
        if limits.max_connections_per_ip_overrides:
            per_ip_max = limits.max_connections_per_ip_overrides.get(host, per_ip_max)
        if self._connections_by_host[host] >= per_ip_max:
            return (
                f"too many connections from {host}: {self._connections_by_host[host]} are already "
                "open (max.connections.per.ip)"
            )
        count = len(self._connections)
        is_full = count >= limits.max_connections and not self._is_inter_broker(connection)
        if is_full and not self._unauthenticated_clients.close_one():
            return f"too many connections: {count} are already open (max.connections)"
        self._connections[connection] = None
        self._connections_by_host[host] += 1
        BROKER_CONNECTIONS.labels(connection.listener).inc()
        return None

    def throttle(self, connection: Connection, host: str) -> tuple[int, bool]:
        now_ms = int(asyncio.get_running_loop().time() * 1_000)
        if wait_ms := self._quotas.ip_throttle_ms(host, now_ms):
            BROKER_CONNECTIONS_REFUSED.labels("throttled").inc()
            return wait_ms, True
        if self._is_inter_broker(connection):
            return 0, False  # max.connection.creation.rate does not apply to brokers.
        rate_max = self._config.dynamic.max_connection_creation_rate
        return self._quotas.wait_ms(now_ms, rate_max), False

    def _is_inter_broker(self, connection: Connection) -> bool:
        """Whether the connection came through the listener that only brokers use."""
        config = self._config
        inter_broker_listener = config.inter_broker_listener_name
        return len(config.listeners) > 1 and connection.listener == inter_broker_listener

    def on_connection_closed(self, connection: Connection, host: str) -> None:
        self._connections.pop(connection, None)
        if not self._connections:
            self._all_closed.set()
        self._connections_by_host[host] -= 1
        if not self._connections_by_host[host]:
            del self._connections_by_host[host]
        BROKER_CONNECTIONS.labels(connection.listener).dec()

    def log_fault(self, client: Client, fault: ConnectionFault) -> None:
        BROKER_CONNECTIONS_REFUSED.labels(fault.reason).inc()
        fields = {"peer": client, "listener": client.listener, "reason": fault}
        if fault.reason not in ("limit", "tls"):
            self._close_log.warning("connection closed", **fields, api=fault.api)
            return
        self._refused_count += 1
        now_s = asyncio.get_running_loop().time()
        if now_s - self._refusal_logged_s >= REFUSAL_LOG_INTERVAL_MS / 1_000:
            log.warning("connections refused", **fields, count=self._refused_count)
            self._refused_count = 0
            self._refusal_logged_s = now_s

    # Internals.

    def _create_connection(
        self,
        dispatcher: Dispatcher,
        listener: str,
        request_limits: QueuedRequests,
        scheduler: ConnectionScheduler,
        login_scheduler: ConnectionScheduler,
        identify: Identify | None,
    ) -> Connection:
        reader = FrameReader(self._scratch, self._config.socket_request_max_bytes)
        loop = asyncio.get_running_loop()
        return Connection(
            self,
            dispatcher,
            listener,
            reader,
            request_limits,
            scheduler,
            login_scheduler,
            loop,
            identify,
        )

    def _sweep_later(self, loop: asyncio.AbstractEventLoop) -> None:
        max_idle_ms = self._config.connections_max_idle_ms
        interval_ms = max(10, min(SWEEP_INTERVAL_MS_MAX, max_idle_ms // 4))
        if max_idle_ms < 0:
            interval_ms = SWEEP_INTERVAL_MS_MAX
        self._sweep_timer = loop.call_later(interval_ms / 1_000, self._close_idle_connections, loop)

    def _close_idle_connections(self, loop: asyncio.AbstractEventLoop) -> None:
        """Close connections that have not sent a complete request for too long."""
        if self._sweep_timer is not None and loop.time() - self._sweep_timer.when() > 1:
            self._sweep_later(loop)  # This process was paused: first read what clients have sent.
            return
        max_idle_ms = self._config.connections_max_idle_ms
        idle_since_s = loop.time() - max_idle_ms / 1_000 if max_idle_ms >= 0 else -math.inf
        linger_since_s = loop.time() - LINGER_MS_MAX / 1_000
        is_short_of_memory = (
            self._request_limits is not None and self._request_limits.is_short_of_memory
        )
        aborted_count = 0
        for connection in list(self._connections):
            if is_short_of_memory and connection.is_slow_to_send(loop.time()):
                aborted_count += 1
                connection.abort()
            if connection.is_unauthenticated(loop.time() - AUTHENTICATE_S_MAX):
                connection.abort()
            since_s = linger_since_s if connection.is_ending else idle_since_s
            if connection.last_active_s <= since_s and (connection.is_ending or connection.is_idle):
                log.debug("idle connection closed", listener=connection.listener)
                connection.abort()
        if descriptors.is_running_low():
            self._close_to_free_descriptors(loop.time())
        if aborted_count:
            log.warning(
                "slow requests aborted",
                reason="other requests are waiting for memory",
                count=aborted_count,
            )
        self._sweep_later(loop)

    def _close_to_free_descriptors(self, now_s: float) -> None:
        """Close the longest-idle connections, to free descriptors for other clients and new
        partitions. Their clients reconnect when they have a request."""
        idle = (connection for connection in self._connections if connection.is_idle)
        longest_idle = nsmallest(
            CLOSED_PER_SWEEP_MAX, idle, key=lambda connection: connection.last_active_s
        )
        to_close = [
            connection
            for connection in longest_idle
            if connection.last_active_s <= now_s - IDLE_S_MIN
        ]
        for connection in to_close:
            connection.abort()
        if to_close:
            self._close_log.warning(
                f"idle connections closed: too many open files. {RAISE_LIMIT_ADVICE}",
                count=len(to_close),
            )

    def _close_sockets(self) -> None:
        for sockets in self._sockets.values():
            for socket in sockets:
                socket.close()
        self._sockets.clear()


def _with_tls(
    create_connection: Callable[[], Connection],
    context: ssl.SSLContext,
    scheduler: ConnectionScheduler,
) -> asyncio.BaseProtocol:
    connection = create_connection()
    return TlsServerProtocol(
        connection,
        context,
        HANDSHAKE_TIMEOUT_S,
        connection.on_accepted,
        connection.on_socket_closed,
        scheduler.run,
        partial(connection.is_unauthenticated, math.inf),
    )
