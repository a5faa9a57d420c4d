"""The interface through which commands and tests call the controllers' gRPC services."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from copy import copy
from typing import TYPE_CHECKING, Any, Protocol, cast

from klamm.common.identity import Identity
from klamm.common.ids import Offset
from klamm.config.listeners import format_address
from klamm.controller_client.paging import Response, pages
from klamm.quorum_status.survey import Survey

if TYPE_CHECKING:  # Generated code and gRPC take a tenth of a second to import.
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import metadata_pb2 as metadata
    from klamm.v1 import quorum_pb2 as quorum

PAGE_SIZE = 1_000
"""The most items that controllers put in one response."""


class ControllerApi(Protocol):
    """The methods of `klamm.controller_client.client.ControllerClient` that commands use."""

    async def close(self) -> None: ...

    async def incremental_alter_configs(
        self, request: "admin.IncrementalAlterConfigsRequest", timeout_ms: int
    ) -> "admin.IncrementalAlterConfigsResponse": ...

    async def create_partitions(
        self, request: "admin.CreatePartitionsRequest", timeout_ms: int
    ) -> "admin.CreatePartitionsResponse": ...

    async def alter_partition_reassignments(
        self, request: "admin.AlterPartitionReassignmentsRequest", timeout_ms: int
    ) -> "admin.AlterPartitionReassignmentsResponse": ...

    async def delete_topics(
        self, request: "admin.DeleteTopicsRequest", timeout_ms: int
    ) -> "admin.DeleteTopicsResponse": ...

    async def transfer_leadership(
        self, request: "admin.TransferLeadershipRequest", timeout_ms: int
    ) -> "admin.TransferLeadershipResponse": ...

    async def change_voters(
        self, request: "admin.ChangeVotersRequest", timeout_ms: int
    ) -> "admin.ChangeVotersResponse": ...

    async def identify(self, timeout_ms: int) -> Identity: ...

    async def describe_cluster(
        self, request: "metadata.DescribeClusterRequest", timeout_ms: int
    ) -> "metadata.DescribeClusterResponse": ...

    async def describe_features(
        self, request: "metadata.DescribeFeaturesRequest", timeout_ms: int
    ) -> "metadata.DescribeFeaturesResponse": ...

    async def find_controller(
        self, request: "metadata.FindControllerRequest", timeout_ms: int
    ) -> "metadata.FindControllerResponse": ...

    async def describe_quorum(
        self, timeout_ms: int
    ) -> "metadata.MetadataServiceDescribeQuorumResponse": ...

    async def describe_quorum_by_leader(
        self, timeout_ms: int
    ) -> "quorum.DescribeQuorumResponse": ...

    async def has_leader(self, timeout_ms: int) -> bool: ...

    async def describe_controllers(
        self, timeout_ms: int, request: "quorum.DescribeQuorumRequest | None" = None
    ) -> Survey: ...

    async def list_brokers(
        self, request: "metadata.ListBrokersRequest", timeout_ms: int
    ) -> "metadata.ListBrokersResponse": ...

    async def list_topics(
        self, request: "metadata.ListTopicsRequest", timeout_ms: int
    ) -> "metadata.ListTopicsResponse": ...

    async def describe_topics(
        self, request: "metadata.DescribeTopicsRequest", timeout_ms: int
    ) -> "metadata.DescribeTopicsResponse": ...

    def watch(
        self,
        from_offset: Offset,
        progress_interval_ms: int,
        timeout_ms: int,
        kinds: Sequence[str] = (),
        allow_stale: bool = False,
    ) -> AsyncIterator["metadata.WatchResponse"]: ...

    def backup(self, timeout_ms: int) -> AsyncIterator["metadata.BackupResponse"]: ...


def bootstrap_servers_of(brokers: "Iterable[metadata.Broker]", security_protocol: str) -> str:
    """Return the comma-separated host:port of these brokers' listeners with this security
    protocol. Active brokers come first, because a fenced one may accept a request that it cannot
    forward to the controllers."""
    from klamm.v1.metadata_pb2 import BROKER_STATE_ACTIVE

    ranked = sorted(brokers, key=lambda broker: broker.state != BROKER_STATE_ACTIVE)
    # Containers have a listener for their network, and another one for the host.
    return ",".join(
        format_address(endpoint.host, endpoint.port)
        for broker in ranked
        for endpoint in broker.endpoints
        if endpoint.security_protocol in ("", security_protocol)
    )


def are_secured(brokers: "Iterable[metadata.Broker]") -> bool:
    """Whether any of these brokers has a listener with TLS or SASL."""
    return any(
        endpoint.security_protocol not in ("", "PLAINTEXT")
        for broker in brokers
        for endpoint in broker.endpoints
    )


async def all_pages(
    call: Callable[[Any, int], Awaitable[Response]], request: Any, timeout_ms: int
) -> Response:
    """Request one page after the other, and merge the responses into one.

    Args:
        call: A method of `ControllerApi` whose responses have a `next_page_token`.
        request: The request for the first page.
        timeout_ms: The timeout for each page.
    """
    request = copy(request)
    request.page_size = PAGE_SIZE
    responses: AsyncIterator[Any] = pages(
        lambda page_request: call(page_request, timeout_ms), request
    )
    merged = await anext(responses)
    async for response in responses:
        merged.MergeFrom(response)
    merged.next_page_token = ""
    return cast("Response", merged)
