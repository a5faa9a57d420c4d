"""`kafka-producer-perf-test`: produce generated records, and print throughput and latency."""

import re
import time
import uuid
from argparse import Namespace
from array import array
from collections.abc import Callable, Iterator, Sequence
from itertools import count, repeat
from pathlib import Path
from random import Random

from confluent_kafka import KafkaException, Message

from klamm.common import text_files
from klamm.config.sources import ConfigEntry
from klamm_tools.kafka_cli import client_options, clients, command, files
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.line_reader import Record
from klamm_tools.kafka_cli.options import SubcommandParser, attribute, is_set
from klamm_tools.kafka_cli.output import say
from klamm_tools.kafka_cli.topic_producer import POLL_S, TopicProducer

BYTES_PER_MB = 1024 * 1024
SAMPLES_MAX = 500_000
"""About this many latencies are kept for the percentiles."""
TRANSACTION_MS = 3_000

_CAPITALS = bytes(ord("A") + byte % 26 for byte in range(256))
_RENAMED = (("producer-props", "command-property"), ("producer.config", "command-config"))


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = _parser()
    if not arguments:
        parser.print_help()
        return 0
    options = parser.parse_args(arguments)
    _check_options(parser, options)
    entries = _properties(options)
    properties = {entry.key: entry.text for entry in entries}
    servers = options.bootstrap_server or properties.get("bootstrap.servers")
    if servers is None:
        raise ToolError("--bootstrap-server is required.")
    records = _records(options, Random(options.random_seed))
    with (
        command.Signals() as signals,
        TopicProducer(entries, servers, options.topic, signals) as topic_producer,
    ):
        test = _PerfTest(options, topic_producer, is_transactional="transactional.id" in properties)
        try:
            test.run(records)
        except KafkaException as error:
            raise ToolError(clients.text_of(error.args[0])) from error
    test.print_totals()
    return 0


def _parser() -> SubcommandParser:
    parser = SubcommandParser(
        "kafka-producer-perf-test",
        description="This tool is used to verify the producer performance.",
        epilog="Example: kafka-producer-perf-test --bootstrap-server localhost:9092 --topic load "
        "--num-records 100000 --record-size 100 --throughput -1",
    )
    add = parser.add_argument

    def number(name: str, text: str, default: int | None = None) -> None:
        add(f"--{name}", type=int, default=default, metavar="N", help=text)

    add("--bootstrap-server", metavar="HOST:PORT,…", help="The brokers to connect to.")
    add("--topic", required=True, help="REQUIRED: The topic.")
    add(
        "--num-records",
        type=int,
        required=True,
        metavar="N",
        help="REQUIRED: The number of records to produce.",
    )
    text = "REQUIRED: The maximum number of records per second; -1 for no limit."
    add("--throughput", type=float, required=True, metavar="N", help=text)
    payload = parser.add_mutually_exclusive_group(required=True).add_argument
    payload(
        "--record-size",
        type=int,
        metavar="BYTES",
        help="Send values of this size, made of random capital letters.",
    )
    payload("--payload-file", metavar="FILE", help="Send values chosen at random from a text file.")
    payload("--payload-monotonic", action="store_true", help="Send the values 0, 1, 2, …")
    add("--payload-delimiter", metavar="REGEX", help="Separates the file's values. [default: \\n]")
    text = "none, range for the keys 0, 1, 2, … in turn, or random. [default: none]"
    add("--key-distribution", type=str.lower, choices=("none", "range", "random"), help=text)
    number("record-key-range", "The number of distinct keys.")
    number("random-seed", "The seed for random keys and values. [default: 0]", 0)
    number("warmup-records", "Print a second summary without the first N records.", 0)
    number("reporting-interval", "The reporting interval, in ms. [default: 5000]", 5_000)
    add("--transactional-id", metavar="ID", help="Produce in transactions, with this id.")
    number("transaction-duration-ms", "Produce in transactions of this length. [default: 3000]")
    add(
        "--print-metrics",
        action="store_true",
        help="Has no effect: these metrics exist only in the Java client.",
    )
    add("--command-config", metavar="FILE", help="Producer properties.")
    for name, text in (
        ("--command-property", "Producer properties."),
        ("--producer-props", "Deprecated alias of --command-property."),
    ):
        add(name, nargs="+", action="extend", metavar="KEY=VALUE", help=text)
    text = "Deprecated alias of --command-config."
    add("--producer.config", dest="producer_config", metavar="FILE", help=text)
    return parser


def _check_options(parser: SubcommandParser, options: Namespace) -> None:
    """Exit if options are wrong. Moves the values of old options to the new ones."""
    for name in (
        "num-records",
        "record-size",
        "transaction-duration-ms",
        "reporting-interval",
        "record-key-range",
    ):
        if is_set(options, name) and getattr(options, attribute(name)) <= 0:
            parser.error(f"--{name} should be greater than zero.")
    if options.warmup_records >= options.num_records:
        parser.error(
            "The value for --warmup-records must be strictly fewer than the number of records in "
            "the test, --num-records."
        )
    if not options.throughput:
        parser.error("--throughput 0 would send nothing. Use -1 for no limit.")
    has_keys = options.key_distribution in ("range", "random")
    if has_keys and options.record_key_range is None:
        parser.error(
            "--record-key-range is required when --key-distribution is 'range' or 'random'."
        )
    if not has_keys and options.record_key_range is not None:
        parser.error(
            "--key-distribution must be 'range' or 'random' when --record-key-range is specified."
        )
    for old, new in _RENAMED:
        if is_set(options, old):
            if is_set(options, new):
                parser.error(f"--{new} and --{old} cannot be specified together.")
            say(
                f"Option --{old} has been deprecated and will be removed in a future version. Use "
                f"--{new} instead."
            )
            setattr(options, attribute(new), getattr(options, attribute(old)))
    for text in options.command_property or ():
        if "=" not in text:
            parser.error(f"Invalid property: {text}")
    if options.print_metrics:
        command.no_effect("--print-metrics", clients.NO_METRICS)
    if options.payload_delimiter is not None and options.payload_file is None:
        command.no_effect("--payload-delimiter", "it requires --payload-file")


def _properties(options: Namespace) -> list[ConfigEntry]:
    entries = [
        ConfigEntry("client.id", "perf-producer-client", ""),
        *client_options.client_properties(options),
    ]
    if options.transactional_id is not None:
        return [*entries, ConfigEntry("transactional.id", options.transactional_id, "")]
    if options.transaction_duration_ms is not None:
        return [
            ConfigEntry("transactional.id", f"performance-producer-{uuid.uuid4()}", ""),
            *entries,
        ]
    return entries


def _records(options: Namespace, random: Random) -> Iterator[Record]:
    """The records to send.

    Raises:
        ToolError: The file of payloads cannot be used.
    """
    values: Iterator[bytes]
    if options.payload_file is not None:
        payloads = _read_payloads(options.payload_file, options.payload_delimiter or "\n")
        values = (random.choice(payloads) for _ in count())
    elif options.payload_monotonic:
        values = (b"%d" % number for number in count())
    elif options.record_size > files.DATA_BYTES_MAX:
        raise ToolError(f"--record-size must be at most {files.DATA_BYTES_MAX:,}")
    else:
        values = (random.randbytes(options.record_size).translate(_CAPITALS) for _ in count())
    keys: Iterator[bytes | None] = repeat(None)
    if options.key_distribution == "range":
        keys = (b"%d" % (number % options.record_key_range) for number in count())
    elif options.key_distribution == "random":
        keys = (b"%d" % random.randrange(options.record_key_range) for _ in count())
    return (Record(next(keys), next(values), []) for _ in range(options.num_records))


def _read_payloads(path: str, delimiter: str) -> list[bytes]:
    say(f"Reading payloads from: {Path(path).absolute()}")
    try:
        text = text_files.decode(text_files.read_bytes(path, files.DATA_BYTES_MAX))
        payloads = re.split(delimiter, re.sub(r"\r\n?", "\n", text))
    except OSError as error:
        raise ToolError(f"Cannot read {path}: {error.strerror}") from error
    except re.error as error:
        raise ToolError(f"--payload-delimiter is an invalid regex: {error}") from None
    if not payloads[-1]:  # After the last delimiter.
        payloads.pop()
    if not payloads:
        raise ToolError("File does not exist or empty file provided.")
    say(f"Number of records read: {len(payloads)}")
    return [(payload or "").encode() for payload in payloads]


class Stats:
    """Counts acknowledged records. Times are those of `time.monotonic`."""

    def __init__(self, began_s: float, records: int = 0) -> None:
        """`records`: how many are expected, if percentiles are needed."""
        self.began_s = began_s
        self.count = 0
        self._bytes = 0
        self._total_ms = self._max_ms = 0.0
        self._sampling = max(records // SAMPLES_MAX, 1) if records else None
        self._samples = array("d")

    def add(self, latency_ms: float, size: int) -> None:
        """Count a record, whose value has `size` bytes."""
        if self._sampling and self.count % self._sampling == 0:
            self._samples.append(latency_ms)
        self.count += 1
        self._bytes += size
        self._total_ms += latency_ms
        if latency_ms > self._max_ms:
            self._max_ms = latency_ms

    def progress(self, now_s: float) -> str:
        """The line for one reporting interval."""
        rate, mb_rate, mean_ms = self._means(now_s)
        return (
            f"{self.count} records sent, {rate:.1f} records/sec ({mb_rate:.2f} MB/sec), "
            f"{mean_ms:.1f} ms avg latency, {self._max_ms:.1f} ms max latency."
        )

    def summary(self, now_s: float, kind: str = "records") -> str:
        """The last line, with percentiles."""
        rate, mb_rate, mean_ms = self._means(now_s)
        samples = sorted(self._samples) or [0.0]
        percentiles = ", ".join(
            f"{int(samples[int(percent / 100 * len(samples))])} ms {percent}th"
            for percent in (50, 95, 99, 99.9)
        )
        return (
            f"{self.count} {kind} sent, {rate:f} records/sec ({mb_rate:.2f} MB/sec), "
            f"{mean_ms:.2f} ms avg latency, {self._max_ms:.2f} ms max latency, {percentiles}."
        )

    def _means(self, now_s: float) -> tuple[float, float, float]:
        elapsed_s = max(now_s - self.began_s, 0.001)
        mean_ms = self._total_ms / max(self.count, 1)
        return self.count / elapsed_s, self._bytes / BYTES_PER_MB / elapsed_s, mean_ms


class _PerfTest:
    """Sends the records, and prints a line at each reporting interval."""

    def __init__(
        self, options: Namespace, topic_producer: TopicProducer, *, is_transactional: bool
    ) -> None:
        self._options = options
        self._topic_producer = topic_producer
        self._is_transactional = is_transactional
        self._transaction_began_s: float | None = None
        """When the open transaction began."""
        self._total = self._window = Stats(0)
        self._steady: Stats | None = None

    def run(self, records: Iterator[Record]) -> None:
        """Send the records, and print the statistics.

        Raises:
            KafkaException: A transaction has failed. And the errors of `TopicProducer.send`.
        """
        options = self._options
        topic_producer = self._topic_producer
        if self._is_transactional:
            topic_producer.wait_for(topic_producer.producer.init_transactions)
        if options.warmup_records > 0:
            say(
                f"Warmup first {options.warmup_records} records. Steady state results will print "
                "after the complete test summary."
            )
        began_s = time.monotonic()
        self._total = Stats(began_s, options.num_records)
        self._window = Stats(began_s)
        on_success = self._success_callback(None)
        transaction_s = (options.transaction_duration_ms or TRANSACTION_MS) / 1_000
        for number, record in enumerate(records):
            if number == options.warmup_records > 0:
                self._steady = Stats(time.monotonic(), options.num_records - number)
                on_success = self._success_callback(self._steady)
            while (early_s := began_s + number / options.throughput - time.monotonic()) > 0:
                topic_producer.poll(min(early_s, POLL_S))
            if self._is_transactional and self._transaction_began_s is None:
                topic_producer.producer.begin_transaction()
                self._transaction_began_s = time.monotonic()
            topic_producer.send(record, on_success)
            topic_producer.poll(0)
            if (
                self._transaction_began_s
                and time.monotonic() - self._transaction_began_s >= transaction_s
            ):
                self._commit()
        if self._transaction_began_s is not None:
            self._commit()

    def print_totals(self) -> None:
        """Call this when all records have their results."""
        now_s = time.monotonic()
        say(self._total.summary(now_s))
        if self._steady is not None:
            say(self._steady.summary(now_s, "steady state records"))

    def _commit(self) -> None:
        self._topic_producer.flush()
        self._topic_producer.wait_for(self._topic_producer.producer.commit_transaction)
        self._transaction_began_s = None

    def _success_callback(self, steady: Stats | None) -> Callable[[Message], None]:
        interval_s = self._options.reporting_interval / 1_000

        def on_success(message: Message) -> None:
            latency_ms = (message.latency() or 0) * 1_000
            size = len(message)
            self._total.add(latency_ms, size)
            self._window.add(latency_ms, size)
            if steady is not None:
                steady.add(latency_ms, size)
            if (now_s := time.monotonic()) - self._window.began_s >= interval_s:
                if steady is not None and steady.count <= self._window.count:
                    say("In steady state.")
                say(self._window.progress(now_s), flush=True)
                self._window = Stats(now_s)

        return on_success
