"""What a consumer keeps between its fetches: connections, and for every other consumer sessions."""

from dataclasses import dataclass, field
from random import Random
from typing import Any

from broker.fetch.caches import FetchSessions
from broker.fetch.session import FINAL_EPOCH, INITIAL_EPOCH, NO_SESSION, FetchSession
from broker.listener.dispatch import Client
from klamm.common.ids import NodeId
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchRequest, FetchResponse
from tests.sim.brokers.network import CLIENTS, Connection, Network


class SeededSessions(FetchSessions):
    """Consumers' sessions get their ids from a generator of their own, so that a seed gives the
    same faults whether or not they ask for sessions."""

    def __init__(self, slots: int, rng: Random) -> None:
        super().__init__(slots)
        self._of_followers = rng
        self._of_consumers = Random(0)

    def begin(self, request: FetchRequest, **options: Any) -> FetchSession:
        rng = self._of_followers if options["replica_id"] >= 0 else self._of_consumers
        self._random_below = rng.randrange
        return super().begin(request, **options)


@dataclass(slots=True)
class _Open:
    incarnation: str | None
    client: Client = field(default_factory=lambda: Client("client", 0, "PLAINTEXT", {}))
    session_id: int = NO_SESSION
    session_epoch: int = INITIAL_EPOCH


class FetchConnections:
    """One consumer's connection to each broker, for each partition. An error closes it."""

    def __init__(self, network: Network, *, asks_for_sessions: bool) -> None:
        self._network = network
        self._asks_for_sessions = asks_for_sessions
        self._open: dict[tuple[NodeId, str, int], _Open] = {}

    async def ask(
        self,
        broker: NodeId,
        version: int,
        request: FetchRequest,
        timeout_s: float,
        *,
        is_patient: bool,
    ) -> FetchResponse:
        """As `Network.ask`, for a request with one partition."""
        (topic,) = request.topics
        key = (broker, topic.topic, topic.partitions[0].partition)
        incarnation = self._network.servers[broker].incarnation
        known = self._open.pop(key, None)
        if known is None or known.incarnation != incarnation:
            known = _Open(incarnation)
        request.session_id = known.session_id
        request.session_epoch = known.session_epoch if self._asks_for_sessions else FINAL_EPOCH
        connection = Connection(broker, client=known.client, is_patient=is_patient)
        response: FetchResponse = await self._network.ask_on(
            CLIENTS, connection, ApiKey.FETCH, version, request, timeout_s
        )
        if response.error_code:
            raise ConnectionError(f"the fetch session has ended with error {response.error_code}")
        known.session_id = response.session_id
        known.session_epoch = known.session_epoch + 1 if response.session_id else INITIAL_EPOCH
        self._open[key] = known
        return response
