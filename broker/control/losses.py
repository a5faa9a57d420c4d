"""Tells the active controller which of this broker's replicas have lost records.

For a partition that has no leader, the broker also reports where its log ends, which helps the
controller choose a leader.

Reports are batched, with one request in flight at a time. Each report is retried until a controller
has committed the resulting changes (see `controller/plan/losses.py`).
"""

import asyncio
from collections.abc import Callable
from itertools import islice
from typing import NamedTuple, Protocol

from tenacity import AsyncRetrying, retry_if_exception_type, wait_random

from broker.control.isr import ATTEMPT_MS_MAX, PARTITIONS_MAX, RETRY_PAUSE_S, BrokerEpochSource
from klamm.common.errors import KlammError
from klamm.common.ids import NO_EPOCH, Epoch, NodeId, TopicId
from klamm.metadata.codec import log_end_to_proto
from klamm.metadata.records import LogEnd
from klamm.telemetry.logs import RetryLog, logger
from klamm.v1 import controller_pb2 as pb
from klamm.v1 import records_pb2

_log = logger(__name__)


class _LossReport(NamedTuple):
    topic_id: TopicId
    partition: int
    leader_epoch: Epoch | None
    perhaps: bool
    power_failure: tuple[NodeId, ...] | None
    last_epoch: Epoch


class _LogEndReport(NamedTuple):
    topic_id: TopicId
    partition: int
    leader_epoch: Epoch
    end: LogEnd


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
        self._pending_reports: dict[_LossReport | _LogEndReport, None] = {}
        """In the order in which they were reported."""
        self._has_work = asyncio.Event()

    @property
    def are_all_received(self) -> bool:
        """Whether the controllers have received all reports of losses."""
        return not any(isinstance(report, _LossReport) for report in self._pending_reports)

    def report(
        self,
        topic_id: TopicId,
        partition: int,
        leader_epoch: Epoch | None = None,
        *,
        perhaps: bool = False,
        power_failure: tuple[NodeId, ...] | None = None,
        last_epoch: Epoch = NO_EPOCH,
    ) -> None:
        loss = _LossReport(topic_id, partition, leader_epoch, perhaps, power_failure, last_epoch)
        self._pending_reports[loss] = None
        self._has_work.set()

    def report_end(
        self, topic_id: TopicId, partition: int, leader_epoch: Epoch, end: LogEnd
    ) -> None:
        self._pending_reports[_LogEndReport(topic_id, partition, leader_epoch, end)] = None
        self._has_work.set()

    async def run(self) -> None:
        """Send reports until cancelled."""
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            while reports := tuple(islice(self._pending_reports, PARTITIONS_MAX)):
                retries = RetryLog(_log, "report lost replicas to the controller")
                retrying = AsyncRetrying(
                    retry=retry_if_exception_type(KlammError),
                    wait=wait_random(*RETRY_PAUSE_S),
                    before_sleep=retries.before_sleep,
                )
                await retrying(self._send, reports)
                retries.succeeded()
                for report in reports:
                    del self._pending_reports[report]
            self._on_all_received()

    async def _send(self, reports: tuple[_LossReport | _LogEndReport, ...]) -> None:
        request = pb.ReportLostReplicasRequest(
            broker_id=self._broker_id,
            broker_epoch=self._epoch_source.broker_epoch,
            replicas=[
                _loss_to_proto(report) for report in reports if isinstance(report, _LossReport)
            ],
            log_ends=[
                _end_to_proto(report) for report in reports if isinstance(report, _LogEndReport)
            ],
        )
        await self._controller.report_lost_replicas(request, ATTEMPT_MS_MAX)


def _loss_to_proto(loss: _LossReport) -> pb.LostReplica:
    active_replicas = loss.power_failure
    return pb.LostReplica(
        topic_id=loss.topic_id.bytes,
        partition=loss.partition,
        leader_epoch=loss.leader_epoch,
        perhaps=loss.perhaps,
        power_failure=None
        if active_replicas is None
        else records_pb2.BrokerList(broker_ids=active_replicas),
        last_leader_epoch=loss.last_epoch,
    )


def _end_to_proto(report: _LogEndReport) -> pb.ReportedLogEnd:
    return pb.ReportedLogEnd(
        topic_id=report.topic_id.bytes,
        partition=report.partition,
        leader_epoch=report.leader_epoch,
        end=log_end_to_proto(report.end),
    )
