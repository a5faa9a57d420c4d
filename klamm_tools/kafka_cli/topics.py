"""`kafka-topics`: create, list, describe, alter and delete topics."""

import re
from argparse import Namespace
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, is_set, topic_pattern
from klamm_tools.kafka_cli.output import say, say_lines

if TYPE_CHECKING:
    from klamm.common.ids import TopicPartition
    from klamm.protocol.messages.list_partition_reassignments import (
        OngoingPartitionReassignment,
    )
    from klamm_tools.admin_client.configs import Config
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.topics import Partition, Topic

ACTIONS = ("create", "list", "alter", "describe", "delete")
STATE_OPTIONS = (
    "under-replicated-partitions",
    "unavailable-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
)
"""Options of --describe that show only partitions in that state."""

INTERNAL = frozenset({"__consumer_offsets", "__transaction_state", "__share_group_state"})

REPLICATION_FACTOR_MAX = 32_767

_PAGE_SIZE_OPTION = "partition-size-limit-per-response"

_NAME = re.compile(r"[a-zA-Z0-9._-]+")

_COLLISION_WARNING = (
    "WARNING: Due to limitations in metric names, topics with a period ('.') or underscore ('_') "
    "could collide. To avoid issues it is best to use either, but not both."
)


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    action = next(action for action in ACTIONS if is_set(options, action))
    try:
        command.run_with_client(options, lambda client: _RUN[action](client, options))
    except KlammError as error:
        say_lines(f"Error while executing topic command : {command.text_of(error)}")
        return command.FAILED
    return 0


def _parser() -> ToolParser:
    parser = ToolParser("kafka-topics", "Create, delete, describe, or change a topic.")
    parser.add_connection()
    add = parser.add_argument
    add("--create", action="store_true", help="Create a topic.")
    add("--list", action="store_true", help="List all topics.")
    add("--describe", action="store_true", help="Show topics with their partitions and configs.")
    add("--alter", action="store_true", help="Increase the number of partitions.")
    add("--delete", action="store_true", help="Delete topics.")
    add(
        "--topic",
        help="The topic; a regular expression except for --create. For --delete and --alter, "
        "names separated by commas mean exactly those topics, and other expressions "
        "skip internal topics.",
    )
    add("--topic-id", metavar="ID", help="The topic to describe.")
    add("--partitions", type=int, metavar="N", help="The number of partitions.")
    add(
        "--replication-factor",
        type=int,
        metavar="N",
        help="The number of replicas of each new partition.",
    )
    add(
        "--replica-assignment",
        metavar="1:2,2:3,…",
        help="The brokers of each partition, instead of --partitions and --replication-factor.",
    )
    add("--config", action="append", metavar="KEY=VALUE", help="A config of the new topic.")
    add("--delete-config", action="append", metavar="KEY", help="Has no effect since Kafka 4.0.")
    add("--if-exists", action="store_true", help="Do not fail if the topic does not exist.")
    add("--if-not-exists", action="store_true", help="Do not fail if the topic already exists.")
    add("--exclude-internal", action="store_true", help="Exclude internal topics.")
    add(
        "--topics-with-overrides",
        action="store_true",
        help="Describe only topics that override a config.",
    )
    for state in STATE_OPTIONS:
        add(f"--{state}", action="store_true", help=f"Describe only {state.replace('-', ' ')}.")
    add(
        f"--{_PAGE_SIZE_OPTION}",
        type=int,
        metavar="N",
        help="Describe at most this many partitions per request.",
    )
    return parser


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = _parser()
    options = parser.parse(arguments)
    if sum(is_set(options, action) for action in ACTIONS) != 1:
        parser.fail(
            "Command must include exactly one action: --list, --describe, --create, --alter or "
            "--delete"
        )
    if options.delete_config:
        command.print_stderr("--delete-config has no effect: use kafka-configs.")
    if options.bootstrap_server is None:
        raise ToolError("--bootstrap-server must be specified")
    if options.describe and options.if_exists and not (options.topic or options.topic_id):
        parser.fail("--topic or --topic-id is required to describe a topic")
    if not (options.list or options.describe):
        parser.require(options, "topic")
    if options.alter:
        parser.require(options, "partitions")
    _check_combinations(parser, options)
    return options


def _check_combinations(parser: ToolParser, options: Namespace) -> None:
    for option, allowed in (
        ("config", {"create"}),
        ("partitions", {"alter", "create"}),
        ("replication-factor", {"create"}),
        ("replica-assignment", {"alter", "create"}),
        *((state, {"describe"}) for state in STATE_OPTIONS),
        ("topics-with-overrides", {"describe"}),
        ("if-exists", {"alter", "delete", "describe"}),
        ("if-not-exists", {"create"}),
        ("exclude-internal", {"list", "describe"}),
    ):
        parser.forbid(options, option, *(action for action in ACTIONS if action not in allowed))
    if options.create:
        parser.forbid(options, "replica-assignment", "partitions", "replication-factor")
    for state in STATE_OPTIONS:
        parser.forbid(options, state, *(set(STATE_OPTIONS) - {state}), "topics-with-overrides")
    parser.warn_without(options, dict.fromkeys(("topic-id", _PAGE_SIZE_OPTION), ("describe",)))
    if options.describe:
        parser.warn_with(options, "topic-id", "topic", "exclude-internal")
        if is_set(options, _PAGE_SIZE_OPTION) and options.partition_size_limit_per_response < 1:
            command.no_effect(f"--{_PAGE_SIZE_OPTION}", "it must be at least 1")
            options.partition_size_limit_per_response = None


async def _create(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import topics

    configs = dict(_config(text) for text in options.config or ())
    if "." in options.topic or "_" in options.topic:
        say(_COLLISION_WARNING)
    partitions = options.partitions
    replicas = options.replication_factor
    if replicas is not None and not 1 <= replicas <= REPLICATION_FACTOR_MAX:
        raise ToolError(
            f"The replication factor must be between 1 and {REPLICATION_FACTOR_MAX} inclusive"
        )
    if partitions is not None and partitions < 1:
        raise ToolError("The partitions must be greater than 0")
    try:
        await topics.create(
            client,
            options.topic,
            partitions=partitions or topics.BROKERS_DEFAULT,
            replication_factor=replicas or topics.BROKERS_DEFAULT,
            assignment=_assignment(options.replica_assignment),
            configs=configs,
        )
    except ApiError as error:
        if error.code is ErrorCode.TOPIC_ALREADY_EXISTS and options.if_not_exists:
            return
        raise
    say(f"Created topic {options.topic}.")


def _config(text: str) -> tuple[str, str]:
    key, _, value = text.partition("=")
    if not value.strip():
        raise ToolError(
            "requirement failed: Invalid topic config: all configs to be added must be in the "
            'format "key=val".'
        )
    return key.strip(), value.strip()


def _assignment(text: str | None) -> list[list[int]]:
    """Parse --replica-assignment: the brokers of each partition."""
    assignment: list[list[int]] = []
    for partition, replicas in enumerate(text.split(",") if text else ()):
        try:
            brokers = [int(broker) for broker in replicas.split(":")]
        except ValueError:
            raise ToolError(
                f"--replica-assignment must look like 1:2,2:3,…, got {replicas!r}"
            ) from None
        if len(set(brokers)) < len(brokers):
            duplicates = ",".join(
                sorted({str(broker) for broker in brokers if brokers.count(broker) > 1})
            )
            raise ToolError(
                f"Partition replica lists may not contain duplicate entries: {duplicates}"
            )
        assignment.append(brokers)
        if len(brokers) != len(assignment[0]):
            raise ToolError(f"Partition {partition} has different replication factor: {brokers}")
    return assignment


async def _list(client: "KafkaClient", options: Namespace) -> None:
    say(*await _names(client, options, is_required=False), sep="\n")


async def _names(
    client: "KafkaClient", options: Namespace, *, is_required: bool = True
) -> list[str]:
    """The topics that --topic selects; all without it."""
    from klamm_tools.admin_client import topics

    names = await topics.names(client)
    if options.delete or options.alter:
        names = topics_to_change(names, options.topic)
    elif options.topic is not None:
        pattern = topic_pattern(options.topic)
        names = [name for name in names if pattern.fullmatch(name)]
    if options.exclude_internal:
        names = [name for name in names if name not in INTERNAL]
    if options.topic and not names and is_required and not options.if_exists:
        raise ToolError(f"Topic '{options.topic}' does not exist as expected")
    return names


def topics_to_change(existing: Sequence[str], text: str) -> list[str]:
    """The topics that --topic selects for a change. In a legal name, a dot is only a dot, and an
    internal topic is changed only by its name."""
    pattern = topic_pattern(text)
    alternatives = _alternatives(pattern.pattern)
    named = set(filter(_NAME.fullmatch, alternatives))
    others = topic_pattern("|".join(each for each in alternatives if each not in named))
    return [
        name
        for name in existing
        if name in named or (others.fullmatch(name) and name not in INTERNAL)
    ]


def _alternatives(expression: str) -> list[str]:
    """Split a regular expression at each `|` outside brackets."""
    alternatives = [""]
    depth = 0
    for piece in re.findall(r"\\.|\[\^?\]?(?:\\.|[^]\\])*\]|.", expression, re.DOTALL):
        depth += (piece == "(") - (piece == ")")
        if piece == "|" and not depth:
            alternatives.append("")
        else:
            alternatives[-1] += piece
    return alternatives


async def _alter(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import topics

    names = await _names(client, options)
    assignment = _assignment(options.replica_assignment)
    if not assignment:
        await topics.add_partitions(client, dict.fromkeys(names, options.partitions))
        return
    by_count: dict[int, list[str]] = {}
    for topic in await topics.describe(client, names):
        by_count.setdefault(len(topic.partitions), []).append(str(topic.name))
    for count, alike in by_count.items():
        await topics.add_partitions(
            client, dict.fromkeys(alike, options.partitions), assignment[count:]
        )


async def _delete(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import topics

    if names := await _names(client, options):
        await topics.delete(client, names)


async def _describe(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import configs, topics

    if options.topic_id:
        names = await _names_by_id(client, options)
    else:
        names = await _names(client, options)
    limit = options.partition_size_limit_per_response or topics.PARTITIONS_PER_RESPONSE
    descriptions = await topics.describe(client, names, limit)
    is_filtered = any(is_set(options, state) for state in STATE_OPTIONS)
    keys = ["min.insync.replicas"] if is_filtered else None
    configs_by_topic = await configs.describe_topics(client, names, keys)
    moves: dict[str, dict[int, OngoingPartitionReassignment]] = {}
    for (name, partition), move in (await _reassignments(client)).items():
        moves.setdefault(name, {})[partition] = move
    live = set(await client.brokers())
    for topic in descriptions:
        name = str(topic.name)
        _print_topic(topic, moves.get(name, {}), configs_by_topic[name], live, options)


async def _reassignments(
    client: "KafkaClient",
) -> "dict[TopicPartition, OngoingPartitionReassignment]":
    """The partitions that are moving to other brokers. The result is empty for a user who may see
    the topic but not its reassignments."""
    from klamm_tools.admin_client import reassignments

    try:
        return await reassignments.ongoing(client)
    except ApiError as error:
        if error.code in (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.UNSUPPORTED_VERSION):
            return {}
        raise


async def _names_by_id(client: "KafkaClient", options: Namespace) -> list[str]:
    from klamm.common.ids import format_uuid

    response = await client.metadata()
    names = [
        str(topic.name)
        for topic in response.topics
        if format_uuid(topic.topic_id) == options.topic_id
    ]
    if not names and not options.if_exists:
        raise ToolError(f"TopicId '{options.topic_id}' does not exist as expected")
    return names


def _print_topic(
    topic: "Topic",
    moves: "dict[int, OngoingPartitionReassignment]",
    topic_configs: "Iterable[Config]",
    live: set[int],
    options: Namespace,
) -> None:
    from klamm.common.ids import format_uuid
    from klamm.config.topic_keys import TOPIC_KEYS
    from klamm_tools.admin_client.configs import ConfigSource

    partitions = sorted(topic.partitions, key=lambda partition: partition.partition_index)
    overrides = [
        config for config in topic_configs if config.config_source != ConfigSource.DEFAULT_CONFIG
    ]
    is_filtered = any(is_set(options, state) for state in STATE_OPTIONS)
    if not is_filtered and (overrides or not options.topics_with_overrides):
        first = partitions[0]
        say(
            f"Topic: {topic.name}",
            f"TopicId: {format_uuid(topic.topic_id)}",
            f"PartitionCount: {len(partitions)}",
            f"ReplicationFactor: {_replication_factor(first, moves.get(first.partition_index))}",
            f"Configs: {','.join(f'{config.name}={config.value}' for config in overrides)}",
            sep="\t",
        )
    if options.topics_with_overrides:
        return
    min_isr_key = TOPIC_KEYS["min.insync.replicas"]
    min_isr_text = next(
        str(config.value) for config in topic_configs if config.name == min_isr_key.name
    )
    min_isr = min_isr_key.parse_integer(min_isr_text)
    for partition in partitions:
        move = moves.get(partition.partition_index)
        if not is_filtered or _is_in_state(partition, move, min_isr, live, options):
            _print_partition(str(topic.name), partition, move)


def _is_in_state(
    partition: "Partition",
    move: "OngoingPartitionReassignment | None",
    min_isr: int,
    live: set[int],
    options: Namespace,
) -> bool:
    """Whether the partition is in the state that the option selects."""
    in_sync = len(partition.isr_nodes)
    has_leader = partition.leader_id in live
    if options.under_replicated_partitions:
        return _replication_factor(partition, move) > in_sync
    if options.unavailable_partitions:
        return not has_leader
    if options.under_min_isr_partitions:
        return partition.leader_id < 0 or in_sync < min_isr
    return in_sync == min_isr


def _replication_factor(partition: "Partition", move: "OngoingPartitionReassignment | None") -> int:
    """The number of replicas, without those that are being added."""
    adding = () if move is None else set(move.adding_replicas)
    return len([broker for broker in partition.replica_nodes if broker not in adding])


def _print_partition(
    topic: str, partition: "Partition", move: "OngoingPartitionReassignment | None"
) -> None:
    cells = [
        f"Topic: {topic}",
        f"Partition: {partition.partition_index}",
        f"Leader: {partition.leader_id if partition.leader_id >= 0 else 'none'}",
        f"Replicas: {_ids(partition.replica_nodes)}",
        f"Isr: {_ids(partition.isr_nodes)}",
    ]
    if move is not None:
        cells.append(f"Adding Replicas: {_ids(move.adding_replicas)}")
        cells.append(f"Removing Replicas: {_ids(move.removing_replicas)}")
    cells.append(f"Elr: {_ids(partition.eligible_leader_replicas)}")
    cells.append(f"LastKnownElr: {_ids(partition.last_known_elr)}")
    say("", *cells, sep="\t")


def _ids(brokers: "Sequence[int] | None") -> str:
    """Format broker ids. None means that the broker does not know them."""
    return "N/A" if brokers is None else ",".join(map(str, brokers))


_RUN = {
    "create": _create,
    "list": _list,
    "alter": _alter,
    "describe": _describe,
    "delete": _delete,
}
