"""`kafka-server-stop`: sends SIGTERM to the local nodes started by `kafka-server-start`.

Like Kafka's script, it finds the nodes by their command lines and does not wait for them to exit.
Nodes started by `klamm up` are left alone.
"""

import os
import signal
from argparse import Namespace
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.common.errors import StartError
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import SubcommandParser
from klamm_tools.kafka_cli.output import say

if TYPE_CHECKING:
    from klamm.config.settings import Settings

PROCESSES = Path("/proc")


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = SubcommandParser(
        "kafka-server-stop",
        description=(
            "Stop the nodes that kafka-server-start is running on this machine. Requires Linux."
        ),
    )
    parser.add_argument(
        "--node-id", type=int, metavar="ID", help="Stop only the node with this id."
    )
    parser.add_argument(
        "--process-role",
        metavar="ROLES",
        choices=("broker", "controller", "broker,controller", "controller,broker"),
        help="Stop only nodes with exactly these process.roles.",
    )
    options = parser.parse_args(arguments)
    if not (PROCESSES / "self").exists():
        raise ToolError(
            "kafka-server-stop requires Linux: send SIGTERM to kafka-server-start instead."
        )
    has_stopped = False
    for pid in list(_selected(options)):
        try:
            os.kill(pid, signal.SIGTERM)
        except ProcessLookupError:
            continue
        except PermissionError:
            command.print_stderr(f"Process {pid} belongs to another user.")
            continue
        has_stopped = True
    if not has_stopped:
        say("No kafka server to stop")
        return command.FAILED
    return 0


def node_arguments(words: Sequence[str]) -> Sequence[str] | None:
    """Extract a node's arguments from a process's command line. Returns None if
    `kafka-server-start` did not start that process."""
    match words:
        case _, "-P", "-m", "klamm_tools.server", *arguments:
            return arguments
        case _, "-P", "-m", "klamm.run_node", "broker" | "controller", *arguments:
            is_local = "--end-with-stdin" in arguments and "--signals-to-parent" not in arguments
            return None if is_local else arguments
    return None


def _selected(options: Namespace) -> Iterator[int]:
    """The ids of the processes that the options select."""
    for process in PROCESSES.glob("[0-9]*"):
        try:
            arguments = node_arguments(_words(process / "cmdline"))
        except OSError:
            continue  # It has ended.
        if arguments is not None and _is_selected(process, arguments, options):
            yield int(process.name)


def _is_selected(process: Path, arguments: Sequence[str], options: Namespace) -> bool:
    if options.node_id is None and options.process_role is None:
        return True
    try:
        settings = _settings(process, arguments)
    except (OSError, StartError) as error:
        command.print_stderr(
            f"Skipping process {process.name}, whose configuration is unknown: {error}"
        )
        return False
    roles = set(settings.members("process.roles"))
    if options.process_role is not None and roles != set(options.process_role.split(",")):
        return False
    return options.node_id in (None, settings["node.id"].value)


def _settings(process: Path, arguments: Sequence[str]) -> "Settings":
    """The configuration of a running node, from its file, environment and arguments.

    Raises:
        OSError, StartError: It cannot be read.
    """
    from klamm.config.load import gather, parse_arguments
    from klamm.config.settings import Problems, resolve

    parsed = parse_arguments(arguments)
    if parsed.file is not None:
        parsed = replace(parsed, file=process / "cwd" / parsed.file)
    variables = (word.partition("=") for word in _words(process / "environ"))
    return resolve(gather(parsed, {name: value for name, _, value in variables}), Problems())


def _words(path: Path) -> list[str]:
    return os.fsdecode(path.read_bytes()).rstrip("\0").split("\0")
