"""`kafka-console-consumer`: print the records of topics."""

import random
import sys
from argparse import Namespace
from collections.abc import Iterable, Mapping, Sequence

from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaException,
    Message,
    TopicPartition,
)

from klamm.config.sources import ConfigEntry
from klamm_tools.admin_client.librdkafka import consumer_settings
from klamm_tools.kafka_cli import client_options, command, consumer_loop
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.consumer_loop import ConsumerLoop
from klamm_tools.kafka_cli.options import ToolParser, is_set
from klamm_tools.kafka_cli.subscription import REFRESH_MS, Subscription
from klamm_tools.terminal import record_writer

BATCH_MAX = 1_000
"""Records between two writes to standard output."""
RANDOM_GROUP_IDS = 100_000
"""The number of group ids for consumers without --group."""

_OLD_CONFIG_OPTION = "consumer.config"
"""The old name of --command-config."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = _parser()
    options = _parse(parser, arguments)
    entries = _client_properties(parser, options)
    text_of = consumer_loop.record_formatter(options)
    settings = consumer_settings(entries, command.no_effect)
    if options.partition is None and settings.get("group.protocol", "classic") == "classic":
        command.print_stderr(
            "The consumer rebalance protocol (KIP-848) is production-ready! Set group.protocol="
            "consumer to try it out. See "
            "https://kafka.apache.org/documentation/#consumer_rebalance_protocol"
        )
    with command.Signals() as signals:
        defaults = {
            "enable.auto.offset.store": False,
            "topic.metadata.refresh.interval.ms": REFRESH_MS,
        }
        consumer = _ConsumerLoop(Consumer, {**defaults, **settings}, options, text_of, signals)
        consumer.properties = {entry.key: entry.text for entry in entries}
        consumer.run()
    return 0


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-console-consumer",
        "This tool helps to read data from Kafka topics and outputs it to standard output.",
    )
    parser.add_connection()
    add = parser.add_argument
    add("--topic", help="The topic.")
    add(
        "--include",
        metavar="REGEX",
        help="Consume all topics whose names match, instead of --topic.",
    )
    add("--from-beginning", action="store_true", help="Start from the oldest record.")
    add("--partition", type=int, metavar="N", help="Consume only this partition.")
    add("--offset", help="Where to start in the partition: earliest, latest, or an offset.")
    add("--group", help="The consumer group. Consumption resumes from its committed offsets.")
    add("--max-messages", type=int, metavar="N", help="Exit after this number of records.")
    add("--timeout-ms", type=int, metavar="MS", help="Exit after this time without records.")
    add(
        "--isolation-level",
        metavar="LEVEL",
        help="With read_committed, skip the records of open and aborted transactions.",
    )
    add("--skip-message-on-error", action="store_true", help="Skip unreadable records.")
    consumer_loop.add_options(parser, _OLD_CONFIG_OPTION)
    return parser


def _parse(parser: ToolParser, arguments: Sequence[str]) -> Namespace:
    options = parser.parse(arguments)
    if is_set(options, "topic") == is_set(options, "include"):
        parser.fail("Exactly one of the following arguments is required: [topic], [include]")
    if options.partition is None:
        if options.offset is not None:
            parser.fail("The partition is required when offset is specified.")
    elif options.topic is None:
        parser.fail("The topic is required when partition is specified.")
    elif options.from_beginning and options.offset is not None:
        parser.fail("Options from-beginning and offset cannot be specified together.")
    parser.require(options, "bootstrap-server")
    client_options.use_new_names(
        parser, options, consumer_loop.renamed_options(_OLD_CONFIG_OPTION), warning="Option"
    )
    offset = (options.offset or ("earliest" if options.from_beginning else "latest")).lower()
    if offset not in ("earliest", "latest") and not offset.isdecimal():
        parser.fail(
            f"The provided offset value '{options.offset}' is incorrect. Valid values are "
            "'earliest', 'latest', or a non-negative long."
        )
    options.offset = {"earliest": OFFSET_BEGINNING, "latest": OFFSET_END}.get(offset, offset)
    return options


def _client_properties(parser: ToolParser, options: Namespace) -> list[ConfigEntry]:
    """The properties of the consumer. Exits if options contradict each other."""
    entries = client_options.client_properties(options)
    properties = {entry.key: entry.text for entry in entries}
    group = consumer_loop.group_id(parser, options, entries, _OLD_CONFIG_OPTION)
    if group is not None and options.partition is not None:
        parser.fail("Options group and partition cannot be specified together.")
    reset = properties.get("auto.offset.reset", "earliest")
    if options.from_beginning and reset != "earliest":
        raise ToolError(
            f"Can't simultaneously specify --from-beginning and 'auto.offset.reset={reset}', "
            "please remove one option"
        )
    random_group = f"console-consumer-{random.randrange(RANDOM_GROUP_IDS)}"
    defaults = {
        "client.id": "console-consumer",
        "auto.offset.reset": "earliest" if options.from_beginning else "latest",
        "enable.auto.commit": "false" if group is None else "true",
    }
    overrides = {"group.id": random_group if group is None else group}
    if options.isolation_level is not None:
        overrides["isolation.level"] = options.isolation_level
    merged = {**defaults, **properties, **overrides}
    return [ConfigEntry(key, text, "") for key, text in merged.items()]


class _ConsumerLoop(ConsumerLoop[Consumer]):
    """Commits only records that it has printed."""

    properties: Mapping[str, str]
    """As for Java's consumer."""

    def start(self) -> None:
        options = self.options
        topic = self.options.topic
        if options.partition is not None:
            self.client.assign([TopicPartition(topic, options.partition, int(options.offset))])
            topic = None
        self._subscription = Subscription(
            self.client, self.properties, topic=topic, include=options.include
        )

    def poll(self, max_records: int) -> list[Message]:
        return self._subscription.poll(min(max_records, BATCH_MAX))

    def show(self, messages: Iterable[Message]) -> None:
        last: dict[tuple[str | None, int | None], Message] = {}
        write = record_writer()
        try:
            for message in messages:
                last[message.topic(), message.partition()] = message
                self.total += 1
                try:
                    write(self.text_of(message))
                except ToolError as error:
                    if not self.options.skip_message_on_error:
                        raise
                    command.log("ERROR", "Error processing message, skipping this message:")
                    command.print_stderr(str(error))
            sys.stdout.buffer.flush()
        finally:
            for message in last.values():
                self._store_offset(message)

    def _store_offset(self, message: Message) -> None:
        """Let the next commit include this record."""
        try:
            self.client.store_offsets(message=message)
        except KafkaException:
            """Another member of the group has the partition now."""
