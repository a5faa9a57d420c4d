"""Checks that a broker at a learned address belongs to the cluster that the user has named.

Behind a tunnel or a published port, an advertised `localhost:9092` may lead to another cluster.
Kafka's protocol has no cluster uid, so other random ids stand in for it: those of topics, and if
no topic is shared, those of the voters' directories. See docs/decisions/070-cluster-identity.md.
"""

import asyncio
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, NamedTuple

from klamm.admin_client.kafka_client import DESCRIBE_QUORUM, Address, BrokerCheck, KafkaClient
from klamm.common.config.client import bootstrap_addresses
from klamm.common.config.listeners import format_address
from klamm.common.config.security import LinkSecurity
from klamm.common.errors import ApiError, UnreachableError, WrongClusterError
from klamm.common.faults.fault import OBSERVER
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages.describe_quorum import DescribeQuorumResponse

if TYPE_CHECKING:
    from klamm.v1 import metadata_pb2, quorum_pb2

TOPICS_MAX = 20
"""How many topics are compared."""

TIMEOUT_S = 10.0
"""For each request of a check, unless the user has chosen a timeout."""

SILENCE_S = 3.0
"""How much longer than the first broker the others may take, when all are checked in advance."""


class Traits(NamedTuple):
    """What tells a cluster from others. A field is empty if it is unknown."""

    cluster_id: str
    topics: frozenset[tuple[str, bytes]] = frozenset()
    """The names and ids of some topics."""
    voters: frozenset[bytes] = frozenset()
    """The directory ids of the voters."""


def difference(named: Traits, found: Traits) -> str:
    """What shows that `found` is another cluster than `named`; empty if nothing does.

    A broker may lag behind, so a missing topic shows nothing, and the voters overrule a topic that
    may have been created again.
    """
    if named.cluster_id and found.cluster_id and named.cluster_id != found.cluster_id:
        return f"its cluster id is {found.cluster_id}, not {named.cluster_id}"
    if named.topics & found.topics or named.voters & found.voters:
        return ""
    if named.voters and found.voters:
        return "it has the same cluster id, but other controllers"
    if named.topics and found.topics:
        return "it has the same cluster id, but its topics have other ids"
    return ""


def traits_of_controller(
    cluster_id: str,
    topics: "Sequence[metadata_pb2.TopicListing | metadata_pb2.Topic]",
    quorum: "quorum_pb2.DescribeQuorumResponse",
) -> Traits:
    """The traits in the responses of a controller."""
    return Traits(
        cluster_id,
        frozenset((topic.name, topic.topic_id) for topic in topics[:TOPICS_MAX]),
        frozenset(voter.directory_id for voter in quorum.voters if voter.directory_id),
    )


def voters_in(response: DescribeQuorumResponse) -> frozenset[bytes]:
    """The voters' directory ids in the response of a broker."""
    return frozenset(
        voter.replica_directory_id.bytes
        for topic in response.topics
        for partition in topic.partitions
        for voter in partition.current_voters
        if voter.replica_directory_id.int
    )


@dataclass(frozen=True, slots=True)
class Brokers:
    """The brokers of the cluster that a user has named."""

    servers: str
    """host:port,…; empty while no broker is known."""
    security: LinkSecurity
    named: Traits | None = None
    """None if the user has named the cluster by `servers`, which are then asked for its traits."""
    topic: str | None = None
    """The topic to ask them for; None for all topics."""
    timeout_s: float = TIMEOUT_S

    async def check(self, address: Address) -> None:
        """Check the broker at this address. This is a `KafkaClient`'s `check_broker`.

        Raises:
            WrongClusterError: It belongs to another cluster.
            UnreachableError, ApiError: As `KafkaClient.any`.
        """
        if self.named is None and address in bootstrap_addresses(self.servers):
            return
        where = format_address(*address)
        with closing(self._client(self.servers)) as given, closing(self._client(where)) as learned:
            named = self.named or await _ask_traits(given, [self.topic] if self.topic else None)
            found = await _ask_traits(learned, sorted(name for name, _ in named.topics))
            if named.cluster_id == found.cluster_id and not named.topics & found.topics:
                if self.named is None:
                    named = named._replace(voters=await _ask_voters(given))
                if named.voters:
                    found = found._replace(voters=await _ask_voters(learned))
        if why := difference(named, found):
            raise WrongClusterError(
                f"The cluster advertises a broker at {where}, but from here that address leads to "
                f"another cluster: {why}. Stop the other cluster and forward this port, or correct "
                "advertised.listeners."
            )

    async def for_librdkafka(self, topic: str) -> str:
        """Check all advertised brokers in advance, for a client that cannot do so when it connects.
        Returns the bootstrap servers for it. That client reports brokers that do not respond.

        Raises:
            WrongClusterError: A broker belongs to another cluster.
            UnreachableError: All brokers are silent until the timeout, so none can be checked.
        """
        brokers = replace(self, topic=topic)

        async def check(address: Address, timeout_s: float) -> None:
            with suppress(UnreachableError, ApiError):
                await replace(brokers, timeout_s=timeout_s).check(address)

        began_s = time.monotonic()
        with closing(self._client(self.servers, brokers.check)) as client:
            try:
                response = await client.metadata([])
            except (UnreachableError, ApiError):
                if time.monotonic() - began_s >= self.timeout_s:
                    raise
                return self.servers
        timeout_s = time.monotonic() - began_s + SILENCE_S
        advertised = [(broker.host, broker.port) for broker in response.brokers]
        await asyncio.gather(*(check(address, timeout_s) for address in advertised))
        if self.named is None or not advertised:
            return self.servers
        return ",".join(format_address(*address) for address in sorted(advertised))

    def _client(self, servers: str, check: BrokerCheck | None = None) -> KafkaClient:
        return KafkaClient(
            servers, self.timeout_s, self.security, client_id=OBSERVER, check_broker=check
        )


async def _ask_traits(client: KafkaClient, topics: Sequence[str] | None) -> Traits:
    response = await client.metadata(topics)
    ids = [(row.name or "", row.topic_id.bytes) for row in response.topics if row.topic_id.int]
    return Traits(response.cluster_id or "", frozenset(ids[:TOPICS_MAX]))


async def _ask_voters(client: KafkaClient) -> frozenset[bytes]:
    """Empty if the quorum has no leader, or the user may not describe the cluster."""
    try:
        return voters_in(await client.any(ApiKey.DESCRIBE_QUORUM, DESCRIBE_QUORUM))
    except (UnreachableError, ApiError):
        return frozenset()
