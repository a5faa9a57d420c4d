"""`klamm produce` and `klamm consume`, which write and read records from the terminal."""

import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm_tools.cli import output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import (
    Output,
    OutputOption,
)
from klamm_tools.piped_lines import read_lines
from klamm_tools.terminal import record_writer

if TYPE_CHECKING:
    from confluent_kafka import Message

    from klamm.storage.records import Record
    from klamm_tools.admin_client.producer_consumer import Produced
    from klamm_tools.cli.partition_files import PartitionFiles

LINE_BYTES_MAX = 1_000_000
"""Below the default of max.message.bytes."""

STORED_BYTES_MAX = 1_000_000_000
"""The most that librdkafka allows. For records from a log, only the topic's own limit should
apply."""


def add_to(app: typer.Typer) -> None:
    """Add the commands to the top level."""
    app.command("produce")(produce)
    app.command("consume")(consume)


FromLogOption = Annotated[
    Path | None,
    typer.Option(
        "--from-log",
        metavar="DIR",
        help=(
            "Produce the records in this partition directory (for example, a stray partition) "
            "with their keys, headers and timestamps, instead of reading standard input. Deleted "
            "and damaged records are skipped, as are those of aborted or open transactions."
        ),
    ),
]


@pass_connection
def produce(
    connection: Connection,
    topic: str,
    key_separator: Annotated[
        str | None,
        typer.Option(
            "--key-separator", "-K", help="Split each line into key and value at this text."
        ),
    ] = None,
    acks: Annotated[
        str, typer.Option("--acks", help="The acknowledgements to wait for: all, 1 or 0.")
    ] = "all",
    partition: Annotated[
        int | None, typer.Option("--partition", min=0, help="The partition. [default: by key]")
    ] = None,
    compression: Annotated[
        str,
        typer.Option("--compression", help="The codec: none, gzip, snappy, lz4 or zstd."),
    ] = "none",
    from_log: FromLogOption = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Produce each line of standard input as a record, and wait for the acknowledgements.

    \b
    seq 1000 | klamm produce numbers
    echo 'alice:3 apples' | klamm produce orders --key-separator :
    klamm produce orders --partition 3 --from-log data/orders-3.0-stray
    """
    _check_choice("--acks", acks, ("all", "-1", "1", "0"))
    _check_choice("--compression", compression, ("none", "gzip", "snappy", "lz4", "zstd"))
    if from_log is not None and key_separator is not None:
        raise typer.BadParameter("--from-log and --key-separator are mutually exclusive")
    servers, security = connection.for_librdkafka()

    from klamm_tools.admin_client import producer_consumer
    from klamm_tools.admin_client.librdkafka import producer_settings_of
    from klamm_tools.cli.partition_files import PartitionFiles

    timeout_ms = str(connection.timeout_ms)
    properties = {"acks": acks, "compression.type": compression, "delivery.timeout.ms": timeout_ms}
    config = producer_consumer.client_config(servers, security, **producer_settings_of(properties))
    records: Iterable[tuple[bytes | None, bytes] | Record]
    files = None if from_log is None else PartitionFiles(from_log)
    if files is None:
        records = _records(read_lines(sys.stdin.buffer.readline, LINE_BYTES_MAX), key_separator)
    else:
        records = files.records()
        config["message.max.bytes"] = STORED_BYTES_MAX
    timeout_s = connection.timeout_s + 1
    produced = producer_consumer.produce(config, topic, records, partition, timeout_s)
    _report(topic, produced, files, format_)
    if produced.why is not None:
        raise produced.why
    if produced.failed:
        raise typer.Exit(1)


def _report(
    topic: str, produced: "Produced", files: "PartitionFiles | None", format_: Output
) -> None:
    if format_ is Output.JSON:
        counts = {"acknowledged": produced.acknowledged, "failed": produced.failed}
        output.write_json({"topic": topic, **counts, **(_left_out_json(files) if files else {})})
    else:
        if files is not None:
            _note_left_out(files)
        output.note(f"{produced.acknowledged} acknowledged, {produced.failed} failed.")


def _left_out_json(files: "PartitionFiles") -> dict[str, Any]:
    parts = [
        {"start_offset": part.start, "end_offset": part.end, "reason": part.reason}
        for part in files.skipped_ranges()
    ]
    return {"log_start_offset": files.log_start_offset, "left_out": parts}


def _note_left_out(files: "PartitionFiles") -> None:
    if files.log_start_offset:
        output.note(f"Left out offsets before {files.log_start_offset}: they were deleted.")
    parts = files.skipped_ranges()
    for part in parts:
        output.note(f"Left out {part}.")
    if parts:
        output.note("If the topic is compacted, old or deleted values may have reappeared.")


@pass_connection
def consume(
    connection: Connection,
    topic: str,
    from_beginning: Annotated[
        bool, typer.Option("--from-beginning", help="Start from the oldest record.")
    ] = False,
    max_messages: Annotated[
        int | None,
        typer.Option("--max-messages", "-n", min=1, help="Exit after this many records."),
    ] = None,
    group: Annotated[
        str | None,
        typer.Option(
            "--group",
            help="The consumer group to join. Consumption resumes from its committed offsets.",
        ),
    ] = None,
    partition: Annotated[
        int | None, typer.Option("--partition", min=0, help="The partition.")
    ] = None,
    key_separator: Annotated[
        str | None,
        typer.Option("--key-separator", "-K", help="Also print keys, followed by this separator."),
    ] = None,
    timeout_s: Annotated[
        float | None,
        typer.Option("--timeout", min=0.1, help="Exit after this many seconds without records."),
    ] = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Consume records and print one per line, until Ctrl-C.

    With --timeout, it exits with status 3 if it cannot read all partitions to their ends.

    \b
    klamm consume orders --from-beginning --max-messages 10
    klamm consume orders --from-beginning --timeout 2 -o json
    klamm consume orders --group billing
    """
    if group is not None and partition is not None:
        raise typer.BadParameter("--partition and --group are mutually exclusive")
    from klamm_tools.admin_client import producer_consumer

    messages = producer_consumer.consume(
        producer_consumer.client_config(*connection.for_librdkafka()),
        topic,
        partition,
        from_beginning=from_beginning,
        timeout_s=max(connection.timeout_s, timeout_s or 0),
        group=group,
        idle_s=timeout_s,
    )
    write = record_writer()
    for count, message in enumerate(messages, start=1):
        if format_ is Output.JSON:
            output.write_json_line(_message_json(message))
        else:
            write(_line(message, key_separator))
            sys.stdout.buffer.flush()
        if count == max_messages:
            return


def _records(
    lines: Iterable[bytes], key_separator: str | None
) -> Iterator[tuple[bytes | None, bytes]]:
    """The key and value of each line. A line without the separator has no key."""
    separator = None if key_separator is None else key_separator.encode()
    for line in lines:
        text = line.rstrip(b"\r\n")
        if separator is not None and separator in text:
            key, _, value = text.partition(separator)
            yield key, value
        else:
            yield None, text


def _line(message: "Message", key_separator: str | None) -> bytes:
    key = b"" if key_separator is None else (message.key() or b"") + key_separator.encode()
    return key + (message.value() or b"") + b"\n"


def _message_json(message: "Message") -> dict[str, Any]:
    return {
        "topic": message.topic(),
        "partition": message.partition(),
        "offset": message.offset(),
        "timestamp_ms": message.timestamp()[1],
        "key": _text(message.key()),
        "value": _text(message.value()),
        "headers": _headers_json(message),
    }


def _headers_json(message: "Message") -> list[list[str | None]] | None:
    from klamm_tools.admin_client.librdkafka import headers_of

    headers = headers_of(message)
    if headers is None:
        output.note(
            f"Left out the headers at offset {message.offset()} of {message.topic()}-"
            f"{message.partition()}: one of their names is not UTF-8."
        )
        return None
    return [[name, _text(value)] for name, value in headers]


def _text(value: bytes | str | None) -> str | None:
    return value.decode(errors="replace") if isinstance(value, bytes) else value


def _check_choice(option: str, value: str, allowed: tuple[str, ...]) -> None:
    if value not in allowed:
        raise typer.BadParameter(f"{option} must be one of {', '.join(allowed)}, got {value!r}")
