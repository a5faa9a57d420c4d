"""Reports replicas that have lost records to the active controller, in batches with one request in
flight.

A report is repeated until a controller has committed its consequences. See
`controller/plan/losses.py`.
"""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import Protocol

from tenacity import AsyncRetrying, RetryCallState, retry_if_exception_type, wait_random

from broker.control.isr import ATTEMPT_MS_MAX, RETRY_PAUSE_S, ROWS_MAX, BrokerEpochSource
from klamm.common.errors import KlammError
from klamm.common.ids import Epoch, NodeId, TopicId
from klamm.common.telemetry.logs import logger
from klamm.v1 import controller_pb2 as pb

_log = logger(__name__)

Row = tuple[TopicId, int, Epoch | None, bool]


class Controller(Protocol):
    """The part of ControllerClient that is used here."""

    async def report_lost_replicas(
        self, request: pb.ReportLostReplicasRequest, timeout_ms: int = ...
    ) -> pb.ReportLostReplicasResponse: ...


class LossReports:
    """Implements `broker.replica.isr.LossReports`."""

    def __init__(
        self,
        controller: Controller,
        broker_id: NodeId,
        epoch_source: BrokerEpochSource,
        on_all_received: Callable[[], None] = lambda: None,
    ) -> None:
        """
        Args:
            on_all_received: Called when the controllers have received all reports.
        """
        self._controller = controller
        self._broker_id = broker_id
        self._epoch_source = epoch_source
        self._on_all_received = on_all_received
        self._waiting: dict[Row, None] = {}
        self._changed = asyncio.Event()

    @property
    def are_all_received(self) -> bool:
        """Whether the controllers have received all reports."""
        return not self._waiting

    def report(
        self,
        topic_id: TopicId,
        partition: int,
        leader_epoch: Epoch | None = None,
        *,
        perhaps: bool = False,
    ) -> None:
        self._waiting[topic_id, partition, leader_epoch, perhaps] = None
        self._changed.set()

    async def run(self) -> None:
        """Send reports until cancelled."""
        while True:
            await self._changed.wait()
            self._changed.clear()
            while rows := tuple(islice(self._waiting, ROWS_MAX)):
                retrying = AsyncRetrying(
                    retry=retry_if_exception_type(KlammError),
                    wait=wait_random(*RETRY_PAUSE_S),
                    before_sleep=_log_retry,
                )
                await retrying(self._send, rows)
                for row in rows:
                    del self._waiting[row]
            self._on_all_received()

    async def _send(self, rows: tuple[Row, ...]) -> None:
        replicas = [
            pb.LostReplica(
                topic_id=topic_id.bytes, partition=partition, leader_epoch=epoch, perhaps=perhaps
            )
            for topic_id, partition, epoch, perhaps in rows
        ]
        request = pb.ReportLostReplicasRequest(
            broker_id=self._broker_id,
            broker_epoch=self._epoch_source.broker_epoch,
            replicas=replicas,
        )
        await self._controller.report_lost_replicas(request, ATTEMPT_MS_MAX)


def _log_retry(attempt: RetryCallState) -> None:
    error = attempt.outcome.exception() if attempt.outcome is not None else None
    _log.warning("failed to report lost replicas, retrying", reason=error)
