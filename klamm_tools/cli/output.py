"""Writes results to standard output, as a table or JSON."""

import json
import os
from collections.abc import Callable, Iterator, MutableSequence, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any, TextIO
from uuid import UUID

import typer

from klamm.common.ids import format_uuid
from klamm_tools.terminal import printable, printable_json, printable_lines

if TYPE_CHECKING:
    from google.protobuf.message import Message

Json = dict[str, Any] | list[Any]

LAST_KNOWN = "This is a broker's last known state, which the controllers could not confirm."

_UUID_BYTES = 16

_SECRETS = frozenset({"salt", "stored_key", "server_key"})
"""Password hashes, which could be used for an attack."""


def write_json(value: Json) -> None:
    typer.echo(printable_json(json.dumps(value, indent=2, ensure_ascii=False)))


def write_json_line(value: Json) -> None:
    """Write one of several values, in one line."""
    typer.echo(printable_json(json.dumps(value, ensure_ascii=False)))


def write_table(columns: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
    """Write a table with bold headings. Long lines are not truncated, so that addresses can be
    copied."""
    # rich has tables, too, but importing them would take a tenth of the time of `klamm status`.
    from rich.cells import cell_len  # Some characters are two columns wide.

    table = [tuple(columns), *(tuple(_cell(cell) for cell in row) for row in rows)]
    widths = [max(map(cell_len, column)) for column in zip(*table, strict=True)]
    for number, row in enumerate(table):
        cells = (
            cell + " " * (width - cell_len(cell)) for cell, width in zip(row, widths, strict=True)
        )
        line = "  ".join(cells).rstrip()
        typer.echo(typer.style(line, bold=True) if number == 0 else line)


def note(sentence: str) -> None:
    """Write a message to standard error."""
    typer.echo(printable_lines(sentence), err=True)


@contextmanager
def tolerating_closed(
    stream: TextIO, on_closed: Callable[[], None] = lambda: None
) -> Iterator[None]:
    """If the block finds that nobody is reading `stream` any more, discard all further output to
    it, and call `on_closed`. For example, Ctrl-C also stops the `tee` that a command is piped
    into."""
    try:
        yield
    except BrokenPipeError:
        with open(os.devnull, "wb") as nowhere:
            os.dup2(nowhere.fileno(), stream.fileno())
        on_closed()


def time_text(at_ms: int, now: datetime) -> str:
    """The time, with the date if it was not today."""
    local_time = datetime.fromtimestamp(at_ms / 1_000).astimezone()
    return local_time.strftime(
        "%H:%M:%S.%f" if local_time.date() == now.date() else "%Y-%m-%d %H:%M:%S.%f"
    )[:-3]


def duration(ms: int) -> str:
    """A rough time, such as "90 s" or "3 min"."""
    if ms < 120_000:
        return f"{ms // 1_000} s"
    return f"{ms // 60_000} min" if ms < 7_200_000 else f"{ms // 3_600_000} h"


def size(size_bytes: float) -> str:
    """A rough size in decimal units, such as "3.1 MB"."""
    for unit, factor in ("TB", 10**12), ("GB", 10**9), ("MB", 10**6), ("kB", 10**3):
        if size_bytes >= factor:
            return f"{size_bytes / factor:.1f} {unit}"
    return f"{size_bytes:.0f} B"


def message_json(message: "Message") -> dict[str, Any]:
    """A protobuf message as JSON, with its field names.

    UUIDs have Kafka's format. Password hashes are hidden. Fields that are not set are omitted,
    except for scalars without presence.
    """
    fields: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        if field.has_presence and not message.HasField(field.name):
            continue
        value = getattr(message, field.name)
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            fields[field.name] = {key: _value_json(inner, field) for key, inner in value.items()}
        elif isinstance(value, MutableSequence):  # `is_repeated` needs protobuf 6.
            fields[field.name] = [_value_json(inner, field) for inner in value]
        else:
            fields[field.name] = _value_json(value, field)
    return fields


def _value_json(value: Any, field: Any) -> Any:
    if field.name in _SECRETS:
        return "[hidden]"
    if isinstance(value, bytes):
        return uuid_text(value)
    if field.enum_type is not None:
        by_number = field.enum_type.values_by_number
        return by_number[value].name if value in by_number else value
    if hasattr(value, "DESCRIPTOR"):
        return message_json(value)
    return value


def uuid_text(value: bytes) -> str:
    """16 bytes as a UUID in Kafka's format; others in hex."""
    return format_uuid(UUID(bytes=value)) if len(value) == _UUID_BYTES else value.hex()


def _cell(value: object) -> str:
    match value:
        case None:
            return "-"
        case bool():
            return "yes" if value else "no"
        case list() | tuple():
            text = ",".join(str(item) for item in value)
        case _:
            text = str(value)
    return printable(text)
