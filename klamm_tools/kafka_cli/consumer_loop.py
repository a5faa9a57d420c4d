"""The code shared by `kafka-console-consumer` and `kafka-console-share-consumer`."""

import sys
from abc import ABC, abstractmethod
from argparse import Namespace
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Generic, TypeVar

from confluent_kafka import Consumer, KafkaError, KafkaException, Message

from klamm.common.clock import SystemClock
from klamm.config.sources import ConfigEntry
from klamm_tools.kafka_cli import client_options, clients, command
from klamm_tools.kafka_cli.client_options import Renamed
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, attribute
from klamm_tools.kafka_cli.output import say
from klamm_tools.kafka_cli.record_format import FORMATTERS, PROPERTIES, formatter

if TYPE_CHECKING:  # Old versions of confluent-kafka do not have it.
    from confluent_kafka import ShareConsumer

Client = TypeVar("Client", Consumer, "ShareConsumer")


def renamed_options(old_config_option: str) -> tuple[Renamed, ...]:
    """The old names of options; `old_config_option` is that of --command-config."""
    return (
        Renamed("consumer-property", "command-property"),
        Renamed(old_config_option, "command-config"),
        Renamed("property", "formatter-property"),
    )


def add_options(parser: ToolParser, old_config_option: str) -> None:
    """Add the options for the client's properties, and for printing. `old_config_option` is as in
    `renamed_options`."""
    add = parser.add_argument
    parser.add_properties("command-property", "A consumer property.")
    parser.add_properties("formatter-property", f"{', '.join(PROPERTIES)}.")
    add(
        "--formatter-config",
        metavar="FILE",
        help="A file with properties for --formatter-property.",
    )
    add(
        "--key-deserializer",
        metavar="CLASS",
        help="The key deserializer: one of Kafka's classes for simple types.",
    )
    add(
        "--value-deserializer",
        metavar="CLASS",
        help="The value deserializer: one of Kafka's classes for simple types.",
    )
    add(
        "--formatter",
        metavar="CLASS",
        default="DefaultMessageFormatter",
        help=f"{', '.join(FORMATTERS)}.",
    )
    add(
        "--enable-systest-events",
        action="store_true",
        help="Print a line when the consumer has shut down.",
    )
    parser.add_properties("consumer-property", "Deprecated alias of --command-property.")
    parser.add_properties("property", "Deprecated alias of --formatter-property.")
    add(
        f"--{old_config_option}",
        dest=attribute(old_config_option),
        metavar="FILE",
        help="Deprecated alias of --command-config.",
    )


def record_formatter(options: Namespace) -> Callable[[Message], bytes]:
    """The function that formats records as the options say. Raises the errors of `formatter`."""
    properties = client_options.tool_properties(
        options.formatter_config, options.formatter_property, PROPERTIES
    )
    for side in ("key", "value"):
        if name := getattr(options, f"{side}_deserializer"):
            properties.setdefault(f"{side}.deserializer", name)
    text_of = formatter(options.formatter, properties)
    if not options.formatter.endswith(FORMATTERS[:2]):
        for key in properties:
            command.no_effect(key, f"{options.formatter} has no properties")
    return text_of


def group_id(
    parser: ToolParser, options: Namespace, entries: Iterable[ConfigEntry], old_config_option: str
) -> str | None:
    """The group id, from --group or a property. Exits if the two differ, or if the group or topic
    name is empty, as happens with an unset shell variable."""
    groups = {options.group} - {None} | {entry.text for entry in entries if entry.key == "group.id"}
    for name, values in {"group": groups, "topic": {options.topic}}.items():
        if "" in values:
            parser.fail(f"The {name} should not be an empty string.")
    if len(groups) > 1:
        parser.fail(
            "The group ids provided in different places (directly using '--group', via "
            f"'--consumer-property', or via '--{old_config_option}') do not match. Detected "
            f"group ids: {', '.join(repr(group) for group in sorted(groups))}"
        )
    return next(iter(groups), None)


class ConsumerLoop(ABC, Generic[Client]):
    """Prints records until there are enough or no more arrive. Subclasses count them in `total`."""

    def __init__(
        self,
        client_class: Callable[[dict[str, Any]], Client],
        settings: dict[str, Any],
        options: Namespace,
        text_of: Callable[[Message], bytes],
        signals: command.Signals,
    ) -> None:
        """Create the client.

        Raises:
            ToolError: librdkafka refuses a setting.
        """
        self._errors = clients.Errors()
        self.client: Client = clients.create(
            client_class, settings, options.bootstrap_server, self._errors
        )
        self.options = options
        self.text_of = text_of
        self._signals = signals
        self.clock = SystemClock()
        self.total = 0

    @abstractmethod
    def start(self) -> None:
        """Choose topics or partitions."""

    @abstractmethod
    def poll(self, max_records: int) -> list[Message]:
        """Return at most `max_records` records and errors, or none if none arrive soon."""

    @abstractmethod
    def show(self, messages: Iterable[Message]) -> None:
        """Print records, and let the brokers know.

        Raises:
            ToolError: One cannot be read.
        """

    def run(self) -> None:
        """Print records until there are enough, or no more arrive.

        Raises:
            ToolError: A record cannot be read.
        """
        limit = self.options.max_messages
        try:
            self.start()
            while limit in (None, -1) or self.total < limit:
                left = sys.maxsize if limit in (None, -1) else limit - self.total
                messages = self._receive(left)
                if not messages:
                    return
                self.show(messages)
        except BrokenPipeError:
            command.discard_output()
            command.print_stderr("Unable to write to standard out, closing consumer.")
        finally:
            with self._signals.postponed():
                self.client.close()
                command.print_stderr(f"Processed a total of {self.total} messages")
                if self.options.enable_systest_events:
                    say("shutdown_complete")

    def _receive(self, max_records: int) -> list[Message]:
        """Wait for records. The list is empty if an error or --timeout-ms stops the tool."""
        limit = self.options.timeout_ms
        began_ms = self.clock.monotonic_ms()
        while limit is None or limit < 0 or self.clock.monotonic_ms() - began_ms <= limit:
            try:
                with self._signals.postponed():
                    records = records_of(self.poll(max_records))
                self._errors.check()
            except KafkaException as error:  # The group is of another kind, for instance.
                return _stop(clients.text_of(error.args[0]))
            except ToolError as error:
                return _stop(str(error))
            if records:
                return records
        return _stop("org.apache.kafka.common.errors.TimeoutException")


def records_of(messages: Iterable[Message]) -> list[Message]:
    """The messages that are records.

    Raises:
        ToolError: One of the messages is an error that stops the consumer.
    """
    records = []
    for message in messages:
        failure = message.error()
        if failure is None:
            records.append(message)
        elif not _is_transient(failure):
            raise ToolError(clients.text_of(failure))
    return records


def _stop(reason: str) -> list[Message]:
    command.log("ERROR", "Error processing message, terminating consumer process:")
    command.print_stderr(reason)
    return []


def _is_transient(error: KafkaError) -> bool:
    """Whether the consumer should continue after this error, as it does while the topic does not
    exist yet."""
    return error.retriable() or error.name() in (
        "UNKNOWN_TOPIC_OR_PART",
        "_UNKNOWN_TOPIC",
        "_UNKNOWN_PARTITION",
    )
