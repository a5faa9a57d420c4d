"""Tells a test what a request was to change that a fault affects: records, or a group's offsets."""

from base64 import b64encode
from typing import Any

from broker.api.context import BrokerServices, RequestContext
from klamm.common.ids import TopicId
from klamm.common.protocol.api import ApiKey
from klamm.common.protocol.schema import ZERO_UUID

RECORDS_BYTES_MAX = 64 * 1024
"""Larger batches are left out."""

_COMMITS = (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT)


def affected_partitions(
    services: BrokerServices, context: RequestContext, request: Any
) -> list[dict[str, object]]:
    """The partitions of a request, as `AffectedPartition` has them, but without `then`. Empty for
    requests that change neither records nor offsets."""
    if context.api_key is ApiKey.PRODUCE:
        rows = [
            (topic, row.index, {"batch": b64encode(row.records).decode()})
            for topic in request.topic_data
            for row in topic.partition_data
            if 0 < len(row.records or b"") <= RECORDS_BYTES_MAX
        ]
    elif context.api_key in _COMMITS:
        rows = [
            (
                topic,
                row.partition_index,
                {"group": request.group_id, "offset": row.committed_offset},
            )
            for topic in request.topics
            for row in topic.partitions
        ]
    else:
        return []
    return [
        {
            "client_id": context.client_id or "",
            "topic": name,
            "partition": index,
            "offset": _end_offset(services, name, index),
            **more,
        }
        for topic, index, more in rows
        if (name := topic_name(services, topic.name, topic.topic_id))
    ]


def topic_name(services: BrokerServices, name: str, topic_id: Any) -> str | None:
    """The name of a topic that a request has the name or the id of. None: there is none."""
    if topic_id == ZERO_UUID:
        return name
    known = services.image.topics.by_id.get(TopicId(topic_id))
    return None if known is None else known.name


def _end_offset(services: BrokerServices, topic: str, index: int) -> int:
    partition = services.replicas.partition(topic, index)
    return -1 if partition is None else partition.log.end_offset
