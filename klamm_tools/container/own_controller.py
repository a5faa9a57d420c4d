"""The gRPC calls that a ZooKeeper stand-in container makes to its own controller."""

from collections.abc import Mapping
from functools import partial

import grpc.aio

from klamm.controller_client.client import ControllerClient
from klamm.controller_client.paging import pages
from klamm.rpc.standard_messages import message_class
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1.quorum_pb2 import NO_LEADER_REASON_NO_MAJORITY
from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_BROKER

TIMEOUT_MS = 4_000
"""The timeout for each call, which is shorter than a broker or a health check waits for the
container."""

_Health = message_class("grpc.health.v1.HealthCheckResponse")


class OwnController:
    """All methods but `leader_if_ready` and `has_lost_leader` raise KlammError without a leader."""

    def __init__(self, port: int) -> None:
        self._client = ControllerClient([f"localhost:{port}"], is_node=True)
        self._node = self._client.controllers.connections.any()

    async def close(self) -> None:
        await self._client.close()

    async def leader_if_ready(self) -> int | None:
        """The leader's id, if this controller can vote and has caught up with the leader."""
        check: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
        check = self._node.channel.unary_unary("/grpc.health.v1.Health/Check")
        try:
            health = _Health.FromString(await check(b"", timeout=TIMEOUT_MS / 1_000))
            request = metadata.FindControllerRequest(after_epoch=-1)
            response = await self._node.metadata.FindController(request, timeout=TIMEOUT_MS / 1_000)
        except grpc.aio.AioRpcError:
            return None
        return response.header.leader_id if health.status == _Health.SERVING else None

    async def has_lost_leader(self) -> bool:
        """Whether this controller responds, and has lost its leader or reaches no majority."""
        request = metadata.FindControllerRequest(after_epoch=-1)
        try:
            response = await self._node.metadata.FindController(request, timeout=TIMEOUT_MS / 1_000)
        except grpc.aio.AioRpcError:
            return False
        has_had_leader = response.header.offset > 0
        is_in_minority = response.no_leader.reason == NO_LEADER_REASON_NO_MAJORITY
        return response.header.leader_id < 0 and (has_had_leader or is_in_minority)

    async def brokers(self) -> list[int]:
        """The ids of all registered brokers."""
        response = await self._client.describe_cluster(
            metadata.DescribeClusterRequest(), TIMEOUT_MS
        )
        return [broker.broker_id for broker in response.brokers]

    async def cluster_wide_configs(self) -> dict[str, str]:
        list_configs = partial(self._client.list_configs, timeout_ms=TIMEOUT_MS)
        return {
            config.key: config.value
            async for page in pages(list_configs, metadata.ListConfigsRequest())
            for config in page.configs
            if (config.resource_type, config.resource_name) == (CONFIG_RESOURCE_TYPE_BROKER, "")
        }

    async def set_cluster_wide_configs(self, settings: Mapping[str, str]) -> None:
        """Invalid settings change nothing."""
        request = admin.IncrementalAlterConfigsRequest()
        changes = request.resources.add(resource_type=CONFIG_RESOURCE_TYPE_BROKER).alterations
        for key, text in settings.items():
            changes.add(key=key, operation=admin.ALTER_CONFIG_OPERATION_SET, value=text)
        if settings:
            await self._client.incremental_alter_configs(request, TIMEOUT_MS)
