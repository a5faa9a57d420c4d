"""Generates docs/reference/command-line.md."""

from collections.abc import Iterator
from typing import Any, get_args

from typer.main import get_command

from klamm_tools.cli.app import app
from klamm_tools.cli.options import (
    BootstrapOption,
    CommandConfigOption,
    ControllerOption,
    DirOption,
    OutputOption,
    TimeoutOption,
)

_SHARED = {
    get_args(option)[1].help
    for option in (
        DirOption,
        ControllerOption,
        BootstrapOption,
        CommandConfigOption,
        TimeoutOption,
        OutputOption,
    )
}
"""The help texts of options that are explained once, at the top of the page."""

_HEAD = """\
# The command line

`klamm COMMAND --help` shows the same descriptions. Results go to standard output, and messages to
standard error. This page is generated from `klamm_tools/cli` by `make docs`.

Use [Kafka's commands](kafka-commands.md) for everything else:
groups, configs, ACLs, quotas, transactions.

## Selecting a cluster

By default, commands use the local cluster that is running, or the one that was started last if none
is running. One of these options selects another:

| option | the cluster |
|---|---|
| `--dir DIR` | the local cluster in this directory |
| `--controller HOST:PORT,…` | the cluster of these controllers (gRPC) |
| `--bootstrap-server HOST:PORT,…` | the cluster of these brokers (Kafka protocol) |

If several local clusters are running, no command guesses which one you mean: each asks for `--dir`.

`--command-config FILE` gives the client configuration for a [secure](../how-to/secure-a-cluster.md)
cluster, as for Kafka's tools. It is not needed for local clusters started with `klamm up --secure`.
The variable `KLAMM_COMMAND_CONFIG` names a default file for other clusters, and for Kafka's
commands.
`--timeout SECONDS` sets the timeout. Without it, a large change to topics gets the default for each
part of its work. `--output json` (`-o json`) prints JSON instead of a table.

## Files and pipes

Nodes, commands and `klamm.client` read properties, JSON, CSV, JAAS and PEM files in the same way. A
byte-order mark selects UTF-8 or UTF-16. Without one, valid UTF-8 is UTF-8, and anything else is
Latin-1. A file with settings may have up to 1 MiB, and one with partitions, offsets or payloads
100 MiB.

Lines that are piped into a producer stay bytes. A UTF-8 mark at the very start is not stored, and a
UTF-16 mark is refused. A line may have up to 1,000,000 bytes for `klamm produce`, and 100 MiB for
`kafka-console-producer`.

Consumers write the exact bytes of records to a pipe or a file. On a terminal, they show control
characters other than line breaks and tabs as escapes. Names are always escaped.

## Exit status

| status | `klamm` | a node (`kafka-server-start`) |
|---|---|---|
| 0 | success | shut down gracefully |
| 1 | failure; the reason is on standard error | did not start, or stopped because of an error |
| 2 | usage error | usage error |
| 3 | no controller or broker can be reached, or there is no leader | |
| 130 | interrupted by Ctrl-C | interrupted during startup |

If a change was sent and its outcome is unknown, the status is 1, and the message says that it may
have been applied.

## Commands
"""


def reference_markdown() -> str:
    """The page as Markdown."""
    return "\n".join([_HEAD, *_sections(get_command(app), "klamm")])


def _sections(command: Any, path: str) -> Iterator[str]:
    """A section for each command below `command`.

    Any: typer has a private copy of Click's classes.
    """
    if hasattr(command, "commands"):
        for name in command.list_commands(None):
            yield from _sections(command.get_command(None, name), f"{path} {name}")
    else:
        yield _section(command, path)


def _section(command: Any, path: str) -> str:
    arguments = [
        parameter for parameter in command.params if parameter.param_type_name == "argument"
    ]
    own = [
        parameter
        for parameter in command.params
        if parameter.param_type_name == "option" and parameter.help not in _SHARED
    ]
    shared = [f"`{parameter.opts[0]}`" for parameter in command.params if parameter.help in _SHARED]
    usage = " ".join(
        [path, *((argument.metavar or argument.name).upper() for argument in arguments)]
    )
    parts = [f"### `{usage}`", *_paragraphs(command.help)]
    if own:
        rows = "".join(map(_row, own))
        parts.append(f"| option | default | description |\n|---|---|---|\n{rows}".rstrip())
    if shared:
        parts.append(f"Common options: {', '.join(shared)}.")
    return "\n\n".join(parts) + "\n"


def _paragraphs(text: str) -> Iterator[str]:
    """The help of a command as Markdown. `\\b` begins a paragraph whose line breaks are kept."""
    for paragraph in text.strip().split("\n\n"):
        if paragraph.startswith("\b\n"):
            yield f"```\n{paragraph[2:]}\n```"
        else:
            yield " ".join(paragraph.split())


def _row(option: Any) -> str:
    value = f" {option.metavar}" if option.metavar else ""
    names = ", ".join(f"`{flag}{value}`" for flag in (*option.opts, *option.secondary_opts))
    if option.required:
        default = "required"
    elif option.is_flag or option.default in (None, ""):
        default = ""
    else:
        default = f"`{option.default}`"
    return f"| {names} | {default} | {option.help} |\n"
