"""`kafka-consumer-groups --reset-offsets`: finds the new offsets, and commits them."""

import csv
import io
import re
import sys
import time
from argparse import Namespace
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm.config.durations import duration_ms
from klamm_tools.kafka_cli import files
from klamm_tools.kafka_cli.command import ToolError, UsageError, log
from klamm_tools.kafka_cli.output import print_error, print_rows, say
from klamm_tools.terminal import printable

if TYPE_CHECKING:
    from klamm_tools.admin_client.groups import Group
    from klamm_tools.admin_client.kafka_client import KafkaClient

_ZONE = re.compile(r"(?:Z|[+-]\d\d:?\d\d)$")


Offsets = dict[TopicPartition, int]


async def run(client: "KafkaClient", options: Namespace, names: Collection[str]) -> None:
    """Reset the offsets of these groups as the options say, and print the new ones.

    Raises the errors of `klamm_tools.admin_client.groups`; ToolError if an option is wrong.
    """
    from klamm_tools.admin_client import groups
    from klamm_tools.admin_client.kafka_client import value_of

    described = await groups.describe_all(client, names)
    inactive = []
    for name in names:
        state = _state(described[name])
        if state in ("Empty", "Dead"):
            inactive.append(name)
        else:
            print_error(
                f"Assignments can only be reset if the group '{name}' is inactive, but the current "
                f"state is {state}."
            )
    committed = await groups.fetch_all_offsets(client, inactive)
    current = {
        name: {partition: offset for partition, (offset, _) in value_of(committed[name]).items()}
        for name in inactive
    }
    planned = await new_offsets(client, options, current) if current else {}
    if options.execute:
        await _commit(client, options, planned)
    print_offsets(options, planned)


async def _commit(client: "KafkaClient", options: Namespace, planned: dict[str, Offsets]) -> None:
    """Commit the offsets. If that fails halfway, print those that were committed."""
    from klamm_tools.admin_client import groups

    done: set[str] = set()

    async def commit(name: str) -> None:
        try:
            await groups.commit(client, name, planned[name])
        except ApiError as error:
            client.job.record(name, error)
            raise
        client.job.record(name, None)
        done.add(name)

    try:
        await client.job.for_each(planned, "resetting groups", commit)
    except BaseException:  # Also a timeout, or Ctrl-C.
        if done:
            print_offsets(options, {name: planned[name] for name in planned if name in done})
        raise


def print_offsets(options: Namespace, offsets_by_group: Mapping[str, Offsets]) -> None:
    """Print the new offsets of groups as a table, or with --export as CSV."""
    rows = [
        (name, topic, partition, offset)
        for name, offsets in offsets_by_group.items()
        for (topic, partition), offset in sorted(offsets.items())
    ]
    if not options.export:
        print_rows(("GROUP", "TOPIC", "PARTITION", "NEW-OFFSET"), rows)
        return
    if sys.stdout.isatty():  # In a file, --from-file needs the exact names.
        rows = [(printable(name), topic, index, offset) for name, topic, index, offset in rows]
    has_group = len(options.group or ()) != 1
    csv.writer(sys.stdout, lineterminator="\n").writerows(
        row if has_group else row[1:] for row in rows
    )
    say()


def _state(group: "Group | ApiError") -> str:
    if not isinstance(group, ApiError):
        return group.state
    if group.code is ErrorCode.GROUP_ID_NOT_FOUND:
        return "Dead"
    raise group


async def new_offsets(
    client: "KafkaClient",
    options: Namespace,
    current: Mapping[str, Mapping[TopicPartition, int | None]],
) -> dict[str, Offsets]:
    """The offsets that the options want for each group. Each partition is looked up once.

    Args:
        client: A client of the cluster.
        options: One of the modes in `SCENARIOS`, and the topics.
        current: The offsets of each group, with None for assigned partitions that have no offset.

    Raises:
        ToolError: An option is wrong.
    """
    from klamm_tools.admin_client.kafka_client import value_of

    if options.from_file is not None:
        plans = _plans(options)
        for name in current:
            if name not in plans:
                print_error(f"No reset plan for group {name} found.")
        return await _clamp(client, {name: plans.get(name, {}) for name in current})
    time_ms = _time_ms(options)
    by_option = {} if options.all_topics else await partitions_of(client, options.topic)
    named = [partition for found in by_option.values() for partition in value_of(found)]
    selected = {
        name: {partition: offsets.get(partition) for partition in (named or offsets)}
        for name, offsets in current.items()
    }
    if options.to_offset is not None:
        requested = {
            name: dict.fromkeys(each, options.to_offset) for name, each in selected.items()
        }
        return await _clamp(client, requested)
    if options.shift_by is not None:
        requested = {name: _shifted(each, options.shift_by) for name, each in selected.items()}
        return await _clamp(client, requested)
    kept = {
        name: {
            key: offset for key, offset in each.items() if offset is not None and options.to_current
        }
        for name, each in selected.items()
    }
    needed = {key for name, each in selected.items() for key in each if key not in kept[name]}
    found = await _look_up(client, options, needed, time_ms)
    return {
        name: {key: found[key] for key in each if key in found} | kept[name]
        for name, each in selected.items()
    }


def _shifted(offsets: Mapping[TopicPartition, int | None], shift: int) -> Offsets:
    shifted = {}
    for partition, offset in offsets.items():
        if offset is None:
            raise UsageError(
                f"Cannot shift offset for partition {partition} since there is no current "
                "committed offset"
            )
        shifted[partition] = offset + shift
    return shifted


async def _look_up(
    client: "KafkaClient", options: Namespace, partitions: set[TopicPartition], time_ms: int | None
) -> Offsets:
    """The offsets at this time, or else at the start or the end of the logs."""
    from klamm_tools.admin_client import offsets
    from klamm_tools.admin_client.offsets import Timestamp

    if time_ms is None:
        timestamp = Timestamp.EARLIEST if options.to_earliest else Timestamp.LATEST
        return await offsets.find(client, partitions, timestamp)
    offsets_at_time, without_record = await offsets.at_time(client, partitions, time_ms)
    for topic, partition in without_record:
        say()
        say(
            f"Warn: Partition {partition} from topic {topic} is empty. Falling back to latest "
            "known offset."
        )
    return offsets_at_time


async def _clamp(client: "KafkaClient", requested: Mapping[str, Offsets]) -> dict[str, Offsets]:
    """These offsets, or the nearest ones in the log, with a warning."""
    from klamm_tools.admin_client import offsets
    from klamm_tools.admin_client.offsets import Timestamp

    partitions = {partition for each in requested.values() for partition in each}
    starts = await offsets.find(client, partitions, Timestamp.EARLIEST)
    ends = await offsets.find(client, partitions, Timestamp.LATEST)

    def clamp(partition: TopicPartition, wanted: int) -> int:
        offset = min(max(wanted, starts[partition]), ends[partition])
        if offset != wanted:
            where = "higher than latest" if wanted > offset else "lower than earliest"
            log(
                "WARN",
                f"New offset ({wanted}) is {where} offset for topic partition {partition}. "
                f"Value will be set to {offset}.",
            )
        return offset

    return {
        name: {partition: clamp(partition, offset) for partition, offset in each.items()}
        for name, each in requested.items()
    }


async def partitions_of(
    client: "KafkaClient", texts: Sequence[str]
) -> dict[str, list[TopicPartition] | ApiError]:
    """The partitions for each value of --topic, such as `orders` or `orders:0,1`, or else why the
    topic cannot be described.

    Raises:
        UsageError: A text is invalid.
    """
    from klamm_tools.admin_client.kafka_client import by_partition, error_in

    found: dict[str, list[TopicPartition] | ApiError] = {
        text: _listed_partitions(text) for text in texts if ":" in text
    }
    if names := {text for text in texts if text not in found}:
        for topic in (await client.metadata(sorted(names))).topics:
            found[str(topic.name)] = error_in(topic) or sorted(by_partition([topic]))
    return found


def _listed_partitions(text: str) -> list[TopicPartition]:
    topic, *rest = text.split(":")
    if len(rest) > 1:
        raise UsageError(f"Invalid topic arg '{text}', expected topic name and partitions")
    indexes = rest[0].split(",")
    for index in indexes:
        if not index.isdecimal():
            raise UsageError(f"Invalid partition '{index}' specified in topic arg '{text}''")
    return [TopicPartition(topic, int(index)) for index in indexes]


def _plans(options: Namespace) -> dict[str, Offsets]:
    """The offsets for each group in --from-file. Each row has the group, topic, partition and
    offset. The group may be left out if there is only one."""
    path = options.from_file
    plans: dict[str, Offsets] = {}
    rows = csv.reader(io.StringIO(files.read_data(path), newline=""))
    try:
        for row in rows:
            if not "".join(row).strip():
                continue
            if len(row) == 3 and len(options.group or ()) == 1:
                row.insert(0, options.group[0])
            group, topic, partition, offset = row
            plans.setdefault(group, {})[TopicPartition(topic.strip(), int(partition))] = int(offset)
    except (ValueError, csv.Error) as error:
        raise ToolError(
            f"line {rows.line_num} of {path} must have a topic, a partition and an offset, "
            "separated by commas, and preceded by the group if there are several groups"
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
