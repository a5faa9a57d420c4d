"""Sessions for full fetches, in which every request and response lists all partitions.

These sessions are invisible to the client, which always sees the id NO_SESSION.
"""

from collections.abc import Iterable

from broker.fetch.session import (
    FetchSession,
    Key,
    Lifetime,
    PartitionResult,
    Replicas,
    SessionPartition,
    WatchedPartition,
)
from klamm.common.ids import NO_NODE, NodeId
from klamm.protocol.messages.fetch import FetchRequest, PartitionData


class OneShotSession(FetchSession):
    """Serves a single request, and reads all its partitions on every pass."""

    def __init__(
        self,
        request: FetchRequest,
        *,
        uses_topic_ids: bool,
        replica_id: NodeId,
        is_read_committed: bool,
        now_ms: int,
    ) -> None:
        super().__init__(
            Lifetime.ONE_REQUEST,
            uses_topic_ids=uses_topic_ids,
            replica_id=replica_id,
            is_read_committed=is_read_committed,
            now_ms=now_ms,
        )
        self._replace_partitions(request)
        self.uncached_partitions = len(self.partitions)

    def partitions_to_read(self, replicas: Replicas) -> list[Key]:
        return list(self.partitions)

    def on_read(self, entry: SessionPartition, data: PartitionData, *, reached_end: bool) -> None:
        entry.is_new = False

    def on_sent(self, results: Iterable[PartitionResult], bytes_max: int) -> None:
        """Remember nothing, since no request follows."""

    def wake(self, partition: WatchedPartition, *, can_wait: bool = False) -> None:
        if self._wake_request is not None and not can_wait:
            self._wake_request()


class ConnectionSession(FetchSession):
    """Serves the requests of one connection whose consumer asks for no session, like librdkafka.

    A partition that had nothing for the consumer is *quiet*: responses repeat its last result
    without reading it, until the partition, the consumer's position or the metadata changes.
    """

    def __init__(
        self, *, uses_topic_ids: bool, is_read_committed: bool, principal: str, now_ms: int
    ) -> None:
        super().__init__(
            Lifetime.CACHED,
            uses_topic_ids=uses_topic_ids,
            replica_id=NO_NODE,
            is_read_committed=is_read_committed,
            now_ms=now_ms,
        )
        self.request_settings = (uses_topic_ids, is_read_committed, principal)
        """A request that differs in any of these needs a new session."""
        self.is_in_use = False
        """Whether a request is still waiting for its response."""
        self._metadata: tuple[object, object] = (None, None)

    def on_request(self, request: FetchRequest, now_ms: int) -> None:
        """Take the partitions from the connection's next request. The session must not be in
        use."""
        self._replace_partitions(request)
        self.is_in_use = True
        self.last_used_ms = now_ms

    def begin_read(self, topics: object, acls: object) -> None:
        # Partitions do not report a revoked ACL, and may report a deleted topic only later.
        known_topics, known_acls = self._metadata
        if topics is not known_topics or acls is not known_acls:
            self._metadata = (topics, acls)
            for entry in self.partitions.values():
                entry.cached_result = None

    def partitions_to_read(self, replicas: Replicas) -> list[Key]:
        return list(self.partitions)

    def on_read(self, entry: SessionPartition, data: PartitionData, *, reached_end: bool) -> None:
        entry.is_new = False
        if reached_end and self._lifetime is Lifetime.CACHED:
            entry.cached_result = data

    def on_sent(self, results: Iterable[PartitionResult], bytes_max: int) -> None:
        self.is_in_use = False

    def wake(self, partition: WatchedPartition, *, can_wait: bool = False) -> None:
        self.partitions[self._key(partition)].cached_result = None
        if self._wake_request is not None and not can_wait:
            self._wake_request()
