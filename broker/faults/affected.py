"""Finds the records or offsets that a request would write, when an injected fault affects it.

They are listed in the test's report.
"""

from base64 import b64encode
from functools import partial
from typing import Any

from broker.api.context import BrokerServices, RequestContext
from klamm.common.ids import TopicId
from klamm.faults.matching import SelectorValues
from klamm.faults.recorded import AffectedPartition
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.fetch import FetchResponse
from klamm.protocol.schema import ZERO_UUID

RECORDS_BYTES_MAX = 64 * 1024
"""The size limit for a reported batch. Larger batches are not reported."""

_COMMITS = (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT)


def affected_partitions(
    services: BrokerServices, context: RequestContext, request: Any, outcome: str
) -> list[AffectedPartition]:
    """The records or committed offsets that a request would write, for each partition. `outcome` is
    the fault's outcome. Empty for requests that write neither."""
    new_partition = partial(AffectedPartition, then=outcome, client_id=context.client_id or "")
    if context.api_key is ApiKey.PRODUCE:
        return [
            new_partition(
                topic=name,
                partition=partition_data.index,
                offset=_end_offset(services, name, partition_data.index),
                batch=b64encode(partition_data.records).decode(),
            )
            for topic in request.topic_data
            if (name := topic_name(services, topic.name, topic.topic_id))
            for partition_data in topic.partition_data
            if 0 < len(partition_data.records or b"") <= RECORDS_BYTES_MAX
        ]
    return [
        new_partition(
            topic=name,
            partition=partition_data.partition_index,
            offset=partition_data.committed_offset,
            group=request.group_id,
        )
        for topic in (request.topics if context.api_key in _COMMITS else ())
        if (name := topic_name(services, topic.name, topic.topic_id))
        for partition_data in topic.partitions
    ]


def fetched_selector_values(
    services: BrokerServices, response: FetchResponse
) -> list[SelectorValues]:
    """The topics and partitions of the records in a response."""
    return [
        {"topic": name, "partition": partition_data.partition_index}
        for topic in response.responses
        if (name := topic_name(services, topic.topic, topic.topic_id))
        for partition_data in topic.partitions
        if partition_data.records
    ]


def topic_name(services: BrokerServices, name: str, topic_id: Any) -> str | None:
    """Return the name of a topic that a request identifies by name or id, or None if the id is
    unknown."""
    if topic_id == ZERO_UUID:
        return name
    topic_image = services.image.topics.by_id.get(TopicId(topic_id))
    return None if topic_image is None else topic_image.name


def _end_offset(services: BrokerServices, topic: str, index: int) -> int:
    partition = services.replicas.partition(topic, index)
    return -1 if partition is None else partition.log.end_offset
