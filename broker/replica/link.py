"""A follower's connection to a leader's inter-broker listener, for Kafka's Fetch requests."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from klamm.config.security import LinkSecurity
from klamm.net.kafka_link import KafkaLink
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse

FETCH_VERSION = 17
"""This version has topic ids (13), and the replica's broker epoch (15)."""


class Link(Protocol):
    """A connection to one leader. One task uses it; any may call `close`."""

    received_bytes: int
    """Grows while a response arrives."""

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        """Send a fetch and wait for the response.

        Raises:
            OSError: The connection was closed, or the leader does not answer in time. The fetch can
                be repeated, since it changes nothing.
        """
        ...

    def close(self) -> None:
        """Close the connection. A fetch that waits for its response ends with OSError."""
        ...


Connect = Callable[[str, int], Awaitable[Link]]
"""Opens a connection to a host and port. Raises OSError."""


def tcp_connector(client_id: str, timeout_ms: int, security: LinkSecurity) -> Connect:
    """Opens connections over TCP. `client_id` names this broker in the leader's logs and quotas."""

    async def connect(host: str, port: int) -> Link:
        return await TcpLink.connect(client_id, host, port, timeout_ms, security)

    return connect


class TcpLink(KafkaLink):
    """A connection over TCP."""

    async def fetch(self, request: FetchRequest, timeout_ms: int) -> FetchResponse:
        return await self.send(FETCH_VERSION, request, timeout_ms)
