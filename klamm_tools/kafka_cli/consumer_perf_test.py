"""`kafka-consumer-perf-test`: consume a number of records, and print the throughput."""

import random
import re
import time
from argparse import Namespace
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaException, TopicPartition

from klamm.config.sources import ConfigEntry
from klamm_tools.admin_client.librdkafka import consumer_settings
from klamm_tools.kafka_cli import client_options, clients, command, consumer_loop
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, attribute, is_set
from klamm_tools.kafka_cli.output import say
from klamm_tools.kafka_cli.subscription import Subscription

BYTES_PER_MB = 1024 * 1024
BATCH_MAX = 500
"""Records of one poll, as with Java's `max.poll.records`."""
RANDOM_GROUP_IDS = 100_000
"""The number of group ids for consumers without --group."""
TIMEOUT_MS = 10_000

_COLUMNS = (
    "data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, "
    "fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec"
)
_RENAMED = (("messages", "num-records"), ("consumer.config", "command-config"))
_PROPERTY_BY_OPTION = {
    "group": "group.id",
    "fetch-size": "max.partition.fetch.bytes",
    "socket-buffer-size": "receive.buffer.bytes",
}
_DATE_PART = re.compile(r"'([^']*)'|([A-Za-z])\2*")
_DATE_LETTERS = {
    "yyyy": "%Y",
    "yy": "%y",
    "MM": "%m",
    "MMM": "%b",
    "dd": "%d",
    "EEE": "%a",
    "HH": "%H",
    "hh": "%I",
    "a": "%p",
    "mm": "%M",
    "ss": "%S",
    "z": "%Z",
    "Z": "%z",
}
"""The letters of Java's SimpleDateFormat, apart from SSS for milliseconds."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    entries = _properties(options)
    settings = consumer_settings(entries, command.no_effect)
    errors = clients.Errors()
    with command.Signals() as signals:
        consumer = clients.create(Consumer, settings, options.bootstrap_server, errors)
        try:
            if not options.hide_header:
                first = "time, threadId" if options.show_detailed_stats else "start.time, end.time"
                say(f"{first}, {_COLUMNS}", flush=True)
            _PerfTest(options, consumer, entries).run(signals, errors)
        except KafkaException as error:
            raise ToolError(clients.text_of(error.args[0])) from error
        finally:
            with signals.postponed():
                consumer.close()
    return 0


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-consumer-perf-test", "This tool is used to verify the consumer performance."
    )
    parser.epilog = (
        "Example: kafka-consumer-perf-test --bootstrap-server localhost:9092 --topic load "
        "--num-records 100000"
    )
    parser.add_connection()
    add = parser.add_argument
    add("--topic", help="The topic.")
    add("--include", metavar="REGEX", help="Consume all matching topics, instead of --topic.")
    add("--num-records", type=int, metavar="N", help="REQUIRED: The number of records to consume.")
    add("--group", help="The consumer group. [default: a new one]")
    add("--from-latest", action="store_true", help="Start at the end unless offsets are committed.")
    text = f"Exit after this time without records. [default: {TIMEOUT_MS}]"
    add(
        "--timeout",
        type=int,
        nargs="?",
        const=TIMEOUT_MS,
        default=TIMEOUT_MS,
        metavar="MS",
        help=text,
    )
    add("--fetch-size", type=int, metavar="BYTES", help="The fetch size limit per partition.")
    add("--socket-buffer-size", type=int, metavar="BYTES", help="The socket receive buffer size.")
    text = "Print a line for each reporting interval, instead of a summary."
    add("--show-detailed-stats", action="store_true", help=text)
    text = "The reporting interval, in ms. [default: 5000]"
    add("--reporting-interval", type=int, metavar="MS", help=text)
    add("--hide-header", action="store_true", help="Do not print the column headers.")
    text = "The time format, as for Java's SimpleDateFormat. [default: %(default)s]"
    add("--date-format", default="yyyy-MM-dd HH:mm:ss:SSS", metavar="FORMAT", help=text)
    add(
        "--print-metrics",
        action="store_true",
        help="Has no effect: these metrics exist only in the Java client.",
    )
    parser.add_properties("command-property", "A consumer property.")
    add("--messages", type=int, metavar="N", help="Deprecated alias of --num-records.")
    text = "Deprecated alias of --command-config."
    add("--consumer.config", dest="consumer_config", metavar="FILE", help=text)
    return parser


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = _parser()
    options = parser.parse(arguments)
    parser.require(options, "bootstrap-server")
    if is_set(options, "topic") == is_set(options, "include"):
        parser.fail("Exactly one of the following arguments is required: [topic], [include]")
    if is_set(options, "messages") == is_set(options, "num-records"):
        parser.fail("Exactly one of the following arguments is required: [messages], [num-records]")
    parser.forbid(options, "consumer.config", "command-config")
    for name in ("topic", "group"):
        if getattr(options, name) == "":
            parser.fail(f"The {name} should not be an empty string.")
    if is_set(options, "reporting-interval") and options.reporting_interval <= 0:
        parser.fail("Reporting interval must be greater than 0.")
    for old, new in _RENAMED:
        if is_set(options, old):
            say(f"Warning: --{old} is deprecated. Use --{new} instead.")
            setattr(options, attribute(new), getattr(options, attribute(old)))
    format_time(options.date_format, datetime.now(UTC))
    parser.warn_without(options, {"reporting-interval": ("show-detailed-stats",)})
    if options.print_metrics:
        command.no_effect("--print-metrics", clients.NO_METRICS)
    return options


def _properties(options: Namespace) -> list[ConfigEntry]:
    """The tool's defaults, then the user's properties, then the options."""
    defaults = {
        "client.id": "perf-consumer-client",
        "group.id": f"perf-consumer-{random.randrange(RANDOM_GROUP_IDS)}",
        "auto.offset.reset": "earliest",
        "check.crcs": "false",
    }
    option_properties = {
        key: str(getattr(options, attribute(name)))
        for name, key in _PROPERTY_BY_OPTION.items()
        if is_set(options, name)
    }
    if options.from_latest:
        option_properties["auto.offset.reset"] = "latest"
    return [
        *(ConfigEntry(key, text, "") for key, text in defaults.items()),
        *client_options.client_properties(options),
        *(ConfigEntry(key, text, "") for key, text in option_properties.items()),
    ]


def format_time(pattern: str, moment: datetime) -> str:
    """Format a time with a pattern of Java's SimpleDateFormat.

    Raises:
        ToolError: The pattern has letters that are not supported.
    """

    def text_of(part: re.Match[str]) -> str:
        if part[1] is not None:
            return part[1] or "'"
        if part[0] == "SSS":
            return f"{moment.microsecond // 1_000:03}"
        if part[0] not in _DATE_LETTERS:
            known = ", ".join((*_DATE_LETTERS, "SSS"))
            raise ToolError(f"--date-format supports only {known}, got {part[0]}")
        return moment.strftime(_DATE_LETTERS[part[0]])

    return _DATE_PART.sub(text_of, pattern)


class Progress(NamedTuple):
    """What a test has done from its start up to some moment."""

    at_s: float
    """A time of `time.monotonic`."""
    records: int = 0
    size: int = 0
    """The bytes of the keys and the values."""
    rebalance_s: float = 0.0


def columns(earlier: Progress, now: Progress) -> str:
    """The totals at `now`, and the rates and times since `earlier`, in the order of the header."""
    elapsed_s, records, size, rebalance_s = (
        new - old for new, old in zip(now, earlier, strict=True)
    )
    fetch_s = max(elapsed_s - rebalance_s, 0)

    def rate(amount: float, time_s: float) -> str:
        return f"{amount / time_s if time_s > 0 else 0:.4f}"

    return (
        f"{now.size / BYTES_PER_MB:.4f}, {rate(size / BYTES_PER_MB, elapsed_s)}, {now.records}, "
        f"{rate(records, elapsed_s)}, {rebalance_s * 1_000:.0f}, {fetch_s * 1_000:.0f}, "
        f"{rate(size / BYTES_PER_MB, fetch_s)}, {rate(records, fetch_s)}"
    )


class _PerfTest:
    """Consumes the records, and prints the results."""

    def __init__(
        self, options: Namespace, consumer: Consumer, entries: Sequence[ConfigEntry]
    ) -> None:
        self._options = options
        self._began_at = self._time_text()
        self._began = Progress(time.monotonic())
        self._idle_since_s = self._began.at_s
        self._rebalance_s = 0.0
        self._partition_count = 0
        self._subscription = Subscription(
            consumer,
            {entry.key: entry.text for entry in entries},
            topic=options.topic,
            include=options.include,
            on_assign=self._on_assign,
            on_revoke=self._on_revoke,
        )

    def run(self, signals: command.Signals, errors: clients.Errors) -> None:
        """Consume until enough records have arrived, or none arrives in time.

        Raises:
            ToolError, KafkaException: The brokers refuse the consumer.
        """
        options = self._options
        interval_s = (options.reporting_interval or 5_000) / 1_000
        now = reported = self._began
        received_s = now.at_s
        while now.records < options.num_records:
            if now.at_s - received_s > options.timeout / 1_000:
                say(
                    "WARNING: Exiting before consuming the expected number of records: timeout "
                    f"({options.timeout} ms) exceeded. You can use the --timeout option to "
                    "increase the timeout."
                )
                break
            with signals.postponed():
                records = consumer_loop.records_of(self._subscription.poll(BATCH_MAX))
            errors.check()
            size = now.size + sum(len(record) + len(record.key() or b"") for record in records)
            now = Progress(time.monotonic(), now.records + len(records), size, self._rebalance_s)
            if records:
                received_s = now.at_s
            if records and options.show_detailed_stats and now.at_s - reported.at_s >= interval_s:
                say(f"{self._time_text()}, 0, {columns(reported, now)}", flush=True)
                reported = now
        if not options.show_detailed_stats:
            say(f"{self._began_at}, {self._time_text()}, {columns(self._began, now)}")

    def _time_text(self) -> str:
        return format_time(self._options.date_format, datetime.now(UTC).astimezone())

    def _on_assign(self, partitions: Sequence[TopicPartition]) -> None:
        if not self._partition_count:
            now_s = time.monotonic()
            self._rebalance_s += now_s - self._idle_since_s
            self._idle_since_s = now_s
        self._partition_count += len(partitions)

    def _on_revoke(self, partitions: Sequence[TopicPartition]) -> None:
        self._partition_count -= len(partitions)
        if not self._partition_count:
            self._idle_since_s = time.monotonic()
