"""Commands for the nodes of a local cluster: `klamm kill`, `start`, `cut`, `logs` and others."""

import os
import sys
import time
from collections import deque
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from klamm.common.errors import CommandError, KlammError, UnreachableError
from klamm.quorum_status.status import Process
from klamm_tools.cli import output, target
from klamm_tools.cli.options import DirOption, Output, OutputOption
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.terminal import record_writer

FOLLOW_POLL_S = 0.1
"""How often `klamm logs --follow` looks for new lines."""


class NodeCommand(NamedTuple):
    help: str
    past_tense: str
    """What is printed after the node's name."""
    no_op_state: Process | None = None
    """The state in which the command changes nothing."""


NODE_COMMANDS = {
    "kill": NodeCommand("Kill nodes (SIGKILL).", "killed", Process.DOWN),
    "stop": NodeCommand(
        "Shut down nodes gracefully (SIGTERM). A broker hands over its partitions first.",
        "stopped",
        Process.DOWN,
    ),
    "pause": NodeCommand("Pause nodes (SIGSTOP). Their connections stay open.", "paused"),
    "resume": NodeCommand("Resume paused nodes (SIGCONT).", "resumed"),
    "start": NodeCommand(
        "Start nodes that are down, and wait until they are ready.\n\nIf a node cannot reach a "
        "majority of the controllers, the command says so, and does not wait for it.",
        "started",
        Process.RUNNING,
    ),
}


def _node_names(context: typer.Context, incomplete: str) -> list[str]:
    """For the shell's completion. Returns nothing if there is no cluster."""
    directory = context.params.get("directory")  # With old versions of typer, this is still a str.
    try:
        cluster_dir = target.find_directory(directory and Path(directory))
        names = [node.name for node in cluster_file.read(cluster_dir).nodes]
    except (KlammError, typer.BadParameter):
        return []
    return [name for name in names if name.startswith(incomplete)]


NodeArgument = Annotated[
    str,
    typer.Argument(metavar="NODE", help="controller-1, broker-2, …", autocompletion=_node_names),
]
NodesArgument = Annotated[
    list[str],
    typer.Argument(
        metavar="NODE...",
        help="controller-1, broker-2, … Several nodes are handled one after another.",
        autocompletion=_node_names,
    ),
]


def add_to(app: typer.Typer) -> None:
    """Add the commands to the top level."""
    for name, command in NODE_COMMANDS.items():
        example = f"\b\nklamm {name} broker-1\nklamm {name} controller-2 controller-3 --dir DIR"
        app.command(name, help=f"{command.help}\n\n{example}")(_node_command(name))
    app.command("restart")(restart)
    app.command("cut")(cut)
    app.command("logs")(logs)


def _node_command(verb: str) -> Callable[[list[str], Path | None], None]:
    command = NODE_COMMANDS[verb]

    def run(nodes: NodesArgument, directory: DirOption = None) -> None:
        from klamm_tools.local_cluster import lifecycle

        cluster_dir = target.find_directory(directory)
        selected = _find_all(cluster_dir, nodes)
        for node in selected:
            if node.state is Process.DOWN and verb in ("pause", "resume"):
                raise CommandError(f"{node.name} is down: start it with `klamm start {node.name}`.")
        for node in selected:
            lifecycle.change_node(cluster_dir, verb, node.name, output.note)
            is_no_op = node.state is command.no_op_state
            result = f"is already {node.state}" if is_no_op else command.past_tense
            typer.echo(f"{node.name} {result}")

    return run


def _find_all(directory: Path, names: list[str]) -> list[cluster_file.NodeEntry]:
    """Each of these nodes once.

    Raises:
        CommandError: A node does not exist.
    """
    cluster = cluster_file.read(directory)
    return list(dict.fromkeys(map(cluster.node, _split(names))))


def restart(nodes: NodesArgument, directory: DirOption = None) -> None:
    """Restart nodes gracefully, waiting for each to be ready before stopping the next.

    \b
    klamm restart broker-1
    klamm restart controller-2 controller-3 --dir DIR
    """
    from klamm_tools.local_cluster import lifecycle
    from klamm_tools.local_cluster.processes.cluster import check_data_format
    from klamm_tools.local_cluster.supervisor import send_command

    cluster_dir = target.find_directory(directory)
    selected = _find_all(cluster_dir, nodes)
    # Unlike `change_node`, stop nothing if the node could not be restarted, either because Klamm
    # has been updated or because there is no supervisor.
    check_data_format(cluster_dir)
    for node in selected:
        send_command(cluster_dir, "stop", node.name)
        lifecycle.change_node(cluster_dir, "start", node.name, output.note)
        typer.echo(f"{node.name} restarted")


def cut(
    side: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[NODE]...",
            help="The nodes to cut off. They can still reach each other.",
            autocompletion=_node_names,
        ),
    ] = None,
    others: Annotated[
        list[str] | None,
        typer.Option(
            "--from",
            metavar="NODE,…",
            help="The other side: nodes, or `clients`. [default: all other nodes and all clients]",
        ),
    ] = None,
    heal: Annotated[
        bool,
        typer.Option(
            "--heal", help="Heal the cuts that name a NODE, or all cuts if no NODE is given."
        ),
    ] = False,
    directory: DirOption = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Cut nodes off from the network, or heal it. Then list the current cuts.

    Messages between the two sides are held back until the network is healed. Commands and other
    gRPC clients still reach every controller. The cluster must be started with `klamm up --http`.

    \b
    klamm cut controller-1
    klamm cut controller-1 broker-1
    klamm cut broker-1 --from broker-2,broker-3
    klamm cut
    klamm cut --heal controller-1
    klamm cut --heal
    """
    from klamm_tools.local_cluster import lifecycle

    if heal and others:
        raise typer.BadParameter("--heal ends whole cuts, so it does not take --from")
    if others and not side:
        raise typer.BadParameter("--from requires at least one NODE")
    try:
        cluster_dir = target.find_directory(directory)
    except UnreachableError:
        raise UnreachableError(
            "No local cluster was found. Start one that can be cut with `klamm up --http`. To cut "
            "off a container, use `docker network disconnect`."
        ) from None
    if heal:
        lifecycle.heal(cluster_dir, _split(side or []))
    elif side:
        lifecycle.disconnect(cluster_dir, _split(side), _split(others or []))
    cuts = lifecycle.current_cuts(cluster_dir)
    if format_ is Output.JSON:
        output.write_json([asdict(partition) for partition in cuts])
    else:
        typer.echo("\n".join(map(str, cuts)) or "No node is cut off.")


def _split(lists: list[str]) -> list[str]:
    """The names in lists that are separated by commas.

    Raises:
        typer.BadParameter: A name is empty.
    """
    names = [name.strip() for text in lists for name in text.split(",")]
    if "" in names:
        raise typer.BadParameter(f"a node's name is empty in {' '.join(lists)!r}")
    return names


def logs(
    node: NodeArgument,
    tail: Annotated[
        int | None,
        typer.Option(
            "--tail", "-n", min=0, max=10**9, help="Print only this many lines from the end."
        ),
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new lines until Ctrl-C.")
    ] = False,
    directory: DirOption = None,
) -> None:
    """Print a node's log, even if the node is down.

    \b
    klamm logs broker-1
    klamm logs controller-2 --tail 20 --follow
    """
    cluster_dir = target.find_directory(directory)
    name = cluster_file.read(cluster_dir).node(node).name
    write = record_writer()
    with (cluster_dir / "logs" / f"{name}.log").open("rb") as log:
        for line in log if tail is None else deque(log, maxlen=tail):
            write(line)
        sys.stdout.buffer.flush()
        while follow:
            time.sleep(FOLLOW_POLL_S)  # Files have no portable notification of changes.
            if os.fstat(log.fileno()).st_size < log.tell():  # The log has been rotated.
                log.seek(0)
            for line in log:
                write(line)
            sys.stdout.buffer.flush()
