"""`kafka-get-offsets`: the first or last offset of partitions, or the one for a time."""

import re
from argparse import Namespace
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, KlammError
from klamm.common.ids import TopicPartition
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, is_set, topic_pattern
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

TIMES = {
    "latest": -1,
    "earliest": -2,
    "max-timestamp": -3,
    "earliest-local": -4,
    "latest-tiered": -5,
    "earliest-pending-upload": -6,
}
"""Names for the special timestamps of ListOffsets."""

_RULE = re.compile(r"([^:,]*)(?::(?:([0-9]*)|(?:([0-9]*)-([0-9]*))))?")
"""topic, topic:1, topic:1-3, topic:1- or topic:-3 in --topic-partitions."""

Filter = Callable[[str, int], bool]
"""Whether a partition of a topic is wanted."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    try:
        is_wanted = _filter(options)
        timestamp = _timestamp(options.time)
        command.run_with_client(
            options, lambda client: _print(client, options, is_wanted, timestamp)
        )
    except KlammError as error:
        command.print_stderr(f"Error occurred: {command.text_of(error)}")
        return command.FAILED
    return 0


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = ToolParser("kafka-get-offsets", "Get the offsets of partitions.")
    parser.add_connection()
    add = parser.add_argument
    add("--topic", help="A regular expression for the topics. Defaults to all topics.")
    add("--partitions", metavar="0,1,…", help="The partitions. Defaults to all partitions.")
    add(
        "--topic-partitions",
        metavar="A:1,B:0-3,C:5-,…",
        help="Regular expressions for topics, each with a partition or a range of partitions. The "
        "end of a range is exclusive.",
    )
    add(
        "--time",
        default="latest",
        metavar="TIME",
        help=f"Milliseconds since the Unix epoch, or {', '.join(TIMES)}. [default: latest]",
    )
    add("--exclude-internal-topics", action="store_true", help="Exclude internal topics.")
    options = parser.parse(arguments)
    parser.require(options, "bootstrap-server")
    return options


def _timestamp(time: str) -> int:
    if time in TIMES:
        return TIMES[time]
    if re.fullmatch(r"[+-]?\d+", time):
        return int(time)
    names = " / ".join(f"{number} or {name}" for name, number in TIMES.items())
    raise ToolError(
        f"Malformed time argument {time}. Please use {names}, or a specified long format timestamp"
    )


def _filter(options: Namespace) -> Filter:
    if options.topic_partitions is None:
        return _simple_filter(options.topic, options.partitions)
    if is_set(options, "topic") or is_set(options, "partitions"):
        raise ToolError("--topic-partitions cannot be used with --topic or --partitions")
    rules = [_rule(text) for text in options.topic_partitions.split(",")]
    return lambda topic, partition: any(rule(topic, partition) for rule in rules)


def _simple_filter(topic: str | None, partitions: str | None) -> Filter:
    pattern = topic_pattern(topic or ".*")
    texts = partitions.split(",") if partitions else []
    if not all(text.isdecimal() for text in texts):
        raise ToolError(
            "--partitions expects a comma separated list of numeric partition ids, but received: "
            f"{partitions}"
        )
    indexes = set(map(int, texts))
    return lambda topic, index: (
        pattern.fullmatch(topic) is not None and (not indexes or index in indexes)
    )


def _rule(text: str) -> Filter:
    parts = _RULE.fullmatch(text)
    if parts is None:
        raise ToolError(f"Invalid rule specification: {text}")
    topic, only, first, end = parts.groups()
    pattern = topic_pattern(topic or ".*")
    if only:
        indexes = range(int(only), int(only) + 1)
    else:
        indexes = range(int(first or 0), int(end) if end else 2**31)
    return lambda topic, index: pattern.fullmatch(topic) is not None and index in indexes


async def _print(
    client: "KafkaClient", options: Namespace, is_wanted: Filter, timestamp: int
) -> None:
    from klamm_tools.admin_client import offsets
    from klamm_tools.admin_client.error_descriptions import java_text

    partitions: list[TopicPartition] = [
        TopicPartition(str(topic.name), partition.partition_index)
        for topic in (await client.metadata()).topics
        if not (options.exclude_internal_topics and topic.is_internal)
        for partition in topic.partitions
        if is_wanted(str(topic.name), partition.partition_index)
    ]
    if not partitions:
        raise ToolError("Could not match any topic-partitions with the specified filters")
    results = await offsets.find_with_errors(client, partitions, timestamp)
    for topic, index in sorted(results, key=str):
        offset = results[TopicPartition(topic, index)]
        if isinstance(offset, ApiError):
            command.print_stderr(
                f"Skip getting offsets for topic-partition {topic}-{index} due to error: "
                f"{java_text(offset)}"
            )
        else:
            say(f"{topic}:{index}:{offset}")
