"""Builds responses for requests that fail as a whole: every result has the same error.

    ListOffsetsRequest(topics=[name, partitions=[partition_index, timestamp]])
        ─▶ ListOffsetsResponse(topics=[name, partitions=[partition_index, error_code]])

Used for unsupported versions, denied permissions, and errors that a handler raises.
"""

from collections.abc import Callable, Mapping
from functools import cache
from typing import Any

from broker import collisions
from klamm.common.errors import (
    ApiError,
    CommitUnknownError,
    ErrorCode,
    NotControllerError,
    OverloadedError,
    StorageError,
    UnreachableError,
    lacks_descriptor,
)
from klamm.protocol.api import ApiKey
from klamm.protocol.codec import RESPONSE, message_layout
from klamm.protocol.layout import StructLayout
from klamm.protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDirPartitionResult,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from klamm.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)
from klamm.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
)
from klamm.protocol.results import Results, results_of

IDENTITY_FIELDS = frozenset(
    {
        "name",
        "topic",
        "topic_id",
        "topic_name",
        "index",
        "partition",
        "partition_id",
        "partition_index",
        "key",
        "group_id",
        "member_id",
        "group_instance_id",
        "transactional_id",
        "producer_id",
        "resource_type",
        "resource_name",
        "entity",
        "feature",
        "user",
    }
)
"""The result fields that identify the request element to which a result belongs."""

ERROR_DEFAULTS = {
    "base_offset": -1,
    "committed_offset": -1,
    "high_watermark": -1,
    "last_stable_offset": -1,
    "low_watermark": -1,
    "metadata": "",
    "node_id": -1,
    "port": -1,
    "protocol_name": None,
}
"""The values that Kafka returns with an error, where they differ from the field's default."""

WHOLE_MESSAGES_MAX = 20
REPEATED_CHARACTERS_MAX = 250
"""If there are more than WHOLE_MESSAGES_MAX results, each message is cut to this length, because it
may quote a long name from the request."""

GROUP_ERROR_VERSION = 2
"""From this version on, OffsetFetch has an error code for the group."""


def code_of(error: BaseException) -> ErrorCode:
    """The error code for an exception. Unexpected ones are bugs, and become
    UNKNOWN_SERVER_ERROR."""
    match error:
        case ApiError():
            return error.code
        case NotControllerError():
            return ErrorCode.NOT_CONTROLLER
        case UnreachableError() | OverloadedError() | CommitUnknownError():
            return ErrorCode.REQUEST_TIMED_OUT
        case StorageError():
            return ErrorCode.KAFKA_STORAGE_ERROR
    if lacks_descriptor(error):
        return ErrorCode.KAFKA_STORAGE_ERROR  # A retriable error.
    return ErrorCode.UNKNOWN_SERVER_ERROR


def error_response(
    api_key: int, version: int, request: Any, code: ErrorCode, message: str | None = None
) -> object | None:
    """Returns a response with this error, for the whole request and for each element of it.

    None for Produce with acks=0, which has no response.
    """
    match api_key:
        case ApiKey.PRODUCE if request.acks == 0:
            return None
        case ApiKey.OFFSET_FETCH if version >= GROUP_ERROR_VERSION:
            return _offset_fetch(request, code)
        case ApiKey.ALTER_REPLICA_LOG_DIRS:
            return _alter_replica_log_dirs(request, code)
        case ApiKey.ALTER_USER_SCRAM_CREDENTIALS:
            return _alter_user_scram_credentials(request, code, message)
    return _factory(api_key, version)(request, code, message)


ResponseFactory = Callable[[Any, int, str | None], object]
"""Creates the response to a request, or the result for an element of it, with an error code and
message."""


@cache
def _factory(api_key: int, version: int) -> ResponseFactory:
    return _build_factory(
        message_layout(api_key, version, RESPONSE), {}, results_of(api_key, version)
    )


def _build_factory(
    layout: StructLayout, identity: Mapping[str, str], results: Results | None
) -> ResponseFactory:
    """`identity` maps each result field to the request field that supplies its value. An empty name
    means the element itself."""
    names = [field.name for field in layout.fields]
    codes = [name for name in names if name.endswith("error_code")]
    messages = [name for name in names if name == "error_message"]
    defaults = {name: ERROR_DEFAULTS[name] for name in names if name in ERROR_DEFAULTS}
    nullable = {field.name for field in layout.fields if field.is_nullable}
    make_result = results and _build_factory(results.result, _identity(results), results.inner)

    def make(element: Any, code: int, message: str | None) -> object:
        values = dict.fromkeys(codes, code) | dict.fromkeys(messages, message) | defaults
        for name, source in identity.items():
            value = getattr(element, source) if source else element
            if value is not None or name in nullable:
                values[name] = value
        if results and make_result:
            elements = getattr(element, results.elements) or ()
            if results.element is None:
                elements = collisions.distinct(elements)  # A group has one result.
            if message is not None and len(elements) > WHOLE_MESSAGES_MAX:
                message = message[:REPEATED_CHARACTERS_MAX]
            values[results.results] = [make_result(element, code, message) for element in elements]
        return layout.cls(**values)

    return make


def _identity(results: Results) -> Mapping[str, str]:
    """Match the fields by name. If none match, the first field is named differently."""
    names = [field.name for field in results.result.fields if field.name in IDENTITY_FIELDS]
    request_fields = [field.name for field in results.element.fields] if results.element else [""]
    return {name: name for name in names if name in request_fields} or dict.fromkeys(
        names[:1], request_fields[0]
    )


def _offset_fetch(request: OffsetFetchRequest, code: ErrorCode) -> OffsetFetchResponse:
    """A group-level error is returned without the group's partitions."""
    groups = [
        OffsetFetchResponseGroup(group_id=group.group_id, error_code=code)
        for group in request.groups
    ]
    return OffsetFetchResponse(error_code=code, groups=groups)


def _alter_replica_log_dirs(request: AlterReplicaLogDirsRequest, code: int) -> object:
    return AlterReplicaLogDirsResponse(
        results=[
            AlterReplicaLogDirTopicResult(
                topic_name=topic.name,
                partitions=[
                    AlterReplicaLogDirPartitionResult(partition_index=index, error_code=code)
                    for index in topic.partitions
                ],
            )
            for directory in request.dirs
            for topic in directory.topics
        ]
    )


def _alter_user_scram_credentials(
    request: AlterUserScramCredentialsRequest, code: int, message: str | None
) -> object:
    users = dict.fromkeys(change.name for change in request.deletions)
    users |= dict.fromkeys(change.name for change in request.upsertions)
    return AlterUserScramCredentialsResponse(
        results=[
            AlterUserScramCredentialsResult(user=user, error_code=code, error_message=message)
            for user in users
        ]
    )
