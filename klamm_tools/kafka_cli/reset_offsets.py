"""`kafka-consumer-groups --reset-offsets`: finds the new offsets, and commits them."""

import csv
import re
import time
from argparse import Namespace
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.config.durations import duration_ms
from klamm_tools.kafka_cli.command import ToolError, UsageError, log
from klamm_tools.kafka_cli.output import print_error, print_rows

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

_ZONE = re.compile(r"(?:Z|[+-]\d\d:?\d\d)$")


async def run(client: "KafkaClient", options: Namespace, names: Iterable[str]) -> None:
    """Reset the offsets of these groups as the options say, and print the new ones.

    Raises the errors of `klamm_tools.admin_client.groups`; ToolError if an option is wrong.
    """
    from klamm_tools.admin_client import groups

    offsets_by_group: dict[str, dict[TopicPartition, int]] = {}
    for name in names:
        state = await _state(client, name)
        if state in ("Empty", "Dead"):
            committed = await groups.fetch_offsets(client, name)
            current_offsets = {partition: offset for partition, (offset, _) in committed.items()}
            offsets_by_group[name] = await new_offsets(client, options, name, current_offsets)
            if options.execute:
                await groups.commit(client, name, offsets_by_group[name])
        else:
            print_error(
                f"Assignments can only be reset if the group '{name}' is inactive, but the current "
                f"state is {state}."
            )
            offsets_by_group[name] = {}
    print_offsets(options, offsets_by_group)


def print_offsets(
    options: Namespace, offsets_by_group: "Mapping[str, Mapping[TopicPartition, int]]"
) -> None:
    """Print the new offsets of groups as a table, or with --export as CSV."""
    rows = [
        (name, topic, partition, offset)
        for name, offsets in offsets_by_group.items()
        for (topic, partition), offset in sorted(offsets.items())
    ]
    if options.export:
        has_group = len(options.group or ()) != 1
        for row in rows:
            print(*(row if has_group else row[1:]), sep=",")
        print()
    else:
        print_rows(("GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"), rows)


async def _state(client: "KafkaClient", name: str) -> str:
    from klamm_tools.admin_client import groups

    try:
        return (await groups.describe(client, name)).state
    except ApiError as error:
        if error.code is ErrorCode.GROUP_ID_NOT_FOUND:
            return "Dead"
        raise


async def new_offsets(
    client: "KafkaClient",
    options: Namespace,
    name: str,
    current_offsets: "Mapping[TopicPartition, int | None]",
) -> "dict[TopicPartition, int]":
    """The offsets that the options want for a group.

    Args:
        client: A client of the cluster.
        options: One of the modes in `SCENARIOS`, and the topics.
        name: The group's id.
        current_offsets: Its current offsets, with None for assigned partitions that have no offset.

    Raises:
        ToolError: An option is wrong.
    """
    from klamm_tools.admin_client import offsets
    from klamm_tools.admin_client.offsets import Timestamp

    if options.from_file is not None:
        plan = _plans(options).get(name)
        if plan is None:
            print_error(f"No reset plan for group {name} found.")
        return await _clamp(client, plan or {})
    time_ms = _time_ms(options)
    committed = {
        partition: offset for partition, offset in current_offsets.items() if offset is not None
    }
    if options.all_topics:
        partitions = list(current_offsets)
    else:
        partitions = [
            partition for text in options.topic for partition in await partitions_of(client, text)
        ]
    if options.to_offset is not None:
        return await _clamp(client, dict.fromkeys(partitions, options.to_offset))
    if options.shift_by is not None:
        for topic, partition in partitions:
            if (topic, partition) not in committed:
                raise UsageError(
                    f"Cannot shift offset for partition {topic}-{partition} since there is no "
                    "current committed offset"
                )
        shifted = {partition: committed[partition] + options.shift_by for partition in partitions}
        return await _clamp(client, shifted)
    if time_ms is not None:
        offsets_at_time, without_record = await offsets.at_time(client, partitions, time_ms)
        for topic, partition in without_record:
            print(
                f"\nWarn: Partition {partition} from topic {topic} is empty. Falling back to "
                "latest known offset."
            )
        return offsets_at_time
    if options.to_earliest:
        return await offsets.find(client, partitions, Timestamp.EARLIEST)
    known = committed if options.to_current else {}
    ends = await offsets.find(client, set(partitions) - known.keys(), Timestamp.LATEST)
    return ends | {partition: known[partition] for partition in partitions if partition in known}


async def _clamp(
    client: "KafkaClient", requested: "dict[TopicPartition, int]"
) -> "dict[TopicPartition, int]":
    """These offsets, or the nearest ones in the log, with a warning."""
    from klamm_tools.admin_client import offsets

    clamped = await offsets.clamp(client, requested)
    for (topic, partition), offset in clamped.items():
        old = requested[TopicPartition(topic, partition)]
        if old != offset:
            where = "higher than latest" if old > offset else "lower than earliest"
            log(
                "WARN",
                f"New offset ({old}) is {where} offset for topic partition {topic}-{partition}. "
                f"Value will be set to {offset}.",
            )
    return clamped


async def partitions_of(client: "KafkaClient", text: str) -> "list[TopicPartition]":
    """The partitions for a value of --topic, such as `orders` or `orders:0,1`.

    Raises:
        ApiError: UNKNOWN_TOPIC_OR_PARTITION.
        UsageError: The text is invalid.
    """
    topic, *rest = text.split(":")
    if not rest:
        return await client.partitions(topic)
    if len(rest) > 1:
        raise UsageError(f"Invalid topic arg '{text}', expected topic name and partitions")
    indexes = rest[0].split(",")
    for index in indexes:
        if not index.isdecimal():
            raise UsageError(f"Invalid partition '{index}' specified in topic arg '{text}''")
    return [TopicPartition(topic, int(index)) for index in indexes]


def _plans(options: Namespace) -> "Mapping[str, dict[TopicPartition, int]]":
    """The offsets for each group in --from-file. Each row has the group, topic, partition and
    offset. The group may be left out if there is only one."""
    plans: dict[str, dict[TopicPartition, int]] = {}
    try:
        with open(options.from_file, encoding="utf-8", newline="") as file:
            for row in filter(None, csv.reader(file)):
                if len(row) == 3 and len(options.group or ()) == 1:
                    row.insert(0, options.group[0])
                group, topic, partition, offset = row
                plans.setdefault(group, {})[TopicPartition(topic, int(partition))] = int(offset)
    except OSError as error:
        raise ToolError(f"Unable to read file {options.from_file}") from error
    except ValueError as error:
        raise ToolError(
            f"each row of {options.from_file} must have a topic, a partition and an offset, "
            f"preceded by the group if there are several groups: {error}"
        ) from error
    return plans


def _time_ms(options: Namespace) -> int | None:
    """The time that the options name, in milliseconds since the Unix epoch."""
    if options.by_duration is not None:
        try:
            return round(time.time() * 1_000) - duration_ms(options.by_duration)
        except ValueError as error:
            raise ToolError(str(error)) from None
    text = options.to_datetime
    if text is None:
        return None
    if "T" not in text:
        raise ToolError(
            "Error parsing timestamp. It does not contain a 'T' according to ISO8601 format"
        )
    if not _ZONE.search(text):
        text += "Z"
    try:
        if "." not in text:
            raise ValueError
        return round(datetime.fromisoformat(text).timestamp() * 1_000)
    except ValueError:
        raise ToolError(f'Unparseable date: "{text}"') from None
