"""`kafka-transactions`: list and describe transactions, and abort hanging ones."""

import time
from argparse import Namespace
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.ids import TopicPartition
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import KAFKA_VERSION, SubcommandParser, is_set
from klamm_tools.kafka_cli.output import say_lines, table

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import Address, KafkaClient

PRODUCER_COLUMNS = (
    "ProducerId",
    "ProducerEpoch",
    "LatestCoordinatorEpoch",
    "LastSequence",
    "LastTimestamp",
    "CurrentTransactionStartOffset",
)
TRANSACTION_COLUMNS = (
    "CoordinatorId",
    "TransactionalId",
    "ProducerId",
    "ProducerEpoch",
    "TransactionState",
    "TransactionTimeoutMs",
    "CurrentTransactionStartTimeMs",
    "TransactionDurationMs",
    "TopicPartitions",
)
HANGING_COLUMNS = (
    "Topic",
    "Partition",
    "ProducerId",
    "ProducerEpoch",
    "CoordinatorEpoch",
    "StartOffset",
    "LastTimestamp",
    "Duration(min)",
)

MS_PER_MINUTE = 60_000

MAX_TIMEOUT_MINUTES = 15
"""As `transaction.max.timeout.ms` of brokers."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parser().parse_args(arguments)
    work, action_text = _RUN[options.command]
    _check_options(options)
    try:
        command.run_with_client(options, lambda client: work(client, options))
    except ToolError:
        raise
    except KlammError as error:
        raise ToolError(
            f"Failed to {action_text.format_map(vars(options))}: {command.text_of(error)}. "
            "Enable debug logging for additional detail."
        ) from error
    return 0


def _parser() -> SubcommandParser:
    parser = SubcommandParser(
        "kafka-transactions", description="List, describe and abort transactions."
    )
    parser.add_argument("-v", "--version", action="version", version=KAFKA_VERSION)
    parser.add_argument(
        "--command-config", metavar="FILE", help="A Kafka client configuration file."
    )
    parser.add_argument("--bootstrap-server", metavar="host:port", required=True)
    commands = parser.add_subparsers(dest="command", metavar="COMMAND", required=True)

    add = commands.add_parser("list", help="list transactions").add_argument
    add(
        "--duration-filter",
        type=int,
        default=-1,
        metavar="MS",
        help="list only transactions that have been open for longer than this",
    )
    add("--transactional-id-pattern", metavar="REGEX", help="list only matching transactional ids")

    add = commands.add_parser("describe", help="describe a transactional id").add_argument
    add("--transactional-id", required=True, help="the transactional id")

    add = commands.add_parser(
        "describe-producers", help="describe the producers of a partition"
    ).add_argument
    add(
        "--broker-id",
        type=int,
        help="the broker whose replica is described; by default, the leader",
    )
    add("--topic", required=True, help="the topic name")
    add("--partition", type=int, required=True, help="the partition number")

    add = commands.add_parser("abort", help="abort a hanging transaction").add_argument
    add("--topic", required=True, help="the topic name")
    add("--partition", type=int, required=True, help="the partition number")
    add("--start-offset", type=int, help="the transaction's first offset in the partition")
    for name in ("--producer-id", "--producer-epoch", "--coordinator-epoch"):
        add(name, type=int, help="identifies the transaction, instead of --start-offset")

    add = commands.add_parser("find-hanging", help="find hanging transactions").add_argument
    add("--broker-id", type=int, help="search replicas of this broker")
    add(
        "--max-transaction-timeout",
        type=int,
        default=MAX_TIMEOUT_MINUTES,
        metavar="MINUTES",
        help="find only transactions that have been idle for longer than this",
    )
    add("--topic", help="search only this topic")
    add("--partition", type=int, help="with --topic: search only this partition")

    add = commands.add_parser(
        "forceTerminateTransaction", help="abort the transaction of a transactional id"
    ).add_argument
    add("--transactionalId", required=True, dest="transactional_id", help="the transactional id")
    return parser


def _check_options(options: Namespace) -> None:
    """Check the options of the command.

    Raises:
        ToolError: Options are missing.
    """
    if options.command == "find-hanging":
        if options.topic is None and options.broker_id is None:
            raise ToolError(
                "The `find-hanging` command requires either --topic or --broker-id to limit the "
                "scope of the search"
            )
        if options.topic is None and options.partition is not None:
            raise ToolError("The --partition argument requires --topic to be provided")
    if options.command == "abort" and options.start_offset is not None:
        for name in ("producer-id", "producer-epoch", "coordinator-epoch"):
            if is_set(options, name):
                command.no_effect(f"--{name}", "--start-offset is set")
    elif options.command == "abort":
        if options.producer_id is None:
            raise ToolError(
                "The transaction to abort must be identified either with --start-offset (for "
                "brokers on 3.0 or above) or with --producer-id, --producer-epoch, and "
                "--coordinator-epoch (for older brokers)"
            )
        for name in ("producer-epoch", "coordinator-epoch"):
            if not is_set(options, name):
                raise ToolError(f"Missing required argument --{name}")


async def _list(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import transactions

    listings = await transactions.list_transactions(
        client, duration_ms=options.duration_filter, pattern=options.transactional_id_pattern
    )
    say_lines(table(("TransactionalId", "Coordinator", "ProducerId", "TransactionState"), listings))


async def _describe(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import transactions
    from klamm_tools.admin_client.kafka_client import CoordinatorType

    name = options.transactional_id
    state = await transactions.describe(client, name)
    coordinator = await client.coordinator(CoordinatorType.TRANSACTION, name)
    began_ms = state.transaction_start_time_ms
    times: tuple[object, object] = ("None", "None")
    if began_ms >= 0:
        times = (began_ms, _now_ms() - began_ms)
    partitions = [f"{topic.topic}-{index}" for topic in state.topics for index in topic.partitions]
    row = (
        coordinator.broker_id,
        name,
        state.producer_id,
        state.producer_epoch,
        state.transaction_state,
        state.transaction_timeout_ms,
        *times,
        ",".join(partitions),
    )
    say_lines(table(TRANSACTION_COLUMNS, [row]))


async def _describe_producers(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import transactions

    partition = TopicPartition(options.topic, options.partition)
    broker = await _broker(client, options.broker_id)
    producers = (await transactions.producers(client, [partition], broker))[partition]
    rows = [
        (
            producer.producer_id,
            producer.producer_epoch,
            producer.coordinator_epoch,
            producer.last_sequence,
            producer.last_timestamp,
            "None" if producer.current_txn_start_offset < 0 else producer.current_txn_start_offset,
        )
        for producer in producers
    ]
    say_lines(table(PRODUCER_COLUMNS, rows))


async def _abort(client: "KafkaClient", options: Namespace) -> None:
    from klamm.protocol.messages.describe_producers import ProducerState
    from klamm_tools.admin_client import transactions

    partition = TopicPartition(options.topic, options.partition)
    if options.start_offset is None:
        producer = ProducerState(
            producer_id=options.producer_id,
            producer_epoch=options.producer_epoch,
            coordinator_epoch=options.coordinator_epoch,
        )
    else:
        try:
            producer = await transactions.producer_at(client, partition, options.start_offset)
        except ApiError as error:
            if error.code is ErrorCode.INVALID_TXN_STATE:
                raise ToolError(error.message) from error
            raise
    await transactions.abort_at(client, partition, producer)


async def _find_hanging(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import transactions

    broker = await _broker(client, options.broker_id)
    now_ms = _now_ms()
    hanging = await transactions.hanging(
        client,
        await _partitions(client, options),
        now_ms - options.max_transaction_timeout * MS_PER_MINUTE,
        broker,
    )
    rows = [
        (
            *transaction.partition,
            transaction.producer.producer_id,
            transaction.producer.producer_epoch,
            transaction.producer.coordinator_epoch,
            transaction.producer.current_txn_start_offset,
            transaction.producer.last_timestamp,
            (now_ms - transaction.producer.last_timestamp) // MS_PER_MINUTE,
        )
        for transaction in hanging
    ]
    say_lines(table(HANGING_COLUMNS, rows))


async def _partitions(client: "KafkaClient", options: Namespace) -> "list[TopicPartition]":
    """The partitions to search."""
    from klamm_tools.admin_client.kafka_client import check

    if options.partition is not None:
        return [TopicPartition(options.topic, options.partition)]
    topics = (await client.metadata(options.topic and [options.topic])).topics
    for topic in topics:
        check(topic)
    return [
        TopicPartition(str(topic.name), partition.partition_index)
        for topic in topics
        for partition in topic.partitions
        if options.broker_id is None or options.broker_id in partition.replica_nodes
    ]


async def _broker(client: "KafkaClient", broker_id: int | None) -> "Address | None":
    if broker_id is None:
        return None
    brokers = await client.brokers()
    if broker_id not in brokers:
        raise ToolError(f"Broker {broker_id} does not exist")
    return brokers[broker_id]


async def _terminate(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import transactions

    await transactions.terminate(client, options.transactional_id)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


_RUN: "dict[str, tuple[Callable[[KafkaClient, Namespace], Awaitable[None]], str]]" = {
    "list": (_list, "list transactions"),
    "describe": (
        _describe,
        "describe transaction state of transactional-id `{transactional_id}`",
    ),
    "describe-producers": (
        _describe_producers,
        "describe producers for partition {topic}-{partition}",
    ),
    "abort": (_abort, "abort transaction in {topic}-{partition}"),
    "find-hanging": (_find_hanging, "find hanging transactions"),
    "forceTerminateTransaction": (
        _terminate,
        "force terminate transactionalId `{transactional_id}`",
    ),
}
"""The function for each command, and what it does."""
