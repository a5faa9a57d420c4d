"""The requests that a check sends to the replicas of one partition.

This module sends Fetch requests itself, for two reasons. librdkafka's consumer looks for a group
coordinator, which creates `__consumer_offsets`. And a consumer follows leader changes, so its read
could combine two diverged logs, and show records that the current leader has lost.
"""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NO_EPOCH, Offset, TopicPartition
from klamm.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from klamm.protocol.messages.metadata import (
    MetadataRequest,
    MetadataRequestTopic,
    MetadataResponse,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    ProduceRequest,
    TopicProduceData,
)
from klamm.storage.record_batch import build_batch, iter_batches, verify_checksum
from klamm.storage.records import CorruptBatchError, NewRecord
from klamm_tools.admin_client.kafka_client import Address, KafkaClient, by_partition, check
from klamm_tools.admin_client.records import LEADER_ONLY_FETCH_VERSION
from klamm_tools.verify.topic import MARKER_KEY

FETCH_WAIT_MS = 500
MARKER_TIMEOUT_MS = 5_000

FETCH_BYTES_MAX = 64 * 1024
"""Small enough that decoding a response does not hold up the other partitions."""

_BY_NAME_VERSION_MAX = 12
"""The last version of Produce and Fetch that names a topic instead of giving its id. Followers
answer Fetch from version 11 on (KIP-392)."""

_ACKS_ALL = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaConnections:
    """Connections to a partition's replicas in one leader epoch. All methods raise KlammError."""

    client: KafkaClient
    topic: str
    partition: int
    leader_id: int
    epoch: int
    assigned: Sequence[int]
    isr: Sequence[int]
    live_brokers: Mapping[int, Address]
    """The addresses of all brokers that are not fenced, by id."""

    @classmethod
    def from_metadata(
        cls, client: KafkaClient, metadata: MetadataResponse, topic: str, partition: int
    ) -> "ReplicaConnections":
        """The replicas according to `metadata`. Raises ApiError if there is no leader."""
        check(metadata.topics[0])
        live_brokers = {broker.node_id: (broker.host, broker.port) for broker in metadata.brokers}
        described = by_partition(metadata.topics).get(TopicPartition(topic, partition))
        if described is not None:  # A broker that has just been fenced may still be listed.
            live_brokers = {
                node: live_brokers[node]
                for node in live_brokers.keys() - described.offline_replicas
            }
        if described is None or described.leader_id not in live_brokers:
            raise ApiError(ErrorCode.LEADER_NOT_AVAILABLE, "There is no leader")
        return cls(
            client=client,
            topic=topic,
            partition=partition,
            leader_id=described.leader_id,
            epoch=described.leader_epoch,
            assigned=described.replica_nodes,
            isr=described.isr_nodes,
            live_brokers=live_brokers,
        )

    async def refreshed(self) -> "ReplicaConnections":
        """Ask the leader for its current ISR. Raises ApiError if the epoch has changed."""
        topics = [MetadataRequestTopic(name=self.topic)]
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
        metadata = await self.client.send(self.live_brokers[self.leader_id], request)
        connections = ReplicaConnections.from_metadata(
            self.client, metadata, self.topic, self.partition
        )
        if connections.epoch != self.epoch:
            raise ApiError(ErrorCode.FENCED_LEADER_EPOCH, "The leader epoch has changed")
        return connections

    async def fetch(self, broker_id: int, offset: int) -> bytes | memoryview:
        """Read batches from `offset`. The broker rejects this in any other epoch (KIP-320).

        Raises:
            CorruptBatchError: The broker's copy is damaged.
        """
        partition = FetchPartition(
            partition=self.partition,
            current_leader_epoch=self.epoch,
            fetch_offset=offset,
            partition_max_bytes=FETCH_BYTES_MAX,
        )
        request = FetchRequest(
            max_wait_ms=FETCH_WAIT_MS,
            min_bytes=1,
            topics=[FetchTopic(topic=self.topic, partitions=[partition])],
        )
        version = LEADER_ONLY_FETCH_VERSION if broker_id == self.leader_id else _BY_NAME_VERSION_MAX
        response = await self.client.send(
            self.live_brokers[broker_id], request, version_max=version
        )
        check(response)
        if not response.responses:  # A quota has throttled the request (KIP-219).
            return b""
        result = response.responses[0].partitions[0]
        if result.error_code == ErrorCode.CORRUPT_MESSAGE:
            raise CorruptBatchError("the broker has found a damaged batch")
        check(result)
        for header, batch in iter_batches(result.received_records):
            if not verify_checksum(batch, header=header):
                raise CorruptBatchError(f"wrong checksum at offset {header.base_offset}")
        return result.received_records

    async def write_marker(self) -> range:
        """Write a marker with acks=all. Returns the log's offsets, up to and including its own."""
        batch = build_batch(
            [NewRecord(key=MARKER_KEY, value=b"end of check")],
            base_offset=Offset(0),
            leader_epoch=NO_EPOCH,
            timestamp_ms=time.time_ns() // 1_000_000,
        )
        partition = PartitionProduceData(index=self.partition, records=batch)
        request = ProduceRequest(
            acks=_ACKS_ALL,
            timeout_ms=MARKER_TIMEOUT_MS,
            topic_data=[TopicProduceData(name=self.topic, partition_data=[partition])],
        )
        address = self.live_brokers[self.leader_id]
        response = await self.client.send(address, request, version_max=_BY_NAME_VERSION_MAX)
        result = response.responses[0].partition_responses[0]
        check(result)
        return range(max(result.log_start_offset, 0), result.base_offset + 1)
