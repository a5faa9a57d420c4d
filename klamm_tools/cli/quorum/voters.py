"""`klamm quorum add|remove|replace|update`: change the voters, one at a time."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.config.listeners import parse_addresses
from klamm.quorum_status import wording
from klamm_tools.cli import output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption, TimeoutOption
from klamm_tools.cli.quorum import local_controllers
from klamm_tools.cli.quorum.local_controllers import change_voters
from klamm_tools.local_cluster.processes import cluster_file

if TYPE_CHECKING:
    from klamm.v1 import admin_pb2 as admin

CHANGE_S = 30.0
"""How long a new voter may take to catch up."""

IdOption = Annotated[
    str, typer.Option("--id", metavar="ID|NAME", help="The controller's node.id or name.")
]
DryRunOption = Annotated[
    bool, typer.Option("--dry-run", help="Only show how many failures the quorum would tolerate.")
]
ReadmitOption = Annotated[
    bool,
    typer.Option(
        "--readmit",
        help="Accept the controller even if its disk was previously removed from the voter set.",
    ),
]
EndpointOption = Annotated[
    str | None,
    typer.Option("--endpoint", metavar="HOST:PORT", help="The new address."),
]


@dataclass(frozen=True, kw_only=True)
class VoterConnection(Connection):
    """A connection with a longer timeout."""

    timeout_s: TimeoutOption = CHANGE_S


def add_to(app: typer.Typer) -> None:
    """Add the commands to `klamm quorum`."""
    for command in (add, remove, replace, update):
        app.command(command.__name__)(command)


@pass_connection
def add(
    connection: VoterConnection,
    id_: Annotated[
        str | None,
        typer.Option(
            "--id",
            metavar="ID|NAME",
            help=(
                "The controller's node.id or name. [default: start a new controller in the local "
                "cluster]"
            ),
        ),
    ] = None,
    readmit: ReadmitOption = False,
    dry_run: DryRunOption = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Add a controller to the voter set. Without --id, start a new one in the local cluster.

    With --id, the controller must be running and following the quorum. It becomes a voter when it
    has caught up. With `controller.quorum.auto.join.enable=true`, it adds itself.

    \b
    klamm quorum add
    klamm quorum add --id controller-4
    klamm quorum add --id 5 --controller HOST:PORT --dry-run
    """
    cluster = connection.target
    if id_ is None:
        if dry_run:
            raise typer.BadParameter("--dry-run needs the --id of a running controller")
        if cluster.directory is None:
            raise typer.BadParameter(
                "--id is required, except when adding a new controller to a local cluster"
            )
        connection.check_majority()
        local_controllers.add(
            connection.network,
            cluster.directory,
            connection.timeout_s,
            _writer(format_, cluster.directory),
        )
        return
    request = _request("add", cluster.controller_id("--id", id_), dry_run, readmit=readmit)
    _run(connection, format_, request)


@pass_connection
def remove(
    connection: VoterConnection,
    id_: IdOption,
    dry_run: DryRunOption = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Remove a controller from the voter set.

    In a local cluster, the controller is also stopped. Elsewhere, it continues as an observer until
    you stop it. The leader can be removed, too: it resigns when the change is committed.

    \b
    klamm quorum remove --id controller-4
    klamm quorum remove --id controller-4 --dry-run -o json | jq .after
    """
    cluster = connection.target
    node_id = cluster.controller_id("--id", id_)
    if (
        cluster.directory is not None
        and not dry_run
        and local_controllers.is_local_process(cluster.directory, node_id)
    ):
        write = _writer(format_, cluster.directory)
        connection.check_majority()
        local_controllers.remove(connection.network, cluster, node_id, connection.timeout_s, write)
        return
    _run(connection, format_, _request("remove", node_id, dry_run))


@pass_connection
def replace(
    connection: VoterConnection,
    id_: IdOption,
    readmit: ReadmitOption = False,
    dry_run: DryRunOption = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Replace a voter's lost disk. The controller with the new disk must have caught up.

    The old disk is removed from the voter set before the new one is added. If the command is
    interrupted in between, run it again.

    \b
    klamm quorum replace --id controller-2
    """
    node_id = connection.target.controller_id("--id", id_)
    _run(connection, format_, _request("replace", node_id, dry_run, readmit=readmit))


@pass_connection
def update(
    connection: VoterConnection,
    id_: IdOption,
    endpoint: EndpointOption = None,
    dry_run: DryRunOption = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Change the address of a voter that cannot report its new address itself.

    Normally, a controller reports its address to the leader: from `advertised.listeners`, its entry
    in `controller.quorum.voters`, or `listeners`. The leader checks the new address first. The
    change is rejected if the controller does not respond there.

    \b
    klamm quorum update --id 2 --controller HOST:PORT --endpoint controller-2.example:9093
    """
    if endpoint is None:
        raise typer.BadParameter("--endpoint HOST:PORT is required")
    node_id = connection.target.controller_id("--id", id_)
    request = _request("update", node_id, dry_run, endpoint=endpoint)
    _run(connection, format_, request)


def _request(
    change: str, node_id: int, dry_run: bool, *, readmit: bool = False, endpoint: str | None = None
) -> "admin.ChangeVotersRequest":
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import records_pb2 as records

    voter = records.Voter(voter_id=node_id)
    if endpoint is not None:
        voter.endpoint.CopyFrom(endpoint_of(endpoint))
    request = admin.ChangeVotersRequest(readmit=readmit, dry_run=dry_run)
    getattr(request, change).CopyFrom(voter)
    return request


def endpoint_of(address: str) -> Any:
    """Parse `HOST:PORT`.

    Raises:
        typer.BadParameter: The endpoint is missing or invalid.
    """
    from klamm.v1 import records_pb2 as records

    try:
        (parsed,) = parse_addresses((address,))
    except ValueError as error:
        raise typer.BadParameter(f"--endpoint {error}") from error
    host, _, port = parsed.rpartition(":")
    return records.Endpoint(name="CONTROLLER", host=host.strip("[]"), port=int(port))


def _run(connection: Connection, format_: Output, request: "admin.ChangeVotersRequest") -> None:
    connection.check_majority()
    response = change_voters(connection.network, connection.target, request, connection.timeout_s)
    _writer(format_, connection.target.directory, dry_run=request.dry_run)(response)


def _writer(
    format_: Output, directory: Path | None, *, dry_run: bool = False
) -> "Callable[[admin.ChangeVotersResponse], None]":
    """Returns the function that prints a response."""

    def write(response: "admin.ChangeVotersResponse") -> None:
        if format_ is Output.JSON:
            output.write_json(output.message_json(response))
        else:
            typer.echo(change_text(response, directory, dry_run=dry_run))

    return write


def change_text(
    response: "admin.ChangeVotersResponse", directory: Path | None = None, *, dry_run: bool
) -> str:
    """Describe a change of the voters, and how many failures the quorum tolerates.

    `directory`: of a local cluster; else None.
    """
    ids = [voter.voter_id for voter in response.voters]
    voters = ", ".join(cluster_file.controller_label(node_id, directory) for node_id in ids)
    lines = [
        f"before: {_tolerance(response.before)}",
        f"after:  {_tolerance(response.after)}",
    ]
    if response.refusal:
        lines.append(f"The change would be rejected: {response.refusal}.")
    elif dry_run:
        lines.append(f"The voters would be {voters}. Nothing was changed.")
    else:
        lines.append(f"The voters are {voters}, as of offset {response.committed_offset - 1}.")
    return "\n".join(lines)


def _tolerance(tolerance: "admin.FaultTolerance") -> str:
    return wording.tolerance(tolerance.voters, tolerance.healthy)
