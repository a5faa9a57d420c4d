"""Sends proposed ISRs to the active controller, in batches with one request in flight.

    leaders call submit ──▶ waiting {partition: proposal} ──▶ one request ──▶ a result for each
                                 later proposals wait here for the next request

Requests are retried indefinitely, because the leader cannot make another ISR change until it has a
response. The partition epoch ensures that a retried proposal takes effect only once. Source:
KIP-497.
"""

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Protocol

from tenacity import AsyncRetrying, retry_if_exception_type, wait_random

from broker.replica.isr import IsrChange, IsrResponse
from klamm.common.errors import ErrorCode, KlammError
from klamm.common.ids import Epoch, NodeId, Offset, TopicId, TopicIdPartition, TopicPartition
from klamm.common.time_slices import TimeSlices
from klamm.telemetry.logs import RetryLog, log_for_each, logger
from klamm.v1 import controller_pb2 as pb

PARTITIONS_MAX = 1_000
"""The maximum number of partitions per request. The controllers allow more, but handle each request
in one step, and 10,000 partitions would delay other requests by a second."""

ATTEMPT_MS_MAX = 10_000
RETRY_PAUSE_S = (0.02, 0.08)
"""Shortest and longest pause before a retry; Kafka waits 50 ms."""

_log = logger(__name__)

OnResponse = Callable[[IsrResponse], None]


class Controller(Protocol):
    """The part of ControllerClient that is used here."""

    async def alter_partition(
        self, request: pb.AlterPartitionRequest, timeout_ms: int = ...
    ) -> pb.AlterPartitionResponse: ...


class BrokerEpochSource(Protocol):
    """The part of BrokerSession that is used here."""

    @property
    def broker_epoch(self) -> Offset: ...


class AlterPartitionManager:
    """Implements `broker.replica.isr.AlterPartition`, like Kafka's AlterPartitionManager."""

    def __init__(
        self,
        controller: Controller,
        broker_id: NodeId,
        epoch_source: BrokerEpochSource,
        topic_name: Callable[[TopicId], str] = str,
    ) -> None:
        """`topic_name` returns the name of a topic, for the log."""
        self._topic_name = topic_name
        self._controller = controller
        self._broker_id = broker_id
        self._epoch_source = epoch_source
        self._unsent: dict[TopicIdPartition, tuple[IsrChange, OnResponse]] = {}
        self._in_flight: dict[TopicIdPartition, tuple[IsrChange, OnResponse]] = {}
        self._has_work = asyncio.Event()

    def submit(
        self, topic_id: TopicId, partition: int, change: IsrChange, on_response: OnResponse
    ) -> None:
        key = (topic_id, partition)
        if key in self._unsent or key in self._in_flight:
            refusal = IsrResponse(error=ErrorCode.OPERATION_NOT_ATTEMPTED)
            asyncio.get_running_loop().call_soon(on_response, refusal)
            return
        self._unsent[key] = (change, on_response)
        self._has_work.set()

    async def run(self) -> None:
        """Send proposals until cancelled."""
        time_slices = TimeSlices()
        while True:
            await self._has_work.wait()
            while self._unsent:
                keys = tuple(islice(self._unsent, PARTITIONS_MAX))
                self._in_flight = {key: self._unsent.pop(key) for key in keys}
                self._log_proposals()
                responses = await self._send_with_retries()
                self._log_refusals(responses)
                sent_proposals = self._in_flight
                self._in_flight = {}
                for key, (_, on_response) in sent_proposals.items():
                    await time_slices.wait()
                    missing_response = IsrResponse(error=ErrorCode.UNKNOWN_SERVER_ERROR)
                    on_response(responses.get(key, missing_response))
            self._has_work.clear()

    def _log_proposals(self) -> None:
        log = log_for_each(_log, len(self._in_flight), "isrs proposed")
        for key, (change, _) in self._in_flight.items():
            log(
                "isr proposed",
                partition=self._topic_partition(key),
                isr=list(change.isr),
                leader_epoch=change.leader_epoch,
                partition_epoch=change.partition_epoch,
            )

    def _log_refusals(self, responses: dict[TopicIdPartition, IsrResponse]) -> None:
        success_codes = (ErrorCode.NONE, ErrorCode.NEW_LEADER_ELECTED)
        errors = {
            key: response.error.name
            for key, response in responses.items()
            if response.error not in success_codes
        }
        log = log_for_each(_log, len(errors), "isrs refused", errors=sorted({*errors.values()}))
        for key, error in errors.items():
            log("isr refused", partition=self._topic_partition(key), error=error)

    def _topic_partition(self, key: TopicIdPartition) -> TopicPartition:
        topic_id, partition = key
        return TopicPartition(self._topic_name(TopicId(topic_id)), partition)

    async def _send_with_retries(self) -> dict[TopicIdPartition, IsrResponse]:
        retries = RetryLog(_log, "send AlterPartition to the controller")
        retrying = AsyncRetrying(
            retry=retry_if_exception_type(KlammError),
            wait=wait_random(*RETRY_PAUSE_S),
            before_sleep=retries.before_sleep,
        )
        responses: dict[TopicIdPartition, IsrResponse] = await retrying(self._send)
        retries.succeeded()
        return responses

    async def _send(self) -> dict[TopicIdPartition, IsrResponse]:
        changes = ((key, change) for key, (change, _) in self._in_flight.items())
        request = _build_request(self._broker_id, self._epoch_source.broker_epoch, changes)
        response = await self._controller.alter_partition(request, ATTEMPT_MS_MAX)
        # The results are in request order.
        return dict(zip(self._in_flight, map(_to_response, response.results), strict=False))


def _build_request(
    broker_id: NodeId, broker_epoch: Offset, changes: Iterable[tuple[TopicIdPartition, IsrChange]]
) -> pb.AlterPartitionRequest:
    return pb.AlterPartitionRequest(
        broker_id=broker_id,
        broker_epoch=broker_epoch,
        partitions=[
            pb.AlterPartitionChange(
                topic_id=topic_id.bytes,
                partition=partition,
                leader_epoch=change.leader_epoch,
                partition_epoch=change.partition_epoch,
                new_isr=[
                    pb.IsrMember(broker_id=member.broker_id, broker_epoch=member.broker_epoch)
                    for member in change.members
                ],
            )
            for (topic_id, partition), change in changes
        ],
    )


def _to_response(result: pb.AlterPartitionResult) -> IsrResponse:
    is_known_code = result.error_code in ErrorCode._value2member_map_
    return IsrResponse(
        error=ErrorCode(result.error_code) if is_known_code else ErrorCode.UNKNOWN_SERVER_ERROR,
        leader_epoch=Epoch(result.leader_epoch),
        partition_epoch=result.partition_epoch,
        isr=tuple(NodeId(broker_id) for broker_id in result.isr),
    )
