"""CreateTopics (key 19) and DeleteTopics (key 20), which are forwarded to the active controller.

The controller does the validation. The broker rejects only input that the gRPC request cannot
express.
"""

from uuid import UUID

from broker.api import config_entries
from broker.api.changes import NEW_PARTITIONS_LIMITS, forward_change, mutation_charge, request_id
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import (
    CREATE,
    DELETE,
    DESCRIBE,
    DESCRIBE_CONFIGS,
    TOPIC,
    Api,
    Caller,
    Limit,
    Rule,
    on_topic,
)
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicId
from klamm.common.request_limits import TOPICS_MAX, TOTAL_CONFIGS_MAX
from klamm.metadata import replication, topic_names
from klamm.metadata.records import ResourceType
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from klamm.protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)
from klamm.protocol.schema import ZERO_UUID
from klamm.v1 import admin_pb2 as pb

CONFIGS_IN_RESPONSE_VERSION = 5
"""The first version in which CreateTopics responses include the topics' configs (KIP-525)."""

BY_ID_VERSION = 6
"""From this version on, DeleteTopics supports topic ids (KIP-516)."""


STRICT_CREATE_VERSION = 6
STRICT_DELETE_VERSION = 5
"""From these versions on, clients support THROTTLING_QUOTA_EXCEEDED (KIP-599)."""


async def create(
    services: BrokerServices, context: RequestContext, request: CreateTopicsRequest
) -> CreateTopicsResponse:
    """Create topics, and wait until this broker's image includes them."""
    results: dict[str, CreatableTopicResult] = {}
    for topic in request.topics:
        if (error := _validate_creation(topic)) is not None:
            results[topic.name] = CreatableTopicResult(
                name=topic.name, error_code=error.code, error_message=error.message
            )
    controller_request = pb.CreateTopicsRequest(
        topics=[_new_topic(topic) for topic in request.topics if topic.name not in results],
        validate_only=request.validate_only,
        principal=context.principal,
        request_id=request_id(context),
        charge=mutation_charge(context, strict=context.api_version >= STRICT_CREATE_VERSION),
    )
    if services.config.zookeeper_compatibility:
        for new_topic in (
            new_topic for new_topic in controller_request.topics if not new_topic.assignments
        ):
            if new_topic.num_partitions == -1:
                new_topic.num_partitions = services.config.num_partitions
            if new_topic.replication_factor == -1:
                new_topic.replication_factor = replication.replication_factor(
                    services.config.default_replication_factor, services.image
                )

    async def send(timeout_ms: int) -> pb.CreateTopicsResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.create_topics(controller_request, timeout_ms)

    response = await forward_change(services, request.timeout_ms, send)
    shared: config_entries.SharedEntries = {}
    for result in response.results:
        await services.long_work.time_slices.wait()
        results[result.name] = _created_result(services, context, result, shared)
    return CreateTopicsResponse(
        throttle_time_ms=response.throttle_time_ms, topics=list(results.values())
    )


def _validate_creation(topic: CreatableTopic) -> ApiError | None:
    """Return an error for input that the gRPC request cannot express."""
    if len(topic.name) > topic_names.NAME_CHARACTERS_MAX:
        why = f"the topic name is too long: {len(topic.name)} characters"
        return ApiError(ErrorCode.INVALID_TOPIC_EXCEPTION, why)
    if topic.num_partitions == 0:
        why = "the number of partitions must be positive, or -1 for the default, got 0"
        return ApiError(ErrorCode.INVALID_PARTITIONS, why)
    if topic.replication_factor == 0:
        why = "the replication factor must be positive, or -1 for the default, got 0"
        return ApiError(ErrorCode.INVALID_REPLICATION_FACTOR, why)
    if null_keys := [config.name for config in topic.configs if config.value is None]:
        return ApiError(ErrorCode.INVALID_CONFIG, f"{null_keys[0]} has no value")
    if any(assignment.partition_index < 0 for assignment in topic.assignments):
        return ApiError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT, "the partition index must not be negative"
        )
    return None


def _new_topic(topic: CreatableTopic) -> pb.NewTopic:
    return pb.NewTopic(
        name=topic.name,
        num_partitions=topic.num_partitions,
        replication_factor=topic.replication_factor,
        configs={config.name: config.value or "" for config in topic.configs},
        assignments=[
            pb.ReplicaAssignment(
                partition=assignment.partition_index, broker_ids=assignment.broker_ids
            )
            for assignment in topic.assignments
        ],
    )


def _created_result(
    services: BrokerServices,
    context: RequestContext,
    result: pb.CreateTopicResult,
    shared: config_entries.SharedEntries,
) -> CreatableTopicResult:
    """Convert the controller's result for one topic to Kafka's."""
    if result.error_code != pb.ERROR_CODE_NONE:
        return CreatableTopicResult(
            name=result.name, error_code=result.error_code, error_message=result.error_message
        )
    created = CreatableTopicResult(
        name=result.name,
        topic_id=_topic_id(result.topic_id),
        num_partitions=result.num_partitions,
        replication_factor=result.replication_factor,
    )
    if context.api_version >= CONFIGS_IN_RESPONSE_VERSION:
        # The controller's response omits configs that are very long.
        stored_configs = services.metadata.image.config(ResourceType.TOPIC, result.name)
        created.configs = [
            CreatableTopicConfigs(
                name=topic_entry.name,
                value=topic_entry.value,
                read_only=topic_entry.read_only,
                config_source=topic_entry.config_source,
                is_sensitive=topic_entry.is_sensitive,
            )
            for topic_entry in config_entries.describe_topic(
                services,
                dict(result.configs or stored_configs),
                replication.default_min_insync(result.replication_factor),
                None,
                shared,
            )
        ]
    return created


async def delete(
    services: BrokerServices, context: RequestContext, request: DeleteTopicsRequest
) -> DeleteTopicsResponse:
    """Delete topics, and wait until this broker's image does not include them any more."""
    topics = request.topics
    if context.api_version < BY_ID_VERSION:
        topics = [DeleteTopicState(name=topic_name) for topic_name in request.topic_names]
    controller_request = pb.DeleteTopicsRequest(
        principal=context.principal,
        request_id=request_id(context),
        charge=mutation_charge(context, strict=context.api_version >= STRICT_DELETE_VERSION),
    )
    error_results = []
    for topic in topics:
        if (error := _validate_deletion(topic)) is None:
            controller_request.topics.append(_reference(topic))
        else:
            error_results.append(
                DeletableTopicResult(
                    name=topic.name,
                    topic_id=topic.topic_id,
                    error_code=error.code,
                    error_message=error.message,
                )
            )

    async def send(timeout_ms: int) -> pb.DeleteTopicsResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.delete_topics(controller_request, timeout_ms)

    response = await forward_change(services, request.timeout_ms, send)
    results = {
        (result.name, result.topic_id): _deletion_result(result) for result in response.results
    }
    return DeleteTopicsResponse(
        throttle_time_ms=response.throttle_time_ms, responses=[*error_results, *results.values()]
    )


def _validate_deletion(topic: DeleteTopicState) -> ApiError | None:
    if (topic.name is None) == (topic.topic_id == ZERO_UUID):
        return ApiError(
            ErrorCode.INVALID_REQUEST, "a topic must be identified by either a name or an id"
        )
    if len(topic.name or "") > topic_names.NAME_CHARACTERS_MAX:
        return ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "the topic name is too long")
    return None


def _deletion_result(result: pb.DeleteTopicResult) -> DeletableTopicResult:
    is_unknown_id = result.topic_id and not result.name
    return DeletableTopicResult(
        name=None if is_unknown_id else result.name,
        topic_id=_topic_id(result.topic_id),
        error_code=result.error_code,
        error_message=result.error_message or None,
    )


def _reference(topic: DeleteTopicState) -> pb.TopicReference:
    if topic.name is not None:
        return pb.TopicReference(name=topic.name)
    return pb.TopicReference(topic_id=topic.topic_id.bytes)


def _topic_id(data: bytes) -> TopicId:
    """Results with errors may have no id."""
    return TopicId(UUID(bytes=data) if data else ZERO_UUID)


def _may_create(caller: Caller, topic: CreatableTopic) -> ErrorCode:
    return caller.check(CREATE) and caller.check(CREATE, TOPIC, topic.name)


def _may_delete(caller: Caller, topic: DeleteTopicState) -> ErrorCode:
    if topic.topic_id != ZERO_UUID:
        return on_topic(DELETE)(caller, topic)
    return _may_delete_named(caller, topic.name or "")


def _may_delete_named(caller: Caller, name: str) -> ErrorCode:
    """A user who may describe a topic is told if it does not exist."""
    code = caller.check(DELETE, TOPIC, name)
    if not code or caller.check(DESCRIBE, TOPIC, name):
        return code
    exists = caller.services.image.topics.named(name) is not None
    return code if exists else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def _hide_configs(caller: Caller, _: object, response: CreateTopicsResponse) -> None:
    for topic in response.topics:
        code = caller.check(DESCRIBE_CONFIGS, TOPIC, topic.name)
        if code and not topic.error_code:
            topic.configs = None
            topic.topic_config_error_code = code


APIS = (
    Api(
        ApiKey.CREATE_TOPICS,
        create,
        Rule(element_checks={"topics": _may_create}, hide=_hide_configs),
        is_change=True,
        resource_of=lambda topic: topic_names.collision_key(topic.name),
        limits=[*NEW_PARTITIONS_LIMITS, Limit(TOTAL_CONFIGS_MAX, "configs", ["topics.configs"])],
        has_large_responses=True,
    ),
    Api(
        ApiKey.DELETE_TOPICS,
        delete,
        Rule(element_checks={"topics": _may_delete, "topic_names": _may_delete_named}),
        is_change=True,
        resource_of=lambda topic: (
            topic if isinstance(topic, str) else topic.name or topic.topic_id.bytes
        ),
        limits=[Limit(TOPICS_MAX, "topics", ["topics", "topic_names"])],
    ),
)
