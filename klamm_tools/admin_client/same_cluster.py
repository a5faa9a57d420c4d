"""Pairs brokers' addresses with the identity of the cluster that they should belong to.

Behind a tunnel or a published port, an advertised address such as `localhost:9092` may lead to a
different cluster than the user intended. See docs/decisions/070-cluster-identity.md.
"""

import asyncio
import time
from contextlib import closing, suppress
from dataclasses import dataclass

from klamm.common.errors import ApiError, UnreachableError
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.config.listeners import format_address
from klamm.config.security import LinkSecurity
from klamm.faults.fault import OBSERVER
from klamm_tools.admin_client.kafka_client import KafkaClient

TIMEOUT_S = 10.0
"""The timeout for each request of a check, unless the user has chosen one."""

GRACE_S = 3.0
"""How much longer than the first broker the others may take, when all are checked in advance."""


@dataclass(frozen=True, slots=True)
class Brokers:
    """The brokers of the cluster that a user has named."""

    servers: str
    """host:port,…; empty while no broker is known."""
    security: LinkSecurity
    identity: Identity = ANY_CLUSTER
    """ANY_CLUSTER if the user has named the cluster by `servers`."""
    timeout_s: float = TIMEOUT_S
    are_secured: bool = False
    """Whether a controller has said that one of them uses TLS or SASL."""

    async def for_librdkafka(self) -> str:
        """Check all advertised brokers in advance, for a client that cannot do so when it connects.
        Returns the bootstrap servers for it. That client reports brokers that do not respond.

        Raises:
            WrongClusterError: A broker belongs to another cluster.
            UnreachableError: All brokers are silent until the timeout, so none can be checked.
        """
        began_s = time.monotonic()
        with closing(self._client()) as client:
            try:
                response = await client.metadata([])
            except (UnreachableError, ApiError):
                if time.monotonic() - began_s >= self.timeout_s:
                    raise
                return self.servers
        timeout_s = time.monotonic() - began_s + GRACE_S
        advertised = sorted(format_address(broker.host, broker.port) for broker in response.brokers)

        async def check(address: str) -> None:
            broker = Brokers(address, self.security, client.identity, timeout_s)
            with closing(broker._client()) as broker_client, suppress(UnreachableError, ApiError):
                await broker_client.metadata([])

        await asyncio.gather(*map(check, advertised))
        if self.identity == ANY_CLUSTER or not advertised:
            return self.servers
        return ",".join(advertised)

    def _client(self) -> KafkaClient:
        return KafkaClient(
            self.servers, self.timeout_s, self.security, client_id=OBSERVER, identity=self.identity
        )
