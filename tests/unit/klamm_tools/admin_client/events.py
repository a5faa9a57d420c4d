"""Metadata records, and the events of a watch that has them."""

from collections.abc import Iterator
from itertools import count

from klamm.v1 import metadata_pb2 as pb
from klamm.v1 import records_pb2 as records
from klamm_tools.admin_client.history.entries import Decision
from klamm_tools.admin_client.history.state import History

ID = bytes(range(16))


def record(**one: object) -> records.MetadataRecord:
    return records.MetadataRecord(**one)  # type: ignore[arg-type]


def created(name: str, topic_id: bytes, *leaders: int) -> list[records.MetadataRecord]:
    partitions = [
        records.NewPartition(partition=number, leader=leader, isr=[1, 2, 3], replicas=[leader])
        for number, leader in enumerate(leaders)
    ]
    return [
        record(topic=records.TopicRecord(topic_id=topic_id, name=name)),
        record(partition=records.PartitionRecord(topic_id=topic_id, partitions=partitions)),
    ]


def changed(*changes: records.PartitionChange, topic: bytes = ID) -> records.MetadataRecord:
    return record(partition_change=records.PartitionChangeRecord(topic_id=topic, changes=changes))


def broker(node_id: int, **change: bool) -> records.MetadataRecord:
    return record(
        broker_registration_change=records.BrokerRegistrationChangeRecord(
            broker_id=node_id, **change
        )
    )


def started(node_id: int) -> records.MetadataRecord:
    return record(register_broker=records.RegisterBrokerRecord(broker_id=node_id))


def log(
    *decisions: tuple[str, str, list[records.MetadataRecord]], begin: int = 0
) -> Iterator[pb.WatchEvent]:
    """The events of decisions, each with its principal, its request and its records."""
    offsets = count(begin)
    for principal, request, written in decisions:
        for number, record in enumerate(written):
            offset = next(offsets)
            event = pb.WatchEvent(offset=offset, timestamp_ms=1_000 * offset, record=record)
            if number == 0:
                event.principal = principal
                event.request = request
            yield event


def told(history: History, *decisions: tuple[str, str, list[records.MetadataRecord]]) -> Decision:
    """The last of these decisions."""
    return list(history.decisions(log(*decisions)))[-1]


def configured(topic: str, key: str, value: object) -> records.MetadataRecord:
    resource = {"resource_type": records.CONFIG_RESOURCE_TYPE_TOPIC, "resource_name": topic}
    return record(config=resource | {"key": key, "value": None if value is None else str(value)})


def altered(
    topic: str, number: int, user: str = "alice"
) -> tuple[str, str, list[records.MetadataRecord]]:
    """One of a series of numbered config changes, which alternate between two keys."""
    key = ("retention.ms", "segment.ms")[number % 2]
    return f"User:{user}", "IncrementalAlterConfigs", [configured(topic, key, number)]
