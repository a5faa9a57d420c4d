"""ControllerService: registration, heartbeats, AlterPartition and producer ids for brokers.

Failed calls use the same status codes as `admin_service`.
"""

from collections.abc import AsyncIterator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from controller.active.controller import ActiveController
from controller.plan.brokers import Registration
from controller.plan.isr import IsrResult
from controller.quorum.quorum import Quorum
from controller.server import requests, validation
from controller.server.error_responder import ErrorResponder
from controller.server.freshness import Freshness
from klamm.common.errors import KlammError
from klamm.common.ids import NO_BROKER_EPOCH, NodeId, Offset
from klamm.metadata.strays import is_foreign
from klamm.v1 import controller_pb2 as pb
from klamm.v1.controller_pb2_grpc import ControllerServiceServicer
from klamm.v1.metadata_pb2 import Consistency

if TYPE_CHECKING:
    import grpc.aio

    Context = grpc.aio.ServicerContext[Any, Any]

NAME = "klamm.v1.ControllerService"

COMMIT_TIMEOUT_MS = 5_000
"""How long a request waits for its commit. The broker retries after a timeout."""


class ControllerService(ControllerServiceServicer):
    def __init__(
        self,
        controller: ActiveController,
        quorum: Quorum,
        freshness: Freshness,
        error_responder: ErrorResponder,
    ) -> None:
        self._freshness = freshness
        self._controller = controller
        self._quorum = quorum
        self._error_responder = error_responder

    async def RegisterBroker(
        self, request: pb.RegisterBrokerRequest, context: "Context"
    ) -> pb.RegisterBrokerResponse:
        """Register a broker process, and return once the registration is committed.

        A broker is not registered if none of its stored partitions belong to this quorum. The
        response then lists them as strays.
        """
        try:
            validation.check(validation.register_broker(request))
            registration = requests.registration(request)
            strays = request.stored if await self._is_foreign(request, registration) else ()
            if strays or request.validate_only:
                return pb.RegisterBrokerResponse(broker_epoch=NO_BROKER_EPOCH, strays=strays)
            broker_epoch = await self._controller.register_broker(
                request.cluster_id, registration, COMMIT_TIMEOUT_MS
            )
        except KlammError as error:
            await self._error_responder.abort(context, error)
        return pb.RegisterBrokerResponse(
            broker_epoch=broker_epoch, controller_epoch=self._quorum.epoch
        )

    async def _is_foreign(
        self, request: pb.RegisterBrokerRequest, registration: Registration
    ) -> bool:
        """Whether the broker's stored partitions came from a different quorum; see `is_foreign`.

        This uses a linearizable read, because a stale image may lack the broker's registration. A
        mismatched cluster id is left for `register_broker` to report.
        """
        if not request.stored or request.cluster_id != self._quorum.cluster_id:
            return False
        image = await self._freshness.image(Consistency())
        return is_foreign(
            image, registration.broker_id, registration.log_dirs, requests.stored_topics(request)
        )

    async def Session(
        self, request_iterator: AsyncIterator[pb.SessionRequest], context: "Context"
    ) -> AsyncIterator[pb.SessionResponse]:
        """Answer a broker's heartbeats until either side stops or leadership is lost."""
        with ExitStack() as session:
            is_first = True
            try:
                async for request in request_iterator:
                    validation.check(validation.session(request))
                    if is_first:
                        broker = NodeId(request.broker_id), Offset(request.broker_epoch)
                        session.enter_context(self._controller.session(*broker))
                        is_first = False
                    yield await self._heartbeat(request)
            except KlammError as error:
                await self._error_responder.abort(context, error)

    async def _heartbeat(self, request: pb.SessionRequest) -> pb.SessionResponse:
        result = await self._controller.heartbeat(
            NodeId(request.broker_id),
            Offset(request.broker_epoch),
            Offset(request.applied_offset),
            want_fence=request.want_fence,
            want_shut_down=request.want_shut_down,
            timeout_ms=COMMIT_TIMEOUT_MS,
            wants_lease=request.wants_lease,
            metadata_step_count=request.metadata_step_count,
        )
        return pb.SessionResponse(
            is_caught_up=result.is_caught_up,
            is_fenced=result.is_fenced,
            should_shut_down=result.should_shut_down,
            controller_epoch=self._quorum.epoch,
            lease_offset=result.lease_offset,
        )

    async def AlterPartition(
        self, request: pb.AlterPartitionRequest, context: "Context"
    ) -> pb.AlterPartitionResponse:
        """Change ISRs, and return the results in request order."""
        try:
            validation.check(validation.alter_partition(request))
            results, end = await self._controller.alter_partition(
                NodeId(request.broker_id),
                Offset(request.broker_epoch),
                requests.isr_changes(request),
                COMMIT_TIMEOUT_MS,
            )
        except KlammError as error:
            await self._error_responder.abort(context, error)
        return pb.AlterPartitionResponse(results=map(isr_result, results), committed_offset=end)

    async def ReportLostReplicas(
        self, request: pb.ReportLostReplicasRequest, context: "Context"
    ) -> pb.ReportLostReplicasResponse:
        """Remove replicas that have lost records from their ISRs. Return when that is committed."""
        try:
            validation.check(validation.report_lost_replicas(request))
            end = await self._controller.report_lost_replicas(
                NodeId(request.broker_id),
                Offset(request.broker_epoch),
                requests.lost_replicas(request),
                requests.log_ends(request),
                COMMIT_TIMEOUT_MS,
            )
        except KlammError as error:
            await self._error_responder.abort(context, error)
        return pb.ReportLostReplicasResponse(committed_offset=end)

    async def AllocateProducerIds(
        self, request: pb.AllocateProducerIdsRequest, context: "Context"
    ) -> pb.AllocateProducerIdsResponse:
        """Allocate a block of producer ids that is never allocated again."""
        try:
            validation.check(validation.allocate_producer_ids(request))
            block = await self._controller.allocate_producer_ids(
                NodeId(request.broker_id), Offset(request.broker_epoch), COMMIT_TIMEOUT_MS
            )
        except KlammError as error:
            await self._error_responder.abort(context, error)
        return pb.AllocateProducerIdsResponse(
            first_producer_id=block.first_producer_id, count=block.count
        )


def isr_result(result: IsrResult) -> pb.AlterPartitionResult:
    return pb.AlterPartitionResult(
        topic_id=result.topic_id.bytes,
        partition=result.partition,
        error_code=result.error,
        error_message=result.message,
        leader_id=result.leader,
        leader_epoch=result.leader_epoch,
        isr=result.isr,
        partition_epoch=result.partition_epoch,
    )
