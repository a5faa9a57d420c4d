"""The APIs for reading and changing configs.

These are DescribeConfigs (key 32), AlterConfigs (33), IncrementalAlterConfigs (44) and
ListConfigResources (74).

The configs of topics, brokers, groups and client metrics subscriptions are stored in the metadata,
so changes go to the active controller. `config_entries` describes them. Logger levels apply only to
this process, and are not persisted.
"""

from collections.abc import Mapping
from operator import attrgetter

from broker.api import config_entries, loggers
from broker.api.changes import forward_change, request_id
from broker.api.config_entries import Entries, SharedEntries
from broker.api.context import BrokerServices, RequestContext, in_thread
from broker.api.declaration import (
    ALTER_CONFIGS,
    DESCRIBE_CONFIGS,
    Api,
    Limit,
    Rule,
    on_cluster,
    on_config,
)
from broker.groups.configs import limit_violation
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.request_limits import RESOURCES_MAX, TOTAL_CONFIGS_MAX
from klamm.config.restore_keys import RESTORE_KEYS
from klamm.metadata import pause, replication, topic_names
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.alter_configs import AlterConfigsRequest, AlterConfigsResponse
from klamm.protocol.messages.alter_configs import (
    AlterConfigsResourceResponse as ReplacedConfigs,
)
from klamm.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from klamm.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from klamm.protocol.messages.list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from klamm.v1 import admin_pb2 as pb
from klamm.v1 import records_pb2

TYPES_VERSION = 1
"""The first version in which ListConfigResources requests include resource types."""

ALTER_TIMEOUT_MS = 30_000
"""The request has no timeout; this is Kafka's default `request.timeout.ms`."""


async def alter(
    services: BrokerServices, context: RequestContext, request: IncrementalAlterConfigsRequest
) -> IncrementalAlterConfigsResponse:
    """Change configs, and wait until this broker's image includes them. Each resource has its own
    result."""
    local_results = [
        _handle_locally(services, resource, validate_only=request.validate_only)
        for resource in request.resources
    ]
    to_forward = [
        requested
        for requested, local_result in zip(request.resources, local_results, strict=True)
        if local_result is None
    ]
    results = iter(await _alter(services, context, request, to_forward) if to_forward else ())
    return IncrementalAlterConfigsResponse(
        responses=[local_result or next(results) for local_result in local_results]
    )


async def replace(
    services: BrokerServices, context: RequestContext, request: AlterConfigsRequest
) -> AlterConfigsResponse:
    """AlterConfigs (key 33): like `alter`, but deletes dynamic values that the request omits."""
    resources = []
    for resource in request.resources:
        values = {config.name: config.value for config in resource.configs}
        overrides: Mapping[str, str] = {}
        if resource.resource_type in set(ResourceType):
            overrides = services.image.config(
                ResourceType(resource.resource_type), resource.resource_name
            )
        # This API makes clients repeat all values, which must not confirm an outdated one.
        repeated = overrides.items() if pause.is_paused(services.image) else ()
        changes = [
            AlterableConfig(name=name, value=value)
            for name, value in values.items()
            if (name, value) not in repeated
        ]
        changes += [
            AlterableConfig(name=name, config_operation=_DELETE)
            for name in sorted(overrides)
            if name not in values and name not in RESTORE_KEYS
        ]
        resources.append(
            AlterConfigsResource(
                resource_type=resource.resource_type,
                resource_name=resource.resource_name,
                configs=changes,
            )
        )
    incremental_request = IncrementalAlterConfigsRequest(
        resources=resources, validate_only=request.validate_only
    )
    response = await alter(services, context, incremental_request)
    return AlterConfigsResponse(
        responses=[
            ReplacedConfigs(
                error_code=result.error_code,
                error_message=result.error_message,
                resource_type=result.resource_type,
                resource_name=result.resource_name,
            )
            for result in response.responses
        ]
    )


async def describe(
    services: BrokerServices, context: RequestContext, request: DescribeConfigsRequest
) -> DescribeConfigsResponse:
    """Return the configs of topics, groups and this broker. The handler yields between resources,
    because describing this broker takes several milliseconds."""
    results = []
    shared: SharedEntries = {}
    distinct = {
        (resource.resource_type, resource.resource_name): resource for resource in request.resources
    }
    for resource in distinct.values():
        await services.long_work.time_slices.wait()
        result = DescribeConfigsResult(
            resource_type=resource.resource_type, resource_name=resource.resource_name
        )
        if resource.configuration_keys is not None:
            resource.configuration_keys = list(dict.fromkeys(resource.configuration_keys))
        try:
            result.configs = _describe_resource(services, resource, shared)
        except ApiError as error:
            result.error_code = error.code
            result.error_message = error.message
        for entry in result.configs:
            if not request.include_synonyms:
                entry.synonyms = []
            if not request.include_documentation:
                entry.documentation = None
        results.append(result)
    return DescribeConfigsResponse(results=results)


def list_resources(
    image: MetadataImage, context: RequestContext, request: ListConfigResourcesRequest
) -> ListConfigResourcesResponse:
    """List topics, brokers and their loggers, plus the groups and client metrics subscriptions that
    have configs (KIP-1142). Version 0 lists only subscriptions."""
    topics = ((ResourceType.TOPIC, topic.name) for topic in image.topics)
    brokers = [(ResourceType.BROKER, str(broker)) for broker in sorted(image.brokers)]
    broker_loggers = [(loggers.BROKER_LOGGER, name) for _, name in brokers]
    other_types = (ResourceType.GROUP, ResourceType.CLIENT_METRICS)
    configured = sorted(config for config in image.configs if config[0] in other_types)
    requested_types = set(request.resource_types) or {
        *map(int, ResourceType),
        loggers.BROKER_LOGGER,
    }
    if context.api_version < TYPES_VERSION:
        requested_types = {ResourceType.CLIENT_METRICS}
    if not requested_types <= {*map(int, ResourceType), loggers.BROKER_LOGGER}:
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    return ListConfigResourcesResponse(
        config_resources=[
            ConfigResource(resource_name=name, resource_type=kind)
            for kind, name in (*topics, *brokers, *broker_loggers, *configured)
            if kind in requested_types
        ]
    )


def _describe_resource(
    services: BrokerServices, resource: DescribeConfigsResource, shared: SharedEntries
) -> Entries:
    name = resource.resource_name
    keys = resource.configuration_keys or None
    match resource.resource_type:
        case ResourceType.TOPIC:
            if (why := topic_names.violation(name)) is not None:
                raise ApiError(ErrorCode.INVALID_TOPIC_EXCEPTION, why)
            if (topic := services.image.topics.named(name)) is None:
                raise ApiError(
                    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"topic {name!r} does not exist"
                )
            overrides = services.image.config(ResourceType.TOPIC, name)
            default_min_insync = replication.topic_min_insync(None, topic.partitions)
            return config_entries.describe_topic(
                services, overrides, default_min_insync, keys, shared
            )
        case ResourceType.GROUP:
            _check_not_empty(name, "Group name")
            return config_entries.describe_group(services, name, keys)
        case ResourceType.CLIENT_METRICS:
            _check_not_empty(name, "Client metrics subscription name")
            return config_entries.describe_client_metrics(services, name, keys)
        case ResourceType.BROKER if name == "":
            return config_entries.describe_all_brokers(services, keys)
        case ResourceType.BROKER:
            _check_is_this_broker(services, name, "Broker id", " or empty string")
            return config_entries.describe_this_broker(services, keys)
        case loggers.BROKER_LOGGER:
            _check_not_empty(name, "Broker id")
            _check_is_this_broker(services, name, "Broker id")
            return loggers.describe(keys)
    raise ApiError(
        ErrorCode.INVALID_REQUEST, f"Unsupported resource type: {resource.resource_type}"
    )


def _check_not_empty(name: str, label: str) -> None:
    if not name:
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{label} must not be empty")


def _check_is_this_broker(
    services: BrokerServices, name: str, label: str, alternatives: str = ""
) -> None:
    """Clients send requests about a broker to that broker."""
    if not name.removeprefix("-").isdecimal():
        raise ApiError(ErrorCode.INVALID_REQUEST, f"{label} must be an integer, but it is: {name}")
    if name != str(services.node_id):
        expected = f"expected {services.node_id}{alternatives}, but received {name}"
        raise ApiError(ErrorCode.INVALID_REQUEST, f"Unexpected broker id, {expected}")


_OPERATIONS = (
    pb.ALTER_CONFIG_OPERATION_SET,
    pb.ALTER_CONFIG_OPERATION_DELETE,
    pb.ALTER_CONFIG_OPERATION_APPEND,
    pb.ALTER_CONFIG_OPERATION_SUBTRACT,
)
"""Indexed by Kafka's operation numbers."""

_DELETE = 1


def _handle_locally(
    services: BrokerServices, resource: AlterConfigsResource, *, validate_only: bool
) -> AlterConfigsResourceResponse | None:
    """Return a response if this broker rejects the change, or if the change is to its loggers.
    Otherwise return None, and the active controller decides."""
    result = AlterConfigsResourceResponse(
        resource_type=resource.resource_type, resource_name=resource.resource_name
    )
    try:
        if resource.resource_type != loggers.BROKER_LOGGER:
            _check_change(services, resource)
            return None
        _check_is_this_broker(services, resource.resource_name, "Node id")
        loggers.alter(resource.configs, validate_only=validate_only)
    except ApiError as error:
        result.error_code = error.code
        result.error_message = error.message
    return result


def _check_change(services: BrokerServices, resource: AlterConfigsResource) -> None:
    """Check a config change before it is sent to the controller.

    Raises:
        ApiError: This broker refuses the change.
    """
    kind = resource.resource_type
    name = resource.resource_name
    if kind not in set(ResourceType):
        raise ApiError(ErrorCode.INVALID_REQUEST, f"Unknown resource type {kind}")
    if len(name) > topic_names.NAME_CHARACTERS_MAX:
        raise ApiError(
            ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            if kind == ResourceType.TOPIC
            else ErrorCode.INVALID_REQUEST,
            f"the name must be at most {topic_names.NAME_CHARACTERS_MAX} characters, got "
            f"{len(name)}",
        )
    if kind == ResourceType.BROKER and name:
        _check_is_this_broker(services, name, "Node id")
    for config in resource.configs:
        if not 0 <= config.config_operation < len(_OPERATIONS):
            problem = f"{config.name}: unknown operation {config.config_operation}"
            raise ApiError(ErrorCode.INVALID_REQUEST, problem)
        if kind == ResourceType.GROUP and config.config_operation != _DELETE:
            why = limit_violation(config.name, config.value or "", services.config)
            if why is not None:
                raise ApiError(ErrorCode.INVALID_CONFIG, why)


async def _alter(
    services: BrokerServices,
    context: RequestContext,
    request: IncrementalAlterConfigsRequest,
    resources: list[AlterConfigsResource],
) -> list[AlterConfigsResourceResponse]:
    controller_request = pb.IncrementalAlterConfigsRequest(
        timeout_ms=ALTER_TIMEOUT_MS,
        validate_only=request.validate_only,
        principal=context.principal,
        request_id=request_id(context),
    )
    for resource in resources:
        _add_resource(controller_request, resource)

    async def send(timeout_ms: int) -> pb.IncrementalAlterConfigsResponse:
        return await services.controllers.incremental_alter_configs(controller_request, timeout_ms)

    response = await forward_change(services, ALTER_TIMEOUT_MS, send)
    return [
        AlterConfigsResourceResponse(
            error_code=result.error_code,
            error_message=result.error_message or None,
            resource_type=requested.resource_type,
            resource_name=requested.resource_name,
        )
        for requested, result in zip(resources, response.results, strict=True)
    ]


def _add_resource(
    controller_request: pb.IncrementalAlterConfigsRequest, resource: AlterConfigsResource
) -> None:
    """Add a resource to the request in place, which is faster than building a list of messages."""
    added = controller_request.resources.add(
        resource_type=records_pb2.ConfigResourceType.ValueType(resource.resource_type),
        resource_name=resource.resource_name,
    )
    for config in resource.configs:
        added.alterations.add(
            key=config.name,
            operation=_OPERATIONS[config.config_operation],
            value=None if config.config_operation == _DELETE else config.value,
        )


_RESOURCE = attrgetter("resource_type", "resource_name")
_RESOURCES = Limit(RESOURCES_MAX, "resources", ["resources"])
_ALTER_LIMITS = (_RESOURCES, Limit(TOTAL_CONFIGS_MAX, "configs", ["resources.configs"]))
_MAY_ALTER = Rule(element_checks={"resources": on_config(ALTER_CONFIGS)})

APIS = (
    Api(
        ApiKey.DESCRIBE_CONFIGS,
        describe,
        Rule(element_checks={"resources": on_config(DESCRIBE_CONFIGS)}),
        resource_of=_RESOURCE,
        limits=[_RESOURCES],
        has_large_responses=True,
    ),
    Api(
        ApiKey.ALTER_CONFIGS,
        replace,
        _MAY_ALTER,
        is_change=True,
        resource_of=_RESOURCE,
        limits=_ALTER_LIMITS,
    ),
    Api(
        ApiKey.INCREMENTAL_ALTER_CONFIGS,
        alter,
        _MAY_ALTER,
        is_change=True,
        resource_of=_RESOURCE,
        limits=_ALTER_LIMITS,
    ),
    Api(
        ApiKey.LIST_CONFIG_RESOURCES,
        in_thread(list_resources),
        Rule(on_cluster(DESCRIBE_CONFIGS)),
        has_large_responses=True,
    ),
)
