"""Calls the handlers of Produce and Fetch, as clients and followers would."""

from typing import Any
from uuid import UUID

from broker.api import fetch, produce
from broker.api.context import ConnectionState
from klamm.common.ids import NodeId
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
    ReplicaState,
)
from klamm.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)
from tests.deadline import DEADLINE_MS
from tests.unit.broker.api.worlds import EPOCHS, TOPIC, TOPIC_ID, TWO, Replicas, context

VERSION = 11


def request(
    *records: memoryview | bytes, acks: int = -1, topic: str = TOPIC, timeout_ms: int = DEADLINE_MS
) -> ProduceRequest:
    data = [PartitionProduceData(index=at, records=data) for at, data in enumerate(records)]
    return ProduceRequest(
        acks=acks,
        timeout_ms=timeout_ms,
        topic_data=[TopicProduceData(name=topic, partition_data=data)],
    )


def send(
    replicas: Replicas,
    sent: ProduceRequest,
    version: int = VERSION,
    connection: ConnectionState | None = None,
) -> Any:
    return produce.handle(replicas.services, context(ApiKey.PRODUCE, version, connection), sent)


def row(response: ProduceResponse) -> PartitionProduceResponse:
    ((only,),) = (topic.partition_responses for topic in response.responses)
    return only


def follow(replicas: Replicas, broker: NodeId, offset: int, last_epoch: int = 1) -> Any:
    """Fetch as the follower from `offset`, which acknowledges all records before it."""
    partition = replicas.partition()
    asked = FetchPartition(
        partition=0,
        current_leader_epoch=partition.leader_epoch,
        fetch_offset=offset,
        last_fetched_epoch=last_epoch if offset else -1,
        partition_max_bytes=1 << 20,
    )
    sent = FetchRequest(
        replica_state=ReplicaState(replica_id=broker, replica_epoch=EPOCHS[broker]),
        max_wait_ms=500,
        min_bytes=1,
        topics=[FetchTopic(topic_id=TOPIC_ID, partitions=[asked])],
    )
    return fetch.handle(replicas.services, context(ApiKey.FETCH, 17), sent)


def fetch_from(
    replicas: Replicas,
    offset: int,
    *,
    version: int = 17,
    replica: bool = False,
    epoch: int = -1,
    last_epoch: int = -1,
    start: int = -1,
    wait_ms: int = 60_000,
    min_bytes: int = 1,
    max_bytes: int = 1 << 20,
    response_bytes: int = 2**31 - 1,
    topic: str = TOPIC,
    topic_id: UUID = TOPIC_ID,
    **more: Any,
) -> Any:
    asked = FetchPartition(
        partition=0,
        current_leader_epoch=epoch,
        fetch_offset=offset,
        last_fetched_epoch=last_epoch,
        log_start_offset=start,
        partition_max_bytes=max_bytes,
    )
    request = FetchRequest(
        max_wait_ms=wait_ms,
        min_bytes=min_bytes,
        max_bytes=response_bytes,
        topics=[FetchTopic(topic=topic, topic_id=topic_id, partitions=[asked])],
        **more,
    )
    if replica:
        request.replica_state = ReplicaState(replica_id=TWO, replica_epoch=EPOCHS[TWO])
    return fetch.handle(replicas.services, context(ApiKey.FETCH, version), request)


def fetched_row(response: FetchResponse) -> PartitionData:
    ((only,),) = (topic.partitions for topic in response.responses)
    return only
