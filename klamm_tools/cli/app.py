"""The command tree, and the exit status of each kind of error."""

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from klamm.common.errors import ApiError, CommitUnknownError, KlammError, UnreachableError
from klamm.common.private_files import create_only_private_files
from klamm_tools.cli.network import Network
from klamm_tools.terminal import printable, printable_lines

FAILED = 1
UNREACHABLE = 3
INTERRUPTED = 130

_CLUSTER = "klamm_tools.cli.cluster"
_NODES = "klamm_tools.cli.nodes"
_RECORDS = "klamm_tools.cli.records"
_HISTORY = "klamm_tools.cli.history"

SECTIONS = {
    "Local cluster": {
        "up": (_CLUSTER, "Start a cluster and keep it running until Ctrl-C."),
        "down": (_CLUSTER, "Shut down the cluster gracefully."),
        "status": ("klamm_tools.cli.status", "Show whether the cluster works."),
        "events": (_HISTORY, "Show what happened, and who or what caused it."),
        "why": (_HISTORY, "Explain how a topic got its leaders, replicas and configs."),
        "console": ("klamm_tools.cli.console", "Serve the web console."),
        "verify": ("klamm_tools.cli.verify", "Check that nothing is lost while you break nodes."),
        "sweep": ("klamm_tools.cli.sweep", "Find the faults that break a test."),
        "tour": (
            "klamm_tools.cli.tour",
            "Run a demo in which leaders fail and no record is lost.",
        ),
    },
    "Local nodes": {
        "kill": (_NODES, "Kill a node (SIGKILL)."),
        "stop": (_NODES, "Shut down a node gracefully (SIGTERM)."),
        "pause": (_NODES, "Pause a node's process (SIGSTOP)."),
        "resume": (_NODES, "Resume a paused node (SIGCONT)."),
        "start": (_NODES, "Start a node that is down."),
        "restart": (_NODES, "Shut down a node gracefully, and start it again."),
        "cut": (_NODES, "Cut nodes off from the network, or heal it."),
        "logs": (_NODES, "Print a node's log."),
    },
    "Topics and records": {
        "topics": ("klamm_tools.cli.topics", "Create, list, describe, alter and delete topics."),
        "produce": (_RECORDS, "Produce one record per line of standard input."),
        "consume": (_RECORDS, "Consume records and print one per line."),
        "reassign": ("klamm_tools.cli.reassign", "Move partitions to other brokers."),
    },
    "Brokers and controllers": {
        "brokers": ("klamm_tools.cli.brokers", "List the brokers."),
        "quorum": ("klamm_tools.cli.quorum.group", "Describe and change the controller quorum."),
        "metadata": (
            "klamm_tools.cli.metadata",
            "Dump, back up and restore the cluster's metadata.",
        ),
        "config": ("klamm_tools.cli.config", "Check a node's configuration, or print all keys."),
    },
}
"""The module and the help of each command, so that `klamm --help` need not import the modules."""

COMMANDS = {name: command for section in SECTIONS.values() for name, command in section.items()}


_SHORT_HELP_MAX = 1_000
"""Longer than any first sentence of a command's help."""


class _LazyGroup(TyperGroup):
    """Imports a command's module only when the command is used."""

    def list_commands(self, ctx: Any) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        if cmd_name not in COMMANDS:
            for command in COMMANDS:  # Typer suggests one of `self.commands`.
                self.get_command(ctx, command)
            return None
        if cmd_name not in self.commands:
            module = import_module(COMMANDS[cmd_name][0])
            holder = typer.Typer(rich_markup_mode=None)
            if hasattr(module, "app"):
                holder.add_typer(module.app, name=cmd_name)
            else:
                module.add_to(holder)
            group = typer.main.get_group(holder)
            for command in getattr(group.commands.get(cmd_name), "commands", {}).values():
                command.short_help = command.get_short_help_str(
                    limit=_SHORT_HELP_MAX
                )  # Click cuts it at 45.
            self.commands.update(group.commands)
        return self.commands[cmd_name]

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, COMMANDS))
        for heading, commands in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl(
                    [(name.ljust(width), sentence) for name, (_, sentence) in commands.items()]
                )


app = typer.Typer(
    cls=_LazyGroup,
    name="klamm",
    no_args_is_help=True,
    rich_markup_mode=None,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
    help="""Klamm is a KRaft-style metadata controller that does ZooKeeper's job, plus
    Kafka-compatible brokers for it to manage, all in Python.

    \b
    klamm up                      # start three controllers and three brokers
    klamm status                  # does the cluster work?
    klamm topics create orders -p 6
    echo hello | klamm produce orders
    klamm consume orders --from-beginning
    klamm kill broker-1           # no acknowledged record is lost
    klamm down

    For everything else, use Kafka's own commands: kafka-consumer-groups, kafka-configs, …

    Commands use the local cluster unless you pass --dir, --controller or --bootstrap-server.
    Exit status: 0 success, 1 failure, 2 usage error, 3 cluster unreachable.""",
)


def _print_version(wanted: bool) -> None:
    if wanted:
        from klamm.common.data_format import FORMAT
        from klamm.telemetry import build

        typer.echo(f"klamm {build.VERSION} (build {build.DIGEST}), data format {FORMAT}")
        raise typer.Exit


@app.callback()
def _options(
    version: Annotated[
        bool,
        typer.Option(
            "--version",
            callback=_print_version,
            is_eager=True,
            help="Print the version, the build and the data format.",
        ),
    ] = False,
) -> None:
    """Options of `klamm` itself."""


def main() -> None:
    """Run the `klamm` command. Errors are printed without a traceback."""
    create_only_private_files()
    sys.exit(run())


def run(arguments: Sequence[str] | None = None, network: Network | None = None) -> int:
    """Run a command line, and return the exit status.

    Args:
        arguments: Without the program's name; None for those of the process.
        network: Replaces the network in tests.
    """
    try:
        app(args=arguments, obj=network, prog_name="klamm")
    except SystemExit as exited:
        return exited.code if isinstance(exited.code, int) else FAILED
    except UnreachableError as error:
        return _report_error(error, UNREACHABLE)
    except CommitUnknownError as error:
        return _report_error(error.with_advice(), FAILED)
    except ApiError as error:
        return _report_error(printable(f"{error.message.rstrip('.')} ({error.code.name})."), FAILED)
    except KlammError as error:
        return _report_error(error, FAILED)
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        # The reader of the output has exited, as `head` does. Python would print an error at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return FAILED
    except OSError as error:
        return _report_error(error, FAILED)
    return 0


def _report_error(error: Exception | str, status: int) -> int:
    typer.echo(printable_lines(f"klamm: {error}"), err=True)
    return status
