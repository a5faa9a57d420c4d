"""`kafka-console-producer`: produce each line of standard input as a record."""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence

from klamm.config.sources import ConfigEntry
from klamm_tools.kafka_cli import client_options, command, line_reader
from klamm_tools.kafka_cli.client_options import Renamed
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, attribute, is_set
from klamm_tools.kafka_cli.output import say
from klamm_tools.kafka_cli.topic_producer import TopicProducer
from klamm_tools.piped_lines import read_lines

LINE_BYTES_MAX = 100 * 1024 * 1024
"""The default of a broker's socket.request.max.bytes."""

LINE_READER = "LineMessageReader"
"""The Java class of Kafka's that `line_reader` replaces."""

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
    "max-memory-bytes": ("buffer.memory", "The memory for records waiting to be sent, in bytes."),
    "batch-size": ("batch.size", "The size of a batch in bytes."),
    "max-partition-memory-bytes": ("batch.size", "Deprecated alias of --batch-size."),
    "metadata-expiry-ms": (
        "metadata.max.age.ms",
        "The interval at which metadata is refreshed, in ms.",
    ),
    "max-block-ms": ("max.block.ms", "How long to wait for a topic's metadata, in ms."),
}
"""Options that each set one client property."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    reader = line_reader.LineReader(
        client_options.tool_properties(
            options.reader_config, options.reader_property, line_reader.PROPERTIES
        )
    )
    entries = _client_properties(options)
    servers = options.bootstrap_server
    with (
        command.Signals() as signals,
        TopicProducer(
            entries, servers, options.topic, signals, is_synchronous=options.sync
        ) as producer,
    ):
        if not options.sync:
            producer.log_in_background()
        for record in reader.records(line_reader.split_lines(_input())):
            producer.send(record)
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
    parser.add_properties("command-property", "A producer property.")
    parser.add_properties("reader-property", f"{', '.join(line_reader.PROPERTIES)}.")
    add("--reader-config", metavar="FILE", help="A file with properties for --reader-property.")
    add("--line-reader", metavar="CLASS", default=LINE_READER, help=f"Only {LINE_READER}.")
    parser.add_properties("producer-property", "Deprecated alias of --command-property.")
    parser.add_properties("property", "Deprecated alias of --reader-property.")
    add(
        "--producer.config",
        dest="producer_config",
        metavar="FILE",
        help="Deprecated alias of --command-config.",
    )
    return parser


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = _parser()
    options = parser.parse(arguments)
    parser.require(options, "topic")
    client_options.use_new_names(parser, options, _RENAMED, warning="Warning:")
    if is_set(options, "max-partition-memory-bytes"):
        say(
            "Warning: --max-partition-memory-bytes is deprecated and will be removed in Apache "
            "Kafka 5.0. Use --batch-size instead."
        )
    parser.warn_with(options, "max-partition-memory-bytes", "batch-size")
    parser.warn_with(options, "sync", "timeout")
    if not (options.bootstrap_server or "").strip():
        parser.fail("Error while validating the bootstrap address")
    if options.line_reader.rpartition(".")[2] != LINE_READER:
        raise ToolError(
            f"{options.line_reader} is not supported by Klamm's kafka-console-producer, which "
            "cannot load Java classes."
        )
    return options


def _client_properties(options: Namespace) -> list[ConfigEntry]:
    """The properties of the producer. Options override them, as in Kafka's tool."""
    option_entries = [
        ConfigEntry(key, str(getattr(options, attribute(name))), f"--{name}")
        for name, (key, _) in _CLIENT_OPTIONS.items()
        if getattr(options, attribute(name)) is not None
    ]
    if options.compression_codec is not None:
        codec = options.compression_codec or "gzip"
        option_entries.append(ConfigEntry("compression.type", codec, "--compression-codec"))
    return [
        ConfigEntry("client.id", "console-producer", ""),
        *client_options.client_properties(options),
        *option_entries,
    ]


def _input() -> Iterator[bytes]:
    """Yield the lines of standard input, with a prompt for each if a person is typing them."""
    is_typed = sys.stdin.isatty() and sys.stdout.isatty()
    return read_lines(_prompt if is_typed else sys.stdin.buffer.readline, LINE_BYTES_MAX)


def _prompt(bytes_max: int) -> bytes:
    say(">", end="", flush=True)
    return sys.stdin.buffer.readline(bytes_max)
