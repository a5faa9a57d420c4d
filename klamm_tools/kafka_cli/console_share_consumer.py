"""`kafka-console-share-consumer`: print the records that a share group gives to this member."""

import sys
from argparse import Namespace
from collections.abc import Iterable, Sequence

import confluent_kafka
from confluent_kafka import Message

from klamm_tools.admin_client.librdkafka import share_consumer_settings
from klamm_tools.kafka_cli import client_options, command, consumer_loop
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.consumer_loop import ConsumerLoop
from klamm_tools.kafka_cli.options import ToolParser
from klamm_tools.kafka_cli.subscription import POLL_S
from klamm_tools.terminal import record_writer

NAME = "console-share-consumer"
"""The default group id and client id."""

_OLD_CONFIG_OPTION = "consumer-config"
"""The old name of --command-config."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    if not hasattr(confluent_kafka, "ShareConsumer"):
        raise ToolError(
            f"confluent-kafka {confluent_kafka.__version__} has no share consumer. "
            "Install a newer one: pip install --upgrade confluent-kafka"
        )
    parser = _parser()
    options = _parse(parser, arguments)
    entries = client_options.client_properties(options)
    group = consumer_loop.group_id(parser, options, entries, _OLD_CONFIG_OPTION)
    text_of = consumer_loop.record_formatter(options)
    settings = {
        "client.id": NAME,
        **share_consumer_settings(entries, command.no_effect),
        "group.id": NAME if group is None else group,
        "share.acknowledgement.mode": "explicit",
    }
    with command.Signals() as signals:
        _ConsumerLoop(confluent_kafka.ShareConsumer, settings, options, text_of, signals).run()
    return 0


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-console-share-consumer",
        "This tool helps to read data from Kafka topics using share groups and outputs it to "
        "standard output.",
    )
    parser.add_connection()
    add = parser.add_argument
    add("--topic", help="REQUIRED: The topic.")
    add("--group", help=f"The share group. [default: {NAME}]")
    add("--max-messages", type=int, metavar="N", help="Exit after this number of records.")
    add("--timeout-ms", type=int, metavar="MS", help="Exit after this time without records.")
    add(
        "--reject",
        action="store_true",
        help="Reject the records, so that they are not delivered again.",
    )
    add(
        "--release",
        action="store_true",
        help="Release the records, so that they are delivered again.",
    )
    add("--reject-message-on-error", action="store_true", help="Reject unreadable records.")
    consumer_loop.add_options(parser, _OLD_CONFIG_OPTION)
    return parser


def _parse(parser: ToolParser, arguments: Sequence[str]) -> Namespace:
    options = parser.parse(arguments)
    if options.topic is None:
        parser.fail("--topic is a required argument")
    parser.require(options, "bootstrap-server")
    if options.reject and options.release:
        parser.fail("At most one of --reject and --release may be specified.")
    client_options.use_new_names(
        parser, options, consumer_loop.renamed_options(_OLD_CONFIG_OPTION), warning="Option"
    )
    options.acknowledge_type = confluent_kafka.AcknowledgeType.ACCEPT
    if options.reject or options.release:
        options.acknowledge_type = (
            confluent_kafka.AcknowledgeType.REJECT
            if options.reject
            else confluent_kafka.AcknowledgeType.RELEASE
        )
    return options


class _ConsumerLoop(ConsumerLoop["confluent_kafka.ShareConsumer"]):
    """Acknowledges only the records that it has printed, so that other members get the rest."""

    def start(self) -> None:
        self.client.subscribe([self.options.topic])

    def poll(self, max_records: int) -> list[Message]:
        return list(self.client.poll(POLL_S))[:max_records]

    def show(self, messages: Iterable[Message]) -> None:
        write = record_writer()
        acknowledgements = []
        for message in messages:
            self.total += 1
            acknowledge_type = self.options.acknowledge_type
            try:
                write(self.text_of(message))
            except ToolError as error:
                if not self.options.reject_message_on_error:
                    raise
                command.log("ERROR", "Error processing message, rejecting this message:")
                command.print_stderr(str(error))
                acknowledge_type = confluent_kafka.AcknowledgeType.REJECT
            acknowledgements.append((message, acknowledge_type))
        sys.stdout.flush()
        for message, acknowledge_type in acknowledgements:
            self.client.acknowledge(message, acknowledge_type)
