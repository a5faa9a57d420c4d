"""Creates and connects the components that handle transactions on a broker."""

from broker.advanced_clock import AdvancedClock
from broker.groups.coordinator import GroupCoordinator
from broker.peers import Connect, Peers, tcp_connector
from broker.replica.manager import ReplicaManager
from broker.transactions.coordinator import ProducerIdSource, TransactionCoordinator
from broker.transactions.marker_log import MarkerAppender
from broker.transactions.markers import MarkerSender
from broker.transactions.verification import TransactionVerifier
from klamm.config.broker import BrokerConfig
from klamm.metadata.image import MetadataImage


class Transactions:
    """Everything about transactions in one broker."""

    def __init__(
        self,
        config: BrokerConfig,
        replicas: ReplicaManager,
        groups: GroupCoordinator,
        producer_ids: ProducerIdSource,
        clock: AdvancedClock,
        connect: Connect | None = None,
    ) -> None:
        """`connect` opens connections to other brokers; by default over TCP."""

        def image() -> MetadataImage:
            return replicas.image

        self.markers = MarkerAppender(replicas, groups)
        """Appends the markers that other brokers' coordinators send."""
        sender = MarkerSender(
            config.node_id,
            replicas,
            self.markers,
            Peers(config, image, connect or tcp_connector(config, "markers")),
        )
        self.coordinator = TransactionCoordinator(config, replicas, clock, producer_ids, sender)
        self.connections = self.coordinator.connections
        self.verification = TransactionVerifier(
            config,
            replicas,
            self.coordinator,
            Peers(config, image, connect or tcp_connector(config, "verification")),
        )

    async def close(self) -> None:
        self.verification.close()
        await self.coordinator.close()
