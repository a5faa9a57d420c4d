"""Generates docs/reference/kafka-commands.md."""

import sys
from argparse import Action, ArgumentParser
from contextlib import suppress
from importlib.metadata import EntryPoint, entry_points
from unittest.mock import patch

from klamm_tools.kafka_cli.options import KAFKA_VERSION

_HEAD = f"""\
# Kafka's commands

`pip install` installs these commands of Apache Kafka, rewritten in Python, so that they need no
JVM. The image also has them as `/opt/kafka/bin/kafka-topics.sh` and so on, like `apache/kafka`.

**They can hide Kafka's own commands.** Homebrew and Confluent Platform install commands with the
same names, and an active virtual environment comes first on the `PATH`. `type -a kafka-topics`
lists all of them, beginning with the one that runs. To run Kafka's own, give its full path, or
`deactivate` the environment. The scripts in Apache's archive end in `.sh`, and are not hidden.

Klamm's commands work with Klamm and with Apache Kafka. Options, output and exit status are those
of version {KAFKA_VERSION}, except that

- there are no stack traces, and log lines are only for warnings and the causes of errors,
- after a usage error, they refer to `--help` instead of printing all options,
- if a change was sent and its outcome is unknown, they say that it may have happened, and exit
  with 1,
- if they time out, or stop with work left, they say what they have done, and exit with 1,
- for `kafka-topics --delete` and `--alter`, a legal topic name means only that topic, so
  `orders.eu` does not match `orders-eu`. Real patterns, such as `orders.*`, skip internal topics,
- they write control characters in names as escapes, such as `\\n`. Records are escaped only on a
  terminal, where line breaks and tabs stay,
- they warn about options and arguments that have no effect, which Kafka's ignore silently,
- if `--describe --all-groups` gets an error for one group, they print it and describe the others,
- they cannot load Java classes, such as custom formatters and serializers,
- only `kafka-metadata-quorum`, `kafka-cluster`, `kafka-features` and `kafka-configs --alter` (but
  not for quotas, passwords and loggers) support `--bootstrap-controller`, and only with
  Klamm's controllers, because they use gRPC.

`--bootstrap-server HOST:PORT,…` selects the cluster; `:9092` stands for `localhost:9092`.
`--command-config FILE` gives the client configuration, for example for a
[secure](../how-to/secure-a-cluster.md) cluster.

Large work is done in parts, with progress on a terminal. The timeout, which is 60 s or
`default.api.timeout.ms`, restarts after each part. The group commands allow 30 s for each part, or
their `--timeout` for the whole command.

[Files](command-line.md#files-and-pipes) are read as by `klamm`.

The commands that produce and consume use librdkafka. They take the properties of Kafka's Java
clients, with the same defaults, and warn about those that librdkafka lacks. The differences are:

- A batch that is too large for a topic is not split: keep `batch.size`, 16384 by default, below the
  topic's `max.message.bytes`.
- A number beyond librdkafka's limits is replaced by the limit.
- `kafka-console-producer` has the defaults of Java's producer for `retries`, `request.timeout.ms`
  and `linger.ms`. Kafka's command sets them to 3, 1500 and 1000.
- The performance tests are limited by Python: compare their results only with each other.

[`klamm`](command-line.md) has the commands that Kafka lacks.
`kafka-server-start [-daemon] FILE [--override KEY=VALUE]…` [runs a node](../how-to/three-hosts.md).
With `-daemon` it runs in the background, and appends its output to `kafkaServer.out`, in the
directory of the environment variable `LOG_DIR`, or else in `logs` of the Python environment. Klamm
does not rotate that file.

This page is generated from `klamm_tools/kafka_cli` by `make docs`.
"""

_SHARED = {
    "--help",
    "--version",
    "--bootstrap-server",
    "--bootstrap-controller",
    "--command-config",
}
"""Options that are explained once, at the top of the page."""


def reference_markdown() -> str:
    """The page as Markdown."""
    tools = [
        entry
        for entry in entry_points(group="console_scripts")
        if entry.value.startswith("klamm_tools.kafka_cli.")
    ]
    return "\n".join([_HEAD, *map(_section, sorted(tools, key=lambda entry: entry.name))])


def _section(tool: EntryPoint) -> str:
    parser = parser_of(tool)
    parts = [f"## `{tool.name}`", str(parser.description), _table(parser)]
    for name, subcommand in _subcommands(parser).items():
        parts += [f"### `{tool.name} {name}`", _table(subcommand)]
    return "\n\n".join(filter(None, parts)) + "\n"


def parser_of(tool: EntryPoint) -> ArgumentParser:
    """The parser of a tool: the one that has to print the help."""
    parsers: list[ArgumentParser] = []
    with (
        patch.object(ArgumentParser, "print_help", lambda parser: parsers.append(parser)),
        patch.object(sys, "argv", [tool.name, "--help"]),
        suppress(SystemExit),
    ):
        tool.load()()
    return parsers[0]


def _subcommands(parser: ArgumentParser) -> dict[str, ArgumentParser]:
    found = (action.choices for action in _actions(parser) if not action.option_strings)
    return next((choices for choices in found if isinstance(choices, dict)), {})


def _table(parser: ArgumentParser) -> str:
    """The parser's own options; empty if there are none."""
    rows = [
        f"| {_names(option)} | {(option.help or '') % vars(option)} |"
        for option in _actions(parser)
        if option.option_strings and _SHARED.isdisjoint(option.option_strings)
    ]
    return "\n".join(("| option | description |", "|---|---|", *rows)) if rows else ""


def _actions(parser: ArgumentParser) -> list[Action]:
    """The options and subcommands of a parser."""
    return parser._actions  # noqa: SLF001 - argparse has no public name for them


def _names(option: Action) -> str:
    names = ", ".join(option.option_strings)
    if option.nargs == 0:
        return f"`{names}`"
    value = option.metavar or option.dest.upper()
    return f"`{names} [{value}]`" if option.nargs == "?" else f"`{names} {value}`"
