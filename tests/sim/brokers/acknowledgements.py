"""Checks each response to a produce request: the acknowledged records are on the leader's disk and,
with acks=all, in the logs of the whole ISR.

So an early acknowledgement is found even if no failover follows that loses them. The check goes by
the controllers' ISR and by the logs of its members, not by what the leader believes. It only looks:
it draws no random number, uses no file operation, and adds no step to the event loop.
"""

from collections.abc import Awaitable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from broker.api import produce
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import Api
from broker.api.served import APIS
from broker.replica.partition import Partition
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH, Epoch, Offset
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.produce import ProduceRequest, ProduceResponse
from klamm.storage.record_batch import peek_header

if TYPE_CHECKING:
    from tests.sim.brokers.world import BrokersWorld


class _Batch(NamedTuple):
    """A batch of a request, and the replica at which it has arrived."""

    records_count: int
    leader: Partition
    leader_epoch: Epoch
    is_acks_all: bool


_Batches = dict[tuple[str, int], _Batch]


def checked_apis(world: "BrokersWorld") -> Mapping[int, Api]:
    """A broker's APIs, with a handler of Produce whose early acknowledgements fail the run."""
    return {**APIS, ApiKey.PRODUCE: replace(APIS[ApiKey.PRODUCE], handle=partial(_handle, world))}


def _handle(
    world: "BrokersWorld",
    services: BrokerServices,
    context: RequestContext,
    request: ProduceRequest,
) -> ProduceResponse | Awaitable[ProduceResponse | None] | None:
    response = produce.handle(services, context, request)
    if not request.acks:
        return response
    batches: _Batches = {}
    for topic in request.topic_data:
        for row in topic.partition_data:
            if row.records and (leader := services.replicas.partition(topic.name, row.index)):
                records_count = peek_header(row.records).records_count
                batches[topic.name, row.index] = _Batch(
                    records_count, leader, leader.leader_epoch, request.acks == produce.ACKS_ALL
                )

    async def check_later(pending: Awaitable[ProduceResponse | None]) -> ProduceResponse | None:
        return _checked(world, batches, await pending)

    if isinstance(response, Awaitable):
        return check_later(response)
    return _checked(world, batches, response)


def _checked(
    world: "BrokersWorld", batches: _Batches, response: ProduceResponse | None
) -> ProduceResponse:
    assert response is not None, "only acks=0 gets no response"
    for topic in response.responses:
        for row in topic.partition_responses:
            if row.error_code == ErrorCode.NONE:
                batch = batches[topic.name, row.index]
                end = Offset(row.base_offset + batch.records_count)
                if batch.leader.leader_epoch == batch.leader_epoch:  # So nothing was truncated.
                    world.flush_claims.check_flushed(batch.leader.log, "is acknowledged", end)
                if batch.is_acks_all:
                    _check_isr(world, batch, Offset(end - 1))
    return response


def _check_isr(world: "BrokersWorld", batch: _Batch, last_offset: Offset) -> None:
    name = batch.leader.name
    topic = world.controllers.image.topics.by_id.get(batch.leader.topic_id)
    if topic is None:
        return
    row = topic.partitions[name.partition]
    if max(row.unclean_epoch, row.recovery_epoch) > batch.leader_epoch:
        return  # Such an election may lose committed records.
    for node_id in row.isr:
        broker = world.brokers[node_id]
        if broker.replicas is None or broker.has_lost or broker.is_damaged:
            continue  # It is down, or may have lost the records after it had fetched them.
        replica = broker.replicas.partition(*name)
        if replica is None or not replica.is_usable or replica.topic_id != topic.topic_id:
            continue
        if not _has_record(replica, batch.leader, last_offset):
            why = (
                f"offset {last_offset} of {name} is acknowledged at {world.loop.time():.3f} s, but "
                f"broker {node_id} is in the ISR without it: {replica.log.epochs}; {row}"
            )
            world.found(AssertionError(why))


def _has_record(replica: Partition, leader: Partition, offset: Offset) -> bool:
    """A log that has deleted the record on purpose no longer knows its leader epoch."""
    epochs = {copy.log.epochs.latest_at(offset) for copy in (replica, leader)} - {NO_EPOCH}
    return offset < replica.log.end_offset and len(epochs) <= 1
