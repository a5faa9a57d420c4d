"""Shared code for the REST routes: finding the cluster, and formatting responses and errors."""

from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Annotated, Any

from fastapi import APIRouter, Depends, HTTPException, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse
from fastapi.routing import APIRoute
from pydantic import BaseModel, ConfigDict

from klamm.common.errors import (
    ApiError,
    ErrorCode,
    IndefiniteError,
    KlammError,
    UnreachableError,
    WrongClusterError,
)
from klamm.faults.fault import OBSERVER
from klamm.protocol.messages.describe_cluster import (
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.admin_client.same_cluster import Brokers
from klamm_tools.http.paths import segment_of

TIMEOUT_S = 10.0
"""The timeout of a request to the brokers."""

PREFIX = "/v3/clusters"
CLUSTER_PATH = f"{PREFIX}/{{cluster_id}}"
"""The beginning of all other paths."""

ANY_CLUSTER_ID = "-"
"""Stands for the cluster's id."""

Json = dict[str, Any]


class Body(BaseModel):
    """The body of a request. Unknown fields are errors."""

    model_config = ConfigDict(extra="forbid")


_STATUS = {
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: (404, 40403),
    ErrorCode.GROUP_ID_NOT_FOUND: (404, 40403),
    ErrorCode.SASL_AUTHENTICATION_FAILED: (401, 40101),
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: (403, 40301),
    ErrorCode.GROUP_AUTHORIZATION_FAILED: (403, 40301),
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: (403, 40301),
    # Only if the broker says that nothing was changed; otherwise the client raises another error.
    ErrorCode.REQUEST_TIMED_OUT: (503, 503),
}
"""The HTTP status and the `error_code` for Kafka's errors; others are a bad request."""

BAD_REQUEST = 400, 40002


def status_of(error: Exception) -> tuple[int, int, str]:
    """The HTTP status, the `error_code` and the message. Only 504 means that a change may have
    happened."""
    match error:
        case ApiError():
            return *_STATUS.get(error.code, BAD_REQUEST), error.message
        case HTTPException():
            return error.status_code, error.status_code, str(error.detail)
        case RequestValidationError():
            return 422, 422, format_validation_errors(error.errors(), begin=1)
        case TimeoutError() | IndefiniteError():
            return 504, 504, str(error) or "the request to the cluster timed out"
        case UnreachableError() | WrongClusterError():
            return 503, 503, str(error)
    return *BAD_REQUEST, str(error)


def format_validation_errors(errors: Iterable[Any], begin: int = 0) -> str:
    """Format pydantic's errors as one line. `begin` is where a field's name starts in its path."""
    return "; ".join(
        f"{'.'.join(map(str, error['loc'][begin:])) or 'body'}: {error['msg']}" for error in errors
    )


class RestRoute(APIRoute):
    """Answers errors as {"error_code": …, "message": …}."""

    def get_route_handler(self) -> Callable[[Request], Coroutine[Any, Any, Response]]:
        handle = super().get_route_handler()

        async def handle_with_errors(request: Request) -> Response:
            try:
                return await handle(request)
            except (
                KlammError, TimeoutError, ValueError, HTTPException, RequestValidationError,
            ) as error:  # fmt: skip
                client: KafkaClient | None = getattr(request.state, "client", None)
                if client is not None and isinstance(error, UnreachableError | WrongClusterError):
                    error = client.outcome(error)
                status, code, message = status_of(error)
                return JSONResponse({"error_code": code, "message": message}, status)

        return handle_with_errors


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster of a request, and how its resources are named."""

    client: KafkaClient
    description: DescribeClusterResponse
    root: str
    """The address of its resources."""

    @property
    def id(self) -> str:
        return self.description.cluster_id

    def resource(self, kind: str, path: tuple[object, ...], **fields: Any) -> Json:
        """A resource with its address. `path` has kinds and names: ("topics", "orders")."""
        names = [
            f"{segment_kind}={name}"
            for segment_kind, name in zip(path[::2], path[1::2], strict=False)
        ]
        crn = "/".join([f"kafka={self.id}", *(name.replace("s=", "=", 1) for name in names)])
        metadata = {"self": self._url(path), "resource_name": f"crn:///{crn}"}
        return {"kind": kind, "metadata": metadata, "cluster_id": self.id, **fields}

    def collection(
        self,
        kind: str,
        path: tuple[object, ...],
        resources: Iterable[Json],
        next_url: str | None = None,
    ) -> Json:
        """`next_url` is the URL of the next page, if there can be more."""
        metadata = {"self": self._url(path), "next": next_url}
        return {"kind": f"{kind}List", "metadata": metadata, "data": list(resources)}

    def related(self, *path: object) -> Json:
        return {"related": self._url(path)}

    def _url(self, path: tuple[object, ...]) -> str:
        return "/".join([self.root, *(segment_of(str(part)) for part in path)])


def brokers_of(request: Request) -> Brokers:
    """How to reach the cluster of a request.

    Raises:
        UnreachableError: No broker is known yet.
    """
    brokers: Brokers = request.app.state.brokers()
    if not brokers.servers:
        raise UnreachableError("no broker is known yet; run `klamm status` to see why")
    return brokers


async def _connect(request: Request, cluster_id: str = ANY_CLUSTER_ID) -> AsyncIterator[Cluster]:
    brokers = brokers_of(request)
    client = KafkaClient(
        brokers.servers, TIMEOUT_S, brokers.security, client_id=OBSERVER, identity=brokers.identity
    )
    try:
        response = await client.any(DescribeClusterRequest())
        if cluster_id not in (ANY_CLUSTER_ID, response.cluster_id):
            raise HTTPException(404, f"unknown cluster; this cluster's id is {response.cluster_id}")
        root = f"{str(request.base_url).rstrip('/')}{PREFIX}/{response.cluster_id}"
        request.state.client = client
        yield Cluster(client, response, root)
    finally:
        client.close()


ClusterFromPath = Annotated[Cluster, Depends(_connect)]
"""The parameter of a route that gets the cluster of the request."""


async def _connect_without_id(request: Request) -> AsyncIterator[Cluster]:
    async with asynccontextmanager(_connect)(request) as cluster:
        yield cluster


DefaultCluster = Annotated[Cluster, Depends(_connect_without_id)]
"""The same for a path without the cluster's id."""

routes = APIRouter(prefix=PREFIX, route_class=RestRoute)


@routes.get("")
async def list_clusters(cluster: DefaultCluster) -> Json:
    """List the clusters. The list contains only this cluster."""
    parent = replace(cluster, root=cluster.root.rpartition("/")[0])
    return parent.collection("KafkaCluster", (), [_cluster(cluster)])


@routes.get("/{cluster_id}")
async def describe_cluster(cluster: ClusterFromPath) -> Json:
    """Describe the cluster."""
    return _cluster(cluster)


@routes.get("/{cluster_id}/brokers")
async def list_brokers(cluster: ClusterFromPath) -> Json:
    """List the brokers with their addresses."""
    return cluster.collection("KafkaBroker", ("brokers",), _brokers(cluster))


@routes.get("/{cluster_id}/brokers/{broker_id}")
async def describe_broker(cluster: ClusterFromPath, broker_id: int) -> Json:
    """Describe a broker."""
    return find_resource(_brokers(cluster), broker_id=broker_id)


def find_resource(resources: Iterable[Json], **expected: object) -> Json:
    """The resource with these fields.

    Raises:
        HTTPException: There is none.
    """
    for resource in resources:
        if all(resource[name] == value for name, value in expected.items()):
            return resource
    fields = " and ".join(f"{name} {value!r}" for name, value in expected.items())
    raise HTTPException(404, f"nothing matches {fields}")


def _brokers(cluster: Cluster) -> list[Json]:
    return [
        cluster.resource(
            "KafkaBroker",
            ("brokers", broker.broker_id),
            broker_id=broker.broker_id,
            host=broker.host,
            port=broker.port,
            rack=broker.rack,
            configs=cluster.related("brokers", broker.broker_id, "configs"),
        )
        for broker in cluster.description.brokers
    ]


def _cluster(cluster: Cluster) -> Json:
    related = {
        field: cluster.related(field.replace("_", "-"))
        for field in ("brokers", "broker_configs", "consumer_groups", "topics")
    }
    controller = cluster.related("brokers", cluster.description.controller_id)
    return cluster.resource("KafkaCluster", (), controller=controller, **related)
