"""A client connection to a broker, which sends one Kafka request at a time.

A response is read into one buffer of its size. Its records are memoryviews of that buffer. A
connection is closed when the broker's host name no longer resolves to its IP address.
"""

import asyncio
import secrets
import ssl
from typing import Any, Self, cast

from klamm.common.errors import StartError
from klamm.config.security import PLAIN_TEXT, LinkSecurity, Login, TlsConfig
from klamm.metadata.access import ScramMechanism
from klamm.net import dns_watch
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey, Request, Response
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from klamm.protocol.messages.sasl_handshake import SaslHandshakeRequest
from klamm.protocol.schema import Buffer
from klamm.security import certificates, scram

FRAME_BYTES_MAX = 128 * 1024 * 1024
"""Larger than any response, even one that exceeds its size limit by a batch."""

_SIZE_BYTES = 4


class KafkaLink(asyncio.BufferedProtocol):
    """Create it with `connect`. Only one task may use it, but any may call `close`."""

    def __init__(self, client_id: str) -> None:
        self.received_bytes = 0
        """The bytes received on this connection, including those of an incomplete response."""
        self._client_id = client_id
        self._correlation_id = 0
        self._transport: asyncio.Transport | None = None
        self._pending_response: asyncio.Future[memoryview] | None = None
        self._size = bytearray(_SIZE_BYTES)
        self._frame: memoryview | None = None
        """None while the size is being read."""
        self._filled = 0
        self._dns_watch: asyncio.Task[None] | None = None

    @classmethod
    async def connect(
        cls,
        client_id: str,
        host: str,
        port: int,
        timeout_ms: int,
        security: LinkSecurity = PLAIN_TEXT,
    ) -> Self:
        """Connect, and authenticate if `security` says so.

        Args:
            client_id: The client id that the broker sees.
            host: The broker's host.
            port: Its port.
            timeout_ms: For everything together.
            security: TLS and SASL settings.

        Raises:
            OSError: There was no connection in time, or TLS or the authentication failed.
        """
        loop = asyncio.get_running_loop()
        context = None
        try:
            async with asyncio.timeout(timeout_ms / 1_000):
                if security.tls is not None:
                    context = await asyncio.to_thread(_context, security.tls)
                _, link = await dns_watch.connect(
                    host,
                    lambda: loop.create_connection(lambda: cls(client_id), host, port, ssl=context),
                )
                link.watch_dns(host)
                if security.login is not None:
                    try:
                        await link.authenticate(security.login, timeout_ms)
                    except BaseException:
                        link.close()
                        raise
        except TimeoutError as error:
            raise ConnectionError(
                f"could not connect to {host}:{port} within {timeout_ms} ms"
            ) from error
        return link

    def watch_dns(self, host: str) -> None:
        """Close the connection as soon as `host` resolves without its IP address."""
        if self._transport is None or self._transport.is_closing():
            return
        peer = self._transport.get_extra_info("peername")
        if peer and dns_watch.is_host_name(host):
            self._dns_watch = asyncio.create_task(dns_watch.wait_address_change(host, peer[0]))
            self._dns_watch.add_done_callback(lambda _: self.close())

    async def send(self, version: int, request: Request[Response], timeout_ms: int) -> Response:
        """Send a request, and wait for its response.

        Raises:
            OSError: The connection broke, or there was no response in time. The broker may have
                handled the request.
        """
        assert self._pending_response is None, "only one request at a time"
        if self._transport is None or self._transport.is_closing():
            raise ConnectionResetError("the connection is closed")
        key = request.api_key
        self._correlation_id = (self._correlation_id + 1) & 0x7FFFFFFF
        self._pending_response = asyncio.get_running_loop().create_future()
        try:
            self._transport.writelines(self._request_frame(key, version, request))
            async with asyncio.timeout(timeout_ms / 1_000):
                frame = await self._pending_response
        except TimeoutError as error:
            self.close()
            raise ConnectionError(f"no response to {key.name} within {timeout_ms} ms") from error
        finally:
            self._pending_response = None
        response: Response = self._response(key, version, frame)
        return response

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()
        self._fail(ConnectionAbortedError("the connection was closed"))

    def _request_frame(self, key: ApiKey, version: int, request: object) -> list[Buffer]:
        body = codec.encode_request(key, version, request)
        return header.request_frame(key, version, self._correlation_id, self._client_id, body)

    # Any: the class of the response depends on the key, see the codec.
    def _response(self, key: ApiKey, version: int, frame: memoryview) -> Any:
        try:
            correlation_id, body = header.read_response_header(key, version, frame)
            if correlation_id != self._correlation_id:
                raise MalformedFrameError(
                    f"the response has correlation id {correlation_id}, expected "
                    f"{self._correlation_id}"
                )
            return codec.decode_response(key, version, body)
        except MalformedFrameError as error:
            self.close()
            raise ConnectionError(str(error)) from error

    async def authenticate(self, login: Login, timeout_ms: int) -> None:
        """Authenticate with SASL.

        Raises:
            OSError: The broker refused, or the connection broke.
        """

        async def exchange(message: bytes) -> bytes:
            request = SaslAuthenticateRequest(auth_bytes=message)
            response = await self.send(1, request, timeout_ms)
            if response.error_code:
                raise PermissionError(f"{login.user} could not log in: {response.error_message}")
            return response.auth_bytes

        handshake = SaslHandshakeRequest(mechanism=login.mechanism)
        response = await self.send(1, handshake, timeout_ms)
        if response.error_code:
            offered = ", ".join(response.mechanisms) or "the listener does not accept passwords"
            raise PermissionError(
                f"the broker supports {offered or 'no password'}, not {login.mechanism}"
            )
        if login.mechanism == "PLAIN":
            await exchange(f"\0{login.user}\0{login.password}".encode())
            return
        mechanism = ScramMechanism[login.mechanism.replace("-", "_")]
        nonce = secrets.token_urlsafe(scram.NONCE_BYTES)
        session = scram.ClientSession(mechanism, login.user, login.password, nonce)
        try:
            proof = await asyncio.to_thread(session.prove, await exchange(session.first()))
            session.check(await exchange(proof))
        except scram.ScramError as error:
            raise PermissionError(str(error)) from error

    # Called by the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports are not subclasses.
        self._transport = cast("asyncio.Transport", transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        if self._frame is None:
            return memoryview(self._size)[self._filled :]
        return self._frame[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        self.received_bytes += nbytes
        self._filled += nbytes
        if self._frame is None:
            if self._filled == _SIZE_BYTES:
                self._begin_frame(int.from_bytes(self._size, signed=True))
        elif self._filled == len(self._frame):
            frame = self._frame
            self._frame = None
            self._filled = 0
            if self._pending_response is not None and not self._pending_response.done():
                self._pending_response.set_result(frame)

    def connection_lost(self, exc: Exception | None) -> None:
        self._fail(ConnectionResetError("the broker closed the connection"))
        if self._dns_watch is not None:
            self._dns_watch.cancel()
        # A TLS transport still refers to this object. In a reference cycle, its large buffers would
        # wait for a full garbage collection, which may take hours.
        self._transport = None

    def _begin_frame(self, size: int) -> None:
        self._filled = 0
        if not 0 < size <= FRAME_BYTES_MAX or self._pending_response is None:
            self.close()
            return
        self._frame = memoryview(bytearray(size))

    def _fail(self, error: OSError) -> None:
        if self._pending_response is not None and not self._pending_response.done():
            self._pending_response.set_exception(error)


def _context(config: TlsConfig) -> ssl.SSLContext:
    """The TLS context for connections to brokers.

    Raises:
        OSError: The certificates cannot be used.
    """
    try:
        return certificates.of(config).client_context()
    except StartError as error:
        raise ConnectionError(str(error)) from error
