"""The gRPC transport of a node: plain text, or TLS with the `ssl.*` keys.

    TlsConfig ─▶ Transport ─┬─ server_credentials   new connections use the newest certificate
                            ├─ open_channel         host:port → calls
                            ├─ connect_slowly       the same, for a link with a long round trip
                            ├─ pinged, wait_lost    a connection that notices a lost node
                            └─ explain              why there is no connection, as a message

grpcio's TLS has two limitations: hostname verification cannot be turned off, and client
certificates cannot be optional. A node refuses to start if its configuration asks for either
(`klamm/config/security.py`).
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from weakref import WeakKeyDictionary, WeakSet

import grpc
import grpc.aio

from klamm.config.listeners import format_address, parse_address
from klamm.config.security import TlsConfig
from klamm.rpc import channel, liveness
from klamm.security import certificates, handshake, tls
from klamm.telemetry import logs
from klamm.v1.controller_pb2 import LocateRequest, LocateResponse
from klamm.v1.controller_pb2_grpc import LivenessServiceStub

_log = logs.logger(__name__)

FAILING_ADDRESSES_MAX = 64
"""How many addresses have their failed pings counted. The oldest is forgotten first, because it
probably belongs to a former controller."""

FAILURES_BEFORE_WARNING = 5
"""Consecutive attempts to reach a liveness port. A single one may fail because a machine is
busy."""

_POLL_S = 0.1
"""How often a channel's state is polled. Waiting for a change instead would keep the channel open
after the wait is cancelled."""

_PORT_UNREACHABLE = (
    f"there was no connection within {liveness.PING_TIMEOUT_MS} ms, so the link or the name server "
    "is slow, or a firewall is blocking klamm.liveness.port"
)
_PORT_MISDIRECTED = (
    "its klamm.liveness.port reaches a different controller; behind a NAT, give each controller "
    "its own port and forward it under the same number"
)


class Transport:
    """Use it in one event loop. grpcio's threads only read the newest certificates."""

    def __init__(self, config: TlsConfig | None = None, cluster_id: str = "") -> None:
        """
        Args:
            config: The TLS settings, or None for plain text.
            cluster_id: A broker's cluster id, which makes the controllers of other clusters reject
                its calls.

        Raises:
            StartError: A key or a certificate cannot be used.
        """
        self._config = config
        self.cluster_id = cluster_id
        self._certificates = (
            None if config is None else certificates.of(replace(config, is_for_grpc=True))
        )
        self._opened_with = WeakKeyDictionary[grpc.aio.Channel, tls.Material | None]()
        self._slow = WeakSet[grpc.aio.Channel]()
        self._failed_pings = Counter[str]()

    @property
    def _material(self) -> tls.Material | None:
        return None if self._certificates is None else self._certificates.material

    @property
    def client_certificates(self) -> bytes:
        """What this node's calls are authenticated with, as PEM; empty if they are anonymous."""
        material = self._material
        if material is None or self._config is None or self._config.client_auth != "required":
            return b""
        return material.certificates

    def open_channel(self, address: str) -> grpc.aio.Channel:
        """Open a channel to `host:port`, which connects on its first call. The caller must close it
        or drop its reference (see `channel.open_channel`)."""
        return self._open(address, ())

    def _open(self, address: str, more_options: channel.Options) -> grpc.aio.Channel:
        agent = channel.broker_agent(self.cluster_id)
        options = [("grpc.primary_user_agent", agent)] if self.cluster_id else []
        material = self._material
        opened = channel.open_channel(
            address, _channel_credentials(material), [*options, *more_options]
        )
        self._opened_with[opened] = material
        return opened

    async def connect_slowly(
        self, address: str, main_channel: grpc.aio.Channel
    ) -> grpc.aio.Channel | None:
        """Make one attempt with SLOW_CONNECT_TIMEOUT_MS, if `main_channel` fails to connect.

        That channel keeps making its short attempts meanwhile, because TCP backs off within a long
        one, and would notice a healed cut seconds later.

        Returns:
            A connected channel to replace `main_channel`, if the long attempt was the only one to
            succeed. That channel `is_outdated` once it loses its connection. Otherwise None, after
            a pause.
        """
        states = grpc.ChannelConnectivity
        await asyncio.sleep(_POLL_S)
        if main_channel.get_state() is not states.TRANSIENT_FAILURE:
            return None
        timeout = ("grpc.min_reconnect_backoff_ms", channel.SLOW_CONNECT_TIMEOUT_MS)
        slow = self._open(address, [timeout])
        while slow.get_state(try_to_connect=True) in (states.IDLE, states.CONNECTING):  # noqa: ASYNC110
            await asyncio.sleep(_POLL_S)
        is_connected = slow.get_state() is states.READY
        if not is_connected:
            await slow.close()
        # If the node has merely come back, the next short attempt succeeds too.
        await asyncio.sleep((channel.CONNECT_TIMEOUT_MS + 2 * channel.RECONNECT_MS) / 1_000)
        if not is_connected or main_channel.get_state() is states.READY:
            return None
        _log.info("connected over a slow link", address=address)
        self._slow.add(slow)
        return slow

    @asynccontextmanager
    async def pinged(
        self, address: str, main_channel: grpc.aio.Channel
    ) -> AsyncIterator[grpc.aio.Channel | None]:
        """A connected channel to the liveness port of a controller; see `liveness`.

        Args:
            address: The controller's usual `host:port`.
            main_channel: A channel to that address. This waits until it is connected.

        Yields:
            The channel. If connecting fails, takes too long or reaches another controller, it
            yields None instead, after pausing before the next attempt.
        """
        async with AsyncExitStack() as stack:
            pause_ms = liveness.PINGS_RETRY_MS
            try:
                opened = await self._connect_pings(address, main_channel, stack)
            except grpc.aio.AioRpcError as error:
                opened = None
                if error.code() is grpc.StatusCode.UNAVAILABLE:
                    # A connection broke. The next attempt waits for a new one, so the pings return
                    # together with the other traffic.
                    pause_ms = channel.RECONNECT_MS
            if opened is None:
                await stack.aclose()
                await asyncio.sleep(pause_ms / 1_000)
            yield opened

    async def _connect_pings(
        self, address: str, main_channel: grpc.aio.Channel, stack: AsyncExitStack
    ) -> grpc.aio.Channel | None:
        """One attempt of `pinged`; `stack` closes the channel.

        Raises:
            AioRpcError.
        """
        host, main_port = parse_address(address)
        expected = await _locate(main_channel, wait_for_ready=True)
        opened = channel.open_channel(
            format_address(host, expected.port),
            _channel_credentials(self._material),
            liveness.CHANNEL_OPTIONS,
            main_port=main_port,
        )
        stack.push_async_callback(opened.close)
        try:
            async with asyncio.timeout(liveness.PING_TIMEOUT_MS / 1_000):
                await opened.channel_ready()
        except TimeoutError:
            self._on_no_pings(address, expected.port, _PORT_UNREACHABLE)
            return None
        reached = await _locate(opened, wait_for_ready=False)  # Its deadline is that of the pings.
        if reached.incarnation_id != expected.incarnation_id:
            self._on_no_pings(address, expected.port, _PORT_MISDIRECTED)
            return None
        del self._failed_pings[address]
        return opened

    def _on_no_pings(self, address: str, port: int, reason: str) -> None:
        if address not in self._failed_pings and len(self._failed_pings) >= FAILING_ADDRESSES_MAX:
            del self._failed_pings[next(iter(self._failed_pings))]
        self._failed_pings[address] += 1
        if self._failed_pings[address] == FAILURES_BEFORE_WARNING:
            _log.warning(
                "cannot exchange pings with a controller, so a lost machine will be detected only "
                f"after the usual timeouts (by default 9 s for a broker): {reason}",
                controller=address,
                port=port,
            )

    async def wait_lost(
        self, address: str, main_channel: grpc.aio.Channel, on_connected: Callable[[], None]
    ) -> bool:
        """Wait until a controller stops responding to pings. The arguments are as for `pinged`.
        Returns False, without having called `on_connected`, if there never was a connection."""
        async with self.pinged(address, main_channel) as opened:
            if opened is None:
                return False
            on_connected()
            await opened.wait_for_state_change(grpc.ChannelConnectivity.READY)
            return True

    def is_outdated(self, opened: grpc.aio.Channel) -> bool:
        """Whether a channel is disconnected, and would reconnect with old certificates, or with
        the long attempts of `connect_slowly`.

        Existing connections remain, because TLS checks certificates only in the handshake.
        """
        is_usual = self._opened_with.get(opened) is self._material and opened not in self._slow
        return not is_usual and opened.get_state() is not grpc.ChannelConnectivity.READY

    def server_credentials(self) -> grpc.ServerCredentials | None:
        """The credentials for a server's port; None stands for plain text."""
        in_use = self._material
        if self._config is None or in_use is None:
            return None

        def fetch_certificates() -> grpc.ServerCertificateConfiguration | None:
            """Called by a thread of grpcio before each handshake. None keeps the certificates."""
            nonlocal in_use
            newest = self._material
            if newest is None or newest is in_use:
                return None
            in_use = newest
            return _server_certificates(newest)

        return grpc.dynamic_ssl_server_credentials(
            _server_certificates(in_use),
            fetch_certificates,  # type: ignore[arg-type]  # it may give None, says grpcio
            require_client_authentication=self._config.client_auth == "required",
        )

    async def renew(self) -> None:
        """Reload certificates when their files change, until cancelled."""
        if self._certificates is not None:
            await self._certificates.keep_renewing()
        await asyncio.get_running_loop().create_future()  # Without TLS there are no files.

    async def explain(self, address: str) -> str:
        """Explain how TLS, or the lack of it, prevents a connection to `host:port`. Returns "" if
        it does not."""
        return await handshake.explain(address, self._config, self._material)


async def _locate(opened: grpc.aio.Channel, *, wait_for_ready: bool) -> LocateResponse:
    return await LivenessServiceStub(opened).Locate(LocateRequest(), wait_for_ready=wait_for_ready)


def _server_certificates(material: tls.Material) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration(
        [(material.key, material.certificates)], material.authorities or None
    )


def _channel_credentials(material: tls.Material | None) -> grpc.ChannelCredentials | None:
    if material is None:
        return None
    return grpc.ssl_channel_credentials(
        material.authorities or None, material.key or None, material.certificates or None
    )
