"""Translates `--bootstrap-controller` requests to gRPC, which is all that the controllers speak."""

from collections.abc import Awaitable, Callable
from typing import Self, TypeVar, cast

from klamm.config.client import bootstrap_addresses
from klamm.config.listeners import format_address
from klamm.config.security import LinkSecurity
from klamm.controller_client import kafka_quorum
from klamm.controller_client.client import ControllerClient
from klamm.net import lookups
from klamm.protocol.api import Request, Response
from klamm.protocol.messages.add_raft_voter import AddRaftVoterRequest, AddRaftVoterResponse
from klamm.protocol.messages.api_versions import (
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from klamm.protocol.messages.describe_cluster import (
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from klamm.protocol.messages.describe_quorum import DescribeQuorumRequest
from klamm.protocol.messages.incremental_alter_configs import (
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from klamm.protocol.messages.remove_raft_voter import (
    RemoveRaftVoterRequest,
    RemoveRaftVoterResponse,
)
from klamm.protocol.messages.update_features import (
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from klamm.rpc.transport import Transport
from klamm.v1 import admin_pb2, metadata_pb2
from klamm.v1.admin_pb2 import ChangeVotersRequest
from klamm_tools.admin_client.quorum import TIMEOUT_MS
from klamm_tools.admin_client.reachability import check_controllers

T = TypeVar("T")


class GrpcQuorumClient:
    """Implements `quorum.Client`, as a broker would."""

    @classmethod
    def run(
        cls,
        servers: str,
        timeout_s: float,
        security: LinkSecurity,
        work: Callable[[Self], Awaitable[T]],
    ) -> T:
        """Call `work` with a client of these controllers.

        Args:
            servers: host:port,… of one or more controllers.
            timeout_s: For each request, including the wait until a controller responds.
            security: How to connect. Only its TLS settings are used.
            work: Sends requests.

        Raises:
            StartError: `servers` is invalid, or a certificate cannot be used.
            UnreachableError: No controller responded in time, or the quorum has no leader.
            CommitUnknownError: A change was sent, and there is no response.
            ApiError, BadRequestError: A request was refused.
        """
        addresses = [format_address(*address) for address in bootstrap_addresses(servers)]

        async def with_client() -> T:
            if security.tls is None:
                await check_controllers(addresses)
            controllers = ControllerClient(addresses, transport=Transport(security.tls))
            try:
                return await work(cls(controllers, round(timeout_s * 1_000)))
            finally:
                await controllers.close()

        return lookups.run(with_client())

    def __init__(self, controllers: ControllerClient, timeout_ms: int) -> None:
        self._controllers = controllers
        self._timeout_ms = timeout_ms

    async def any(self, request: Request[Response]) -> Response:
        """Kafka's response to a request that controllers serve. Errors are raised; see `run`."""
        # mypy cannot see that each case of `_respond` returns its own request's type of response.
        return cast("Response", await self._respond(request))

    async def _respond(self, request: object) -> object:
        match request:
            case DescribeClusterRequest():
                described = await self._controllers.describe_quorum(self._timeout_ms)
                return DescribeClusterResponse(cluster_id=described.quorum.cluster_id)
            case DescribeQuorumRequest():
                quorum = await self._controllers.describe_quorum_by_leader()
                return kafka_quorum.describe_response(quorum)
            case AddRaftVoterRequest():
                await self._change_voters(kafka_quorum.add_request(request))
                return AddRaftVoterResponse()
            case RemoveRaftVoterRequest():
                await self._change_voters(kafka_quorum.remove_request(request))
                return RemoveRaftVoterResponse()
            case IncrementalAlterConfigsRequest():
                return await self._alter_configs(request)
            case ApiVersionsRequest():
                return await self._describe_features()
            case UpdateFeaturesRequest():
                return await self._update_features(request)
        raise AssertionError(f"controllers do not support {type(request).__name__}")

    async def _describe_features(self) -> ApiVersionsResponse:
        request = metadata_pb2.DescribeFeaturesRequest()
        response = await self._controllers.describe_features(request, self._timeout_ms)
        return ApiVersionsResponse(
            supported_features=[
                SupportedFeatureKey(
                    name=feature.name, min_version=feature.min_level, max_version=feature.max_level
                )
                for feature in response.features
            ],
            finalized_features=[
                FinalizedFeatureKey(name=feature.name, max_version_level=feature.finalized_level)
                for feature in response.features
            ],
            finalized_features_epoch=response.header.offset,
        )

    async def _update_features(self, request: UpdateFeaturesRequest) -> UpdateFeaturesResponse:
        grpc_request = admin_pb2.UpdateFeaturesRequest(validate_only=request.validate_only)
        for update in request.feature_updates:
            grpc_request.updates.add(
                feature=update.feature,
                level=update.max_version_level,
                upgrade_type=update.upgrade_type,
            )
        await self._controllers.update_features(grpc_request, self._timeout_ms)
        return UpdateFeaturesResponse()

    async def _alter_configs(
        self, request: IncrementalAlterConfigsRequest
    ) -> IncrementalAlterConfigsResponse:
        grpc_request = admin_pb2.IncrementalAlterConfigsRequest(validate_only=request.validate_only)
        for resource in request.resources:
            altered = grpc_request.resources.add(
                resource_type=resource.resource_type, resource_name=resource.resource_name
            )
            for config in resource.configs:
                operation = config.config_operation + 1  # In protobuf, 0 means "unspecified".
                altered.alterations.add(key=config.name, operation=operation, value=config.value)
        response = await self._controllers.incremental_alter_configs(grpc_request, self._timeout_ms)
        results = [
            AlterConfigsResourceResponse(
                error_code=result.error_code,
                error_message=result.error_message or None,
                resource_type=result.resource_type,
                resource_name=result.resource_name,
            )
            for result in response.results
        ]
        return IncrementalAlterConfigsResponse(responses=results)

    async def _change_voters(self, request: ChangeVotersRequest) -> None:
        # The leader must give up first, because its error says why.
        request.timeout_ms = max(1, min(TIMEOUT_MS, self._timeout_ms // 2))
        await self._controllers.change_voters(request, self._timeout_ms)
