"""Reads and writes the state of deliveries, which the group's coordinator keeps."""

from collections.abc import Iterable
from typing import Any

from broker.coordination.led_partitions import coordinator_of
from broker.groups.coordinator import OFFSETS_TOPIC
from broker.peers import Peers
from broker.replica.manager import ReplicaManager
from broker.replica.partition import Partition
from broker.shares.deliveries import Run, State
from broker.shares.share_partition import Stored
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.messages import read_share_group_state as reading
from klamm.common.protocol.messages import write_share_group_state as writing


class StoredState:
    """Implements `partition.Storage`."""

    def __init__(self, replicas: ReplicaManager, read_peers: Peers, write_peers: Peers) -> None:
        self._replicas = replicas
        self._peers = {
            ApiKey.READ_SHARE_GROUP_STATE: read_peers,
            ApiKey.WRITE_SHARE_GROUP_STATE: write_peers,
        }

    async def read(self, group_id: str, partition: Partition) -> Stored:
        row = reading.PartitionData(
            partition=partition.name.partition, leader_epoch=partition.leader_epoch
        )
        topic = reading.ReadStateData(topic_id=partition.topic_id, partitions=[row])
        request = reading.ReadShareGroupStateRequest(group_id=group_id, topics=[topic])
        result = await self._ask(ApiKey.READ_SHARE_GROUP_STATE, request)
        runs = runs_of(result.state_batches)
        return Stored(state_epoch=result.state_epoch, start=result.start_offset, runs=runs)

    async def write(self, group_id: str, partition: Partition, stored: Stored) -> None:
        row = writing.PartitionData(
            partition=partition.name.partition,
            state_epoch=stored.state_epoch,
            leader_epoch=partition.leader_epoch,
            start_offset=stored.start,
            state_batches=[
                writing.StateBatch(
                    first_offset=run.first,
                    last_offset=run.last,
                    delivery_state=run.state,
                    delivery_count=run.deliveries,
                )
                for run in stored.runs
            ],
        )
        topic = writing.WriteStateData(topic_id=partition.topic_id, partitions=[row])
        request = writing.WriteShareGroupStateRequest(group_id=group_id, topics=[topic])
        await self._ask(ApiKey.WRITE_SHARE_GROUP_STATE, request)

    async def _ask(self, key: ApiKey, request: Any) -> Any:
        """The result for the only partition of a request.

        Raises:
            ApiError: It may have been written.
        """
        coordinator = coordinator_of(request.group_id, OFFSETS_TOPIC, self._replicas.image)
        try:
            # Both brokers run the same release.
            response = await self._peers[key].ask(coordinator, key, key.versions[-1], request)
        except OSError as error:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(error)) from error
        (topic,) = response.results
        (result,) = topic.partitions
        if result.error_code:
            raise ApiError(ErrorCode(result.error_code), result.error_message or "")
        return result


def runs_of(batches: Iterable[writing.StateBatch]) -> list[Run]:
    """What the coordinator has stored."""
    return [
        Run(
            batch.first_offset,
            batch.last_offset,
            State(batch.delivery_state),
            batch.delivery_count,
        )
        for batch in batches
    ]
