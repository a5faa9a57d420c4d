"""`kafka-leader-election`: elect new leaders of partitions."""

from argparse import Namespace
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import TopicPartition
from klamm_tools.kafka_cli import command, files
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, is_set
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

TYPES = ("preferred", "unclean")
SELECTIONS = ("topic", "all-topic-partitions", "path-to-json-file")


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    partitions = None if options.all_topic_partitions else _partitions(options)
    results = command.run_with_client(options, lambda client: _elect(client, options, partitions))
    failed = _print(results, options.election_type.upper())
    if failed:
        raise ToolError(f"{failed} replica(s) could not be elected")
    return 0


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = ToolParser(
        "kafka-leader-election",
        "This tool attempts to elect a new leader for a set of topic partitions. The type of "
        "elections supported are preferred replicas and unclean replicas.",
    )
    parser.add_connection()
    add = parser.add_argument
    add(
        "--admin.config",
        dest="admin_config",
        metavar="FILE",
        help="Deprecated alias of --command-config.",
    )
    add(
        "--election-type",
        type=_type,
        metavar="TYPE",
        help="REQUIRED: preferred makes the first replica the leader. unclean elects an "
        "out-of-sync replica for a partition without a leader, which can lose records.",
    )
    add(
        "--all-topic-partitions",
        action="store_true",
        help="All partitions that need an election of this type.",
    )
    add("--topic", help="A topic, with --partition.")
    add("--partition", type=int, metavar="N", help="The partition.")
    add(
        "--path-to-json-file",
        metavar="FILE",
        help='Several partitions: {"partitions": [{"topic": "orders", "partition": 1}]}',
    )
    options = parser.parse(arguments)
    needed = ("bootstrap-server", "election-type")
    if missing := [name for name in needed if not is_set(options, name)]:
        raise ToolError(f"Missing required option(s): {', '.join(missing)}")
    parser.forbid(options, "admin.config", "command-config")
    if sum(is_set(options, name) for name in SELECTIONS) != 1:
        raise ToolError(
            f"One and only one of the following options is required: {', '.join(SELECTIONS)}"
        )
    if options.topic is not None and options.partition is None:
        raise ToolError("Missing required option(s): partition")
    if options.topic is None and options.partition is not None:
        raise ToolError("Option partition is only allowed if topic is used")
    if options.admin_config is not None:
        say(
            "Option --admin.config has been deprecated and will be removed in a future version. "
            "Use --command-config instead."
        )
        options.command_config = options.admin_config
    return options


def _type(text: str) -> str:
    if text.lower() not in TYPES:
        raise ValueError
    return text.lower()


def _partitions(options: Namespace) -> list[TopicPartition]:
    """The partitions that the options name.

    Raises:
        ToolError: The file is invalid.
    """
    if options.topic is not None:
        return [TopicPartition(options.topic, options.partition)]
    text = files.read_data(options.path_to_json_file)
    data = files.parse_json(text, "Replica election data is empty")
    if not isinstance(data, dict) or "partitions" not in data:
        raise ToolError('Replica election data is missing "partitions" field')
    try:
        partitions = [
            TopicPartition(str(partition["topic"]), int(partition["partition"]))
            for partition in data["partitions"]
        ]
        if not all(files.is_integer(index) for _, index in partitions):
            raise ValueError
    except (KeyError, TypeError, ValueError, OverflowError) as error:
        raise ToolError(
            'Each of "partitions" must be {"topic": "orders", "partition": 1}'
        ) from error
    if duplicates := [partition for partition, count in Counter(partitions).items() if count > 1]:
        names = ", ".join(sorted(map(str, duplicates)))
        raise ToolError(f"Replica election data contains duplicate partitions: [{names}]")
    return partitions


async def _elect(
    client: "KafkaClient", options: Namespace, partitions: Iterable[TopicPartition] | None
) -> "dict[TopicPartition, ApiError | None]":
    from klamm_tools.admin_client.elections import ElectionType, elect

    try:
        return await elect(client, ElectionType[options.election_type.upper()], partitions)
    except ApiError as error:
        if error.code is not ErrorCode.CLUSTER_AUTHORIZATION_FAILED:
            raise
        say("Not authorized to perform leader election")
        raise ToolError("Not authorized to perform leader election") from error


def _print(results: "dict[TopicPartition, ApiError | None]", kind: str) -> int:
    """Print the results, and return the number of failures."""
    from klamm_tools.admin_client.error_descriptions import java_text

    elected = [str(partition) for partition, error in results.items() if error is None]
    if elected:
        names = ", ".join(elected)
        say(f"Successfully completed leader election ({kind}) for partitions {names}")
    errors = {partition: error for partition, error in results.items() if error is not None}
    not_needed = [
        str(partition)
        for partition, error in errors.items()
        if error.code is ErrorCode.ELECTION_NOT_NEEDED
    ]
    if not_needed:
        say(f"Valid replica already elected for partitions {', '.join(not_needed)}")
    failed = {
        partition: error
        for partition, error in errors.items()
        if error.code is not ErrorCode.ELECTION_NOT_NEEDED
    }
    for partition, error in failed.items():
        say(
            f"Error completing leader election ({kind}) for partition: {partition}: "
            f"{java_text(error)}"
        )
    return len(failed)
