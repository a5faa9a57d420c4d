"""The gRPC transport of a node: plain text, or TLS with the `ssl.*` keys.

    TlsConfig ─▶ Transport ─┬─ server_credentials   new connections use the newest certificate
                            ├─ open_channel         host:port → calls
                            └─ explain              why there is no connection, as a message

grpcio implements TLS. It always checks that a server's certificate has the host's name, and it
cannot request clients' certificates without requiring them. A node refuses to start with keys that
would need either (`klamm/common/config/security.py`).
"""

import asyncio
from weakref import WeakSet

import grpc
import grpc.aio

from klamm.common.config.security import TlsConfig
from klamm.common.rpc import channel
from klamm.common.security import handshake, tls


class Transport:
    """Use it in one event loop. Only `_take_next` is called by grpcio's threads."""

    def __init__(self, config: TlsConfig | None = None) -> None:
        """
        Args:
            config: None stands for plain text.

        Raises:
            StartError: A key or a certificate cannot be used.
        """
        self._config = config
        self._material = None if config is None else tls.load(config)
        self._newest: WeakSet[grpc.aio.Channel] = WeakSet()
        """Channels that were opened with the current certificates."""
        self._next: grpc.ServerCertificateConfiguration | None = None

    def open_channel(self, address: str) -> grpc.aio.Channel:
        """Open a channel to `host:port`. It connects at its first call, and the caller has to close
        it."""
        opened = channel.open_channel(address, _channel_credentials(self._material))
        self._newest.add(opened)
        return opened

    def is_outdated(self, opened: grpc.aio.Channel) -> bool:
        """Whether a channel is disconnected, and would reconnect with old certificates.

        Existing connections remain, because TLS checks certificates only in the handshake.
        """
        return (
            opened not in self._newest and opened.get_state() is not grpc.ChannelConnectivity.READY
        )

    def server_credentials(self) -> grpc.ServerCredentials | None:
        """The credentials for a server's port; None stands for plain text."""
        if self._config is None or self._material is None:
            return None
        return grpc.dynamic_ssl_server_credentials(
            _server_certificates(self._material),
            self._take_next,  # type: ignore[arg-type]  # it may give None, says grpcio
            require_client_authentication=self._config.client_auth == "required",
        )

    async def renew(self) -> None:
        """Reload certificates when their files change, until cancelled."""
        if self._config is not None:
            await tls.renew(self._config, self._renew)
        await asyncio.get_running_loop().create_future()  # Without TLS there are no files.

    async def explain(self, address: str) -> str:
        """Why TLS or its absence prevents a connection to `host:port`; empty if it does not."""
        return await handshake.explain(address, self._config, self._material)

    def _renew(self, material: tls.Material) -> None:
        self._material, self._newest = material, WeakSet()
        self._next = _server_certificates(material)

    def _take_next(self) -> grpc.ServerCertificateConfiguration | None:
        """Called by a thread of grpcio before each handshake. None keeps the current
        certificates."""
        taken, self._next = self._next, None
        return taken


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
