"""The topic that a check writes to, and the format of its records."""

import asyncio
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from uuid import UUID

from klamm.common.errors import KlammError, UnreachableError, WrongClusterError
from klamm.config.listeners import format_address
from klamm.config.security import LinkSecurity
from klamm_tools.admin_client import cluster, topics
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.admin_client.same_cluster import Brokers

CLIENT_ID = "klamm-verify"

PARTITIONS_MIN = 6
PARTITIONS_MAX = 24
"""Between these limits there is one partition per broker, so that every broker leads one."""

REPLICAS_MAX = 3

RETAIN_FOREVER_CONFIGS = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
"""All other configs keep the cluster's defaults, because those are part of what is being tested."""

RECORD_KEY = b"klamm-verify"
"""The key of a numbered record. Its value is the number in decimal digits."""

MARKER_KEY = b"klamm-verify-marker"

_DIGITS_MAX = 18

_IDENTIFY_TIMEOUT_S = 1.0
"""How long to wait for a response at a fenced broker's address. The broker may be frozen."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Topic:
    name: str
    topic_id: UUID
    partitions: int
    replication_factor: int
    min_insync_replicas: str | None
    """None if the user is not allowed to see the topic's configs."""
    brokers: Brokers
    """All brokers that were registered at the start, the live ones first. The user may kill any of
    them, and may bring back those that were down."""

    def client(self, servers: Iterable[str], timeout_s: float) -> KafkaClient:
        """A new client for the topic's cluster, which tries `servers` (host:port) in order."""
        return KafkaClient(
            ",".join(servers),
            timeout_s,
            self.brokers.security,
            client_id=CLIENT_ID,
            identity=self.brokers.identity,
        )


async def create_topic(client: KafkaClient, name: str, security: LinkSecurity) -> Topic:
    """Create a topic that never deletes a record. `security` is how `client` connects.

    Raises:
        ApiError: The cluster rejected the topic.
        UnreachableError: No broker responded, or none is active.
        CommitUnknownError: The topic may have been created.
    """
    brokers = (await client.metadata([])).brokers
    if not brokers:
        raise UnreachableError("The cluster has no active broker. Run `klamm status` to see why.")
    # Fenced brokers get replicas too, so that the topic can survive a failure once they are back.
    registered = (await cluster.describe(client, with_fenced=True)).brokers
    live = [format_address(broker.host, broker.port) for broker in brokers]
    fenced = {format_address(broker.host, broker.port) for broker in registered} - set(live)
    checks = (
        _address_if_same_cluster(Brokers(address, security, client.identity))
        for address in sorted(fenced)
    )
    servers = ",".join([*live, *filter(None, await asyncio.gather(*checks))])
    partitions = min(max(len(registered), PARTITIONS_MIN), PARTITIONS_MAX)
    replicas = min(len(registered), REPLICAS_MAX)
    created = await topics.create(
        client,
        name,
        partitions=partitions,
        replication_factor=replicas,
        configs=RETAIN_FOREVER_CONFIGS,
    )
    configs = {config.name: config.value for config in created.configs or ()}
    return Topic(
        name=name,
        topic_id=created.topic_id,
        partitions=partitions,
        replication_factor=replicas,
        min_insync_replicas=configs.get("min.insync.replicas"),
        brokers=Brokers(servers, security, client.identity),
    )


async def _address_if_same_cluster(broker: Brokers) -> str | None:
    """A fenced broker's address, or None if another cluster now listens there. The producers must
    not get such an address, because librdkafka does not check a cluster's identity."""
    client = KafkaClient(
        broker.servers,
        _IDENTIFY_TIMEOUT_S,
        broker.security,
        client_id=CLIENT_ID,
        identity=broker.identity,
    )
    try:
        with closing(client):
            await asyncio.wait_for(client.metadata([]), _IDENTIFY_TIMEOUT_S)
    except WrongClusterError:
        return None
    except (KlammError, TimeoutError):
        pass  # It is down, as expected.
    return broker.servers


def record_number(key: bytes | None, value: bytes | None) -> int | None:
    """A record's number, or None for a marker or a record that somebody else wrote."""
    if key == RECORD_KEY and value and value.isdigit() and len(value) <= _DIGITS_MAX:
        return int(value)
    return None
