"""Describes and changes the configs of topics, brokers, groups and others.

Every function can raise the same errors as `KafkaClient.any`, and raises ApiError if the broker
rejects the request.
"""

from collections.abc import Iterable, Mapping
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import Request, Response
from klamm.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
)
from klamm.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from klamm.protocol.messages.list_config_resources import ListConfigResourcesRequest
from klamm_tools.admin_client.kafka_client import KafkaClient, check, error_in, value_of

Config = DescribeConfigsResourceResult

if TYPE_CHECKING:
    from klamm_tools.admin_client.quorum import Client


class ResourceType(IntEnum):
    """The kinds of resource that have configs."""

    TOPIC = 2
    BROKER = 4
    BROKER_LOGGER = 8
    CLIENT_METRICS = 16
    GROUP = 32


class Resource(NamedTuple):
    type: ResourceType
    name: str
    """For a BROKER resource, its id, or "" for the cluster-wide default."""


class ConfigSource(IntEnum):
    """Where the value of a config comes from."""

    DYNAMIC_TOPIC_CONFIG = 1
    DYNAMIC_BROKER_CONFIG = 2
    DYNAMIC_DEFAULT_BROKER_CONFIG = 3
    STATIC_BROKER_CONFIG = 4
    DEFAULT_CONFIG = 5
    DYNAMIC_BROKER_LOGGER_CONFIG = 6
    DYNAMIC_CLIENT_METRICS_CONFIG = 7
    DYNAMIC_GROUP_CONFIG = 8


class Operation(IntEnum):
    """How to change a config."""

    SET = 0
    DELETE = 1
    APPEND = 2
    SUBTRACT = 3


class Change(NamedTuple):
    key: str
    operation: Operation
    value: str | None = None


def changes_to(values: Mapping[str, str | None]) -> list[Change]:
    """The changes that set these configs, or remove them (None)."""
    return [
        Change(key, Operation.DELETE if value is None else Operation.SET, value)
        for key, value in values.items()
    ]


async def names(client: KafkaClient, resource_type: ResourceType) -> list[str]:
    """The names of the resources of a type that have configs, in alphabetical order."""
    request = ListConfigResourcesRequest(resource_types=[resource_type])
    response = await client.any(request)
    check(response)
    # Before version 4.1, Apache Kafka lists only client metrics, whatever it is asked for.
    return sorted(
        resource.resource_name
        for resource in response.config_resources
        if resource.resource_type == resource_type
    )


async def describe(
    client: KafkaClient, resource: Resource, *, with_synonyms: bool = False
) -> list[Config]:
    """All configs of a resource, in the broker's order."""
    requested = DescribeConfigsResource(
        resource_type=resource.type, resource_name=resource.name, configuration_keys=None
    )
    request = DescribeConfigsRequest(resources=[requested], include_synonyms=with_synonyms)
    response = await _send(client, resource, request)
    check(response.results[0])
    return response.results[0].configs


async def describe_brokers(
    client: KafkaClient, keys: list[str] | None = None
) -> dict[int, list[Config]]:
    """Return the given configs, or all of them, for each available broker."""

    def request(broker_id: int) -> DescribeConfigsRequest:
        resource = DescribeConfigsResource(
            resource_type=ResourceType.BROKER, resource_name=str(broker_id), configuration_keys=keys
        )
        return DescribeConfigsRequest(resources=[resource])

    responses = await client.send_to_all(request)
    for response in responses.values():
        check(response.results[0])
    return {broker_id: response.results[0].configs for broker_id, response in responses.items()}


async def is_klamm(client: KafkaClient) -> bool:
    """Whether the brokers are Klamm's. False if this user may not see their configuration."""
    try:
        configs_by_broker = await describe_brokers(client)
    except ApiError as error:
        if error.code is ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            return False
        raise
    return any(
        config.name.startswith("klamm.") for config in configs_by_broker[min(configs_by_broker)]
    )


async def describe_topics(
    client: KafkaClient,
    topics: Iterable[str],
    keys: list[str] | None = None,
    *,
    if_exists: bool = False,
) -> dict[str, list[Config]]:
    """Return the given configs, or all of them, for each topic, in the broker's order. With
    `if_exists`, a topic that does not exist is left out, instead of causing an error."""
    described = await describe_all(client, ResourceType.TOPIC, topics, keys)
    missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return {
        name: value_of(result)
        for name, result in described.items()
        if not (if_exists and isinstance(result, ApiError) and result.code is missing)
    }


async def describe_all(
    client: KafkaClient,
    kind: ResourceType,
    resource_names: Iterable[str],
    keys: list[str] | None = None,
    *,
    with_synonyms: bool = False,
) -> dict[str, list[Config] | ApiError]:
    """The configs of resources that any broker can describe, or an error for each."""
    described: dict[str, list[Config] | ApiError] = {}
    for part in client.job.parts(resource_names, "describing configs"):
        resources = [
            DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys)
            for name in part
        ]
        request = DescribeConfigsRequest(resources=resources, include_synonyms=with_synonyms)
        for result in (await client.any(request)).results:
            described[result.resource_name] = error_in(result) or result.configs
    return described


async def alter(client: KafkaClient, resource: Resource, changes: Iterable[Change]) -> None:
    """Change configs of a resource. All of the changes are made, or none."""
    request = _alter_request({resource: changes})
    response = await _send(client, resource, request)
    check(response.responses[0])


async def set_on_topics(
    client: KafkaClient, values: Mapping[str, Mapping[str, str | None]]
) -> None:
    """Set topic configs, or remove those whose value is None. A topic that does not exist is
    skipped. If one topic is rejected, others may still have changed."""
    for part in client.job.parts(values, "changing the configs of topics"):
        changes = {Resource(ResourceType.TOPIC, name): changes_to(values[name]) for name in part}
        response = await client.any(_alter_request(changes))
        for result in response.responses:
            client.job.record(result.resource_name, error_in(result))
        for result in response.responses:
            if result.error_code != ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
                check(result)


async def alter_at_controller(
    client: "Client", resource: Resource, changes: Iterable[Change]
) -> None:
    """As `alter`, with a client of the controllers. No broker needs to be reachable."""
    response = await client.any(_alter_request({resource: changes}))
    check(response.responses[0])


def _alter_request(changes: Mapping[Resource, Iterable[Change]]) -> IncrementalAlterConfigsRequest:
    resources = [
        AlterConfigsResource(
            resource_type=resource.type,
            resource_name=resource.name,
            configs=[
                AlterableConfig(name=key, config_operation=operation, value=value)
                for key, operation, value in resource_changes
            ],
        )
        for resource, resource_changes in changes.items()
    ]
    return IncrementalAlterConfigsRequest(resources=resources)


async def _send(client: KafkaClient, resource: Resource, request: Request[Response]) -> Response:
    """Send a request to any broker, or to the broker whose configs it concerns."""
    is_broker_resource = resource.type in (ResourceType.BROKER, ResourceType.BROKER_LOGGER)
    if not is_broker_resource or not resource.name.isdecimal():
        return await client.any(request)
    address = (await client.brokers()).get(int(resource.name))
    if address is None:
        message = f"Timed out waiting for a node assignment: there is no broker {resource.name}"
        raise ApiError(ErrorCode.REQUEST_TIMED_OUT, message)
    return await client.send(address, request)
