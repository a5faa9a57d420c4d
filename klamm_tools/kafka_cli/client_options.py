"""The console tools' options for client, reader and formatter properties.

Each kind can be given as a file, and as individual properties that override the file. Apache Kafka
4.2 renamed most of these options. The old names still work, with a warning.
"""

from argparse import Namespace
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from klamm.config.properties import read_properties
from klamm.config.sources import ConfigEntry, from_file
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.options import ToolParser, attribute, is_set
from klamm_tools.kafka_cli.output import say


class Renamed(NamedTuple):
    """An option that has two names."""

    old: str
    new: str


def use_new_names(
    parser: ToolParser, options: Namespace, renamed: Iterable[Renamed], *, warning: str
) -> None:
    """Move the values of old options to the new ones, and warn. Exits if both are set.

    `warning` is the word that precedes an old name. The two tools use different words, and list the
    names in different orders.
    """
    used = [names for names in renamed if is_set(options, names.old)]
    for names in used:
        if is_set(options, names.new):
            first, second = names if warning == "Option" else reversed(names)
            parser.fail(f"Options --{first} and --{second} cannot be specified together.")
    for old, new in used:
        say(
            f"{warning} --{old} is deprecated and will be removed in a future version. "
            f"Use --{new} instead."
        )
        setattr(options, attribute(new), getattr(options, attribute(old)))


def client_properties(options: Namespace) -> list[ConfigEntry]:
    """--command-config, then --command-property.

    Raises:
        ToolError: A file cannot be read.
    """
    path = command.command_config(options)
    file_entries = () if path is None else from_file(path, command.read_text(path))
    overrides = _pairs(options.command_property)
    return [
        *file_entries,
        *(ConfigEntry(key, value, "--command-property") for key, value in overrides.items()),
    ]


def tool_properties(
    path: str | None, pairs: Iterable[str] | None, known: Sequence[str]
) -> dict[str, str]:
    """Read the properties from a file, and then the individual ones. Warns about any that are not
    `known`.

    Raises:
        ToolError: The file cannot be read.
    """
    entries = () if path is None else read_properties(command.read_text(path))
    properties = {**{entry.key: entry.value for entry in entries}, **_pairs(pairs)}
    for key in properties:
        if key not in known:
            command.no_effect(key, f"it must be one of {', '.join(known)}")
    return properties


def _pairs(texts: Iterable[str] | None) -> dict[str, str]:
    parts = [text.partition("=") for text in texts or ()]
    return {key: value for key, _, value in parts}
