"""Parses and formats the JSON files that `kafka-reassign-partitions` uses."""

import json
from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar, get_args

from klamm.common.ids import TopicPartition
from klamm_tools.admin_client.reassignments import Replica
from klamm_tools.kafka_cli import files
from klamm_tools.kafka_cli.command import ToolError, log

ANY_LOG_DIR = "any"
"""Lets the broker choose a replica's directory."""
VERSION = 1

Item = TypeVar("Item", bound=Hashable)


class Plan(NamedTuple):
    partitions: list[tuple[TopicPartition, list[int]]]
    """Each partition's new brokers, starting with the preferred leader."""
    log_dirs: dict[Replica, str]


def read_topics(text: str, broker_list: str) -> tuple[list[int], list[str]]:
    """The brokers and the topics for --generate.

    Args:
        text: {"topics": [{"topic": "orders"}], "version": 1}
        broker_list: 1,2,…

    Raises:
        ToolError: The input is malformed, or contains a duplicate.
    """
    try:
        brokers = [int(broker) for broker in broker_list.split(",")]
    except ValueError:
        raise ToolError(f"--broker-list must look like 1,2,…, got {broker_list}") from None
    if duplicates := _duplicates(brokers):
        raise ToolError(f"Broker list contains duplicate entries: [{_join(duplicates)}]")
    topics = [str(_field(entry, "topic", str)) for entry in _entries(text, "topics")]
    if repeated := _duplicates(topics):
        raise ToolError(
            f"List of topics to reassign contains duplicate entries: [{_join(repeated)}]"
        )
    return brokers, topics


def read_plan(text: str) -> Plan:
    """Parse the JSON of a reassignment plan.

    Raises:
        ToolError: The text is not a valid plan.
    """
    plan = Plan([], {})
    for partition_data in _entries(text, "partitions"):
        partition = TopicPartition(
            _field(partition_data, "topic", str), _field(partition_data, "partition", int)
        )
        replicas: list[int] = _field(partition_data, "replicas", list[int])
        dirs = [ANY_LOG_DIR] * len(replicas)
        if "log_dirs" in partition_data:
            dirs = _field(partition_data, "log_dirs", list[str])
        if len(dirs) != len(replicas):
            raise ToolError(
                f"Size of replicas list {replicas} is different from size of log dirs list "
                f"[{_join(dirs)}] for partition {partition}"
            )
        plan.partitions.append((partition, replicas))
        for broker, path in zip(replicas, dirs, strict=True):
            if path != ANY_LOG_DIR:
                plan.log_dirs[Replica(*partition, broker)] = path
    return plan


def check(plan: Plan) -> None:
    """Check a plan before it is executed.

    Raises:
        ToolError: The plan cannot be executed.
    """
    if not plan.partitions:
        raise ToolError("Partition reassignment list cannot be empty")
    if any(not replicas for _, replicas in plan.partitions):
        raise ToolError("Partition replica list cannot be empty")
    if duplicates := _duplicates(partition for partition, _ in plan.partitions):
        raise ToolError(
            f"Partition reassignment contains duplicate topic partitions: {_join(duplicates, ',')}"
        )
    repeated = [
        f"{partition} contains multiple entries for {_join(brokers, ',')}"
        for partition, replicas in plan.partitions
        if (brokers := _duplicates(replicas))
    ]
    if repeated:
        raise ToolError(
            f"Partition replica lists may not contain duplicate entries: {'. '.join(repeated)}"
        )


def encode(
    assignment: Mapping[TopicPartition, Sequence[int]], log_dirs: Mapping[Replica, str]
) -> str:
    """A plan as Kafka's tool prints it."""
    partitions = [
        {
            "topic": partition.topic,
            "partition": partition.partition,
            "replicas": list(replicas),
            "log_dirs": [
                log_dirs.get(Replica(*partition, broker), ANY_LOG_DIR) for broker in replicas
            ],
        }
        for partition, replicas in sorted(assignment.items())
    ]
    return json.dumps({"version": VERSION, "partitions": partitions}, separators=(",", ":"))


def _entries(text: str, name: str) -> list[dict[str, Any]]:
    data = files.parse_json(text)
    if not isinstance(data, dict):
        raise ToolError(f'The file must be {{"version": {VERSION}, "{name}": […]}}')
    if data.get("version", VERSION) != VERSION:
        raise ToolError(f"Not supported version field value {json.dumps(data['version'])}")
    if name not in data:
        log("WARN", f'The file has no "{name}", so it selects nothing.')
    entries = data.get(name, [])
    if not isinstance(entries, list) or any(not isinstance(entry, dict) for entry in entries):
        raise ToolError(f'"{name}" must be a list of objects')
    return entries


def _field(entry: Mapping[str, Any], name: str, kind: Any) -> Any:
    if name not in entry:
        raise ToolError(f"No such field exists: `{name}`")
    if not _is_valid(entry[name], kind):
        raise ToolError(f'"{name}" is invalid in {json.dumps(entry)}')
    return entry[name]


def _is_valid(value: object, kind: Any) -> bool:
    if item_kinds := get_args(kind):
        return isinstance(value, list) and all(_is_valid(item, *item_kinds) for item in value)
    return files.is_integer(value) if kind is int else isinstance(value, kind)


def _duplicates(items: Iterable[Item]) -> list[Item]:
    return [item for item, count in Counter(items).items() if count > 1]


def _join(items: Iterable[object], separator: str = ", ") -> str:
    return separator.join(map(str, items))
