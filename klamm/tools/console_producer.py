"""`kafka-console-producer`: produce each line of standard input as a record."""

import sys
import threading
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from typing import Any, Self

from confluent_kafka import KafkaError, KafkaException, Message, Producer

from klamm.admin.librdkafka import producer_settings
from klamm.common.config.sources import Given
from klamm.tools import client_options, clients, command, lines
from klamm.tools.client_options import Renamed
from klamm.tools.command import ToolError
from klamm.tools.lines import Record
from klamm.tools.options import ToolParser, attribute, is_set

LINE_READER = "LineMessageReader"
"""The one of Kafka's Java classes that `lines` replaces."""

POLL_S = 0.2
SILENCE_S = 2.0
"""How long to wait for the next acknowledgement after Ctrl-C."""
FULL_PAUSE_S = 0.01
"""How long to wait when librdkafka's queue is full."""

_RENAMED = (
    Renamed("producer-property", "command-property"),
    Renamed("producer.config", "command-config"),
    Renamed("property", "reader-property"),
)
_CLIENT_OPTIONS = {
    "timeout": (
        "linger.ms",
        "The linger time: how long a record waits for more records to fill its batch, in ms.",
    ),
    "request-required-acks": ("acks", "The acknowledgements to wait for: all, 1 or 0."),
    "request-timeout-ms": (
        "request.timeout.ms",
        "The request timeout: how long a broker may wait for followers, in ms.",
    ),
    "message-send-max-retries": ("retries", "The maximum number of retries of a request."),
    "retry-backoff-ms": ("retry.backoff.ms", "The backoff before a retry, in ms."),
    "socket-buffer-size": ("send.buffer.bytes", "The size of the socket's send buffer, in bytes."),
    "max-memory-bytes": ("buffer.memory", "The memory for records that wait to be sent, in bytes."),
    "batch-size": ("batch.size", "The size of a batch in bytes."),
    "max-partition-memory-bytes": ("batch.size", "The old name of --batch-size."),
    "metadata-expiry-ms": (
        "metadata.max.age.ms",
        "The interval at which metadata is refreshed, in ms.",
    ),
    "max-block-ms": ("max.block.ms", "How long to wait for a topic's metadata, in ms."),
}
"""Options for one client property each."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    reader = lines.LineReader(
        client_options.tool_properties(options.reader_config, options.reader_property)
    )
    settings = producer_settings(_client_properties(options))
    with command.Signals() as signals, _Sending(settings, options, signals) as sending:
        for record in reader.records(lines.split_lines(_input())):
            sending.send(record)
    return 0


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-console-producer",
        "This tool helps to read data from standard input and publish it to Kafka.",
    )
    parser.add_connection()
    add = parser.add_argument
    add("--topic", help="REQUIRED: The topic.")
    add("--sync", action="store_true", help="Wait for each record before reading the next.")
    add(
        "--compression-codec",
        nargs="?",
        const="gzip",
        metavar="CODEC",
        help="none, gzip, snappy, lz4 or zstd. Without a value, gzip.",
    )
    for name, (_, text) in _CLIENT_OPTIONS.items():
        kind = str if name == "request-required-acks" else int
        add(f"--{name}", type=kind, metavar="N", help=text)
    parser.add_properties("command-property", "A property of the producer.")
    parser.add_properties(
        "reader-property",
        "parse.key, key.separator, parse.headers, headers.delimiter, headers.separator, "
        "headers.key.separator, null.marker, ignore.error.",
    )
    add("--reader-config", metavar="FILE", help="A file with properties for --reader-property.")
    add("--line-reader", metavar="CLASS", default=LINE_READER, help=f"Only {LINE_READER}.")
    parser.add_properties("producer-property", "The old name of --command-property.")
    parser.add_properties("property", "The old name of --reader-property.")
    add(
        "--producer.config",
        dest="producer_config",
        metavar="FILE",
        help="The old name of --command-config.",
    )
    return parser


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = _parser()
    options = parser.parse(arguments)
    parser.require(options, "topic")
    client_options.use_new_names(parser, options, _RENAMED, warning="Warning:")
    if is_set(options, "max-partition-memory-bytes"):
        print(
            "Warning: --max-partition-memory-bytes is deprecated and will be removed in Apache "
            "Kafka 5.0. Use --batch-size instead."
        )
    if not (options.bootstrap_server or "").strip():
        parser.fail("Error while validating the bootstrap address")
    if options.line_reader.rpartition(".")[2] != LINE_READER:
        raise ToolError(
            f"{options.line_reader} is not supported by Klamm's kafka-console-producer, which "
            "cannot load Java classes."
        )
    return options


def _client_properties(options: Namespace) -> list[Given]:
    """The properties of the producer. Options override them, as in Kafka's tool."""
    of_options = [
        Given(key, str(getattr(options, attribute(name))), f"--{name}")
        for name, (key, _) in _CLIENT_OPTIONS.items()
        if getattr(options, attribute(name)) is not None
    ]
    codec = Given("compression.type", options.compression_codec or "none", "--compression-codec")
    return [
        Given("client.id", "console-producer", ""),
        *client_options.client_properties(options),
        *of_options,
        codec,
    ]


def _input() -> Iterator[bytes]:
    """The lines of standard input, with a prompt for each if a person types them."""
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        yield from sys.stdin.buffer
        return
    while True:
        print(">", end="", flush=True)
        line = sys.stdin.buffer.readline()
        if not line:
            return
        yield line


class _Sending:
    """A producer. Logs errors also while this process waits for input, and sends what is left at
    the end."""

    def __init__(
        self, settings: dict[str, Any], options: Namespace, signals: command.Signals
    ) -> None:
        """Raises: ToolError: librdkafka refuses a setting."""
        self._signals = signals
        self._topic = options.topic
        self._is_synchronous = options.sync
        self._failure: str | None = None
        """Of the last record that could not be sent."""
        self._errors = clients.Errors()
        own = {"on_delivery": self._on_delivery, "delivery.report.only.error": True}
        self._producer: Producer = clients.create(
            Producer, {**settings, **own}, options.bootstrap_server, self._errors
        )
        self._is_done = threading.Event()
        self._callbacks = threading.Thread(target=self._serve_callbacks, daemon=True)

    def __enter__(self) -> Self:
        if not self._is_synchronous:
            self._callbacks.start()
        return self

    def __exit__(self, *_: object) -> None:
        try:
            self._flush()
        finally:
            self._is_done.set()
            if not self._is_synchronous:
                self._callbacks.join()
        self._errors.check()

    def _flush(self) -> None:
        """Wait for the results of all records. After Ctrl-C, only as long as there are some: the
        brokers may have gone."""
        with self._signals.postponed():
            before, pauses = len(self._producer), 0
            while left := self._producer.flush(POLL_S):
                has_ended = self._signals.status is not None
                pauses = pauses + 1 if has_ended and left >= before else 0
                before = left
                if pauses * POLL_S >= SILENCE_S:
                    command.log("ERROR", f"{left} records have not been acknowledged")
                    return

    def send(self, record: Record) -> None:
        """Send a record. Logs an error, except that with --sync it raises ToolError."""
        while True:
            self._errors.check()
            try:
                self._producer.produce(
                    self._topic, record.value, record.key, headers=record.headers
                )
            except BufferError:  # librdkafka's queue is full.
                time.sleep(FULL_PAUSE_S)
                continue
            except KafkaException as error:
                self._fail(error.args[0], record.key, record.value)
            break
        if self._is_synchronous:
            self._flush()
            if self._failure is not None:
                raise ToolError(self._failure)

    def _serve_callbacks(self) -> None:
        while not self._is_done.is_set():
            self._producer.poll(POLL_S)

    def _on_delivery(self, error: KafkaError | None, message: Message) -> None:
        if error is not None:
            self._fail(error, message.key(), message.value())

    def _fail(self, error: KafkaError, key: bytes | None, value: bytes | None) -> None:
        self._failure = clients.text_of(error)
        if not self._is_synchronous:
            command.log(
                "ERROR",
                f"Error when sending message to topic {self._topic} with key: {_size(key)}, value: "
                f"{_size(value)} with error:",
            )
            command.say(self._failure)


def _size(part: bytes | None) -> str:
    return "null" if part is None else f"{len(part)} bytes"
