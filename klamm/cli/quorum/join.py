"""`klamm format` and `klamm join`: create a controller, and let it join a quorum.

klamm format --dir DIR --id 1                     the only controller of a new cluster
klamm join --dir DIR --id 2 --controller H:P      formats, starts, catches up, and is added
"""

import signal
import socket
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.admin.controllers import Controllers
from klamm.cli import output, own_process, target
from klamm.cli.network import Network, network_of
from klamm.cli.options import CommandConfigOption, ControllerOption
from klamm.cli.own_process import OwnProcess
from klamm.cli.quorum import local_controllers, voters
from klamm.common.config.controller import ControllerConfig
from klamm.common.config.listeners import format_address, parse_addresses
from klamm.common.config.properties import read_properties
from klamm.common.config.sources import from_file
from klamm.common.directory import DataDirectory
from klamm.common.errors import ApiError, CommandError, ErrorCode, KlammError
from klamm.common.ids import NodeId

if TYPE_CHECKING:
    from klamm.v1 import records_pb2 as records

PROPERTIES = "server.properties"
JOIN_S = 60.0

PathOption = Annotated[Path, typer.Option("--dir", help="The controller's directory.")]
NodeIdOption = Annotated[int, typer.Option("--id", min=0, help="The controller's node.id.")]
ListenOption = Annotated[
    str,
    typer.Option(
        "--listen",
        metavar="HOST:PORT",
        help="The address to listen on. Port 0 stands for any free port.",
    ),
]
OverrideOption = Annotated[
    list[str] | None,
    typer.Option("--override", metavar="KEY=VALUE", help="Set a configuration key on this node."),
]


def add_to(app: typer.Typer) -> None:
    """Add the commands to the top level."""
    app.command("format")(format_)
    app.command("join")(join)


def format_(
    directory: PathOption,
    id_: NodeIdOption = 1,
    listen: ListenOption = "127.0.0.1:0",
    voters_: Annotated[
        str | None,
        typer.Option(
            "--voters",
            metavar="ID@HOST:PORT,…",
            help="All initial voters. [default: only this controller]",
        ),
    ] = None,
    cluster_id: Annotated[
        str | None,
        typer.Option(
            "--cluster-id", help="The cluster id, the same for all voters. [default: a new one]"
        ),
    ] = None,
    override: OverrideOption = None,
) -> None:
    """Create the data directory and the configuration of a new controller.

    By default, the controller is the only one of a new cluster. Other controllers can join with
    `klamm join`.

    \b
    klamm format --dir one
    klamm format --dir a --id 1 --listen h1:9093 --voters 1@h1:9093,2@h2:9093,3@h3:9093 \\
        --cluster-id orders
    """
    from klamm.common.ids import random_cluster_id

    cluster_id = cluster_id or random_cluster_id()
    typer.echo(format_directory(directory.absolute(), id_, listen, cluster_id, override, voters_))


def format_directory(
    where: Path,
    node_id: int,
    listen: str,
    cluster_id: str,
    override: list[str] | None,
    voters_: str | None = None,
) -> str:
    """Create the directory of a controller that is a voter from the start. Returns a message.

    Raises:
        CommandError: It is not empty, or cannot be written.
    """
    address = _free(listen)
    keys = {
        **_keys(where, node_id, address, cluster_id),
        "controller.quorum.voters": voters_ or f"{node_id}@{address}",
        **_overrides(override or []),
    }
    if (where / PROPERTIES).exists():
        raise CommandError(f"{where} is formatted already; choose another directory.")
    _write(where, keys)
    return (
        f"{where} is formatted: controller {node_id} of cluster {keys['cluster.id']}, at {address}."
        f"\nStart it:  python -m klamm.server {where / PROPERTIES}\n"
        f"Join it:   klamm join --dir DIR --id N --controller {address}"
    )


def join(
    context: typer.Context,
    directory: PathOption,
    id_: NodeIdOption,
    controller: ControllerOption = None,
    command_config: CommandConfigOption = None,
    listen: ListenOption = "127.0.0.1:0",
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace the voter with this id, whose disk is lost.")
    ] = False,
    readmit: Annotated[
        bool,
        typer.Option(
            "--readmit",
            help="Add the controller even if its disk was removed from the voters before.",
        ),
    ] = False,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Run the controller in the background.")
    ] = False,
    override: OverrideOption = None,
    timeout: Annotated[
        float,
        typer.Option(
            "--timeout", min=1, help="How long to wait until the controller is a voter, in seconds."
        ),
    ] = JOIN_S,
) -> None:
    """Start a controller that joins a quorum, and keep it running.

    The controller's directory is formatted; the controller then catches up and becomes a voter.
    With the same directory, the command starts the controller again.

    \b
    klamm join --dir four --id 4 --controller localhost:9093
    klamm join --dir new-disk --id 4 --controller localhost:9093 --replace
    """
    where = directory.absolute()
    network = network_of(context)
    quorum = target.secured(
        target.Target(controllers=_controllers(where, controller)), command_config
    )
    _prepare(
        network,
        quorum,
        where,
        id_,
        listen,
        _overrides(override or []),
        timeout,
        replace=replace,
    )
    voter = _voter(where, id_)
    with own_process.started(where / PROPERTIES, keep=detach) as process:
        _admit(network, quorum, voter, process, timeout, replace=replace, readmit=readmit)
        typer.echo(f"Controller {id_} is a voter (pid {process.pid}).")
        if not detach:
            raise typer.Exit(0 if process.wait() in (0, -signal.SIGTERM) else 1)


def _controllers(where: Path, controller: str | None) -> tuple[str, ...]:
    """The given controllers, or those in the directory's configuration."""
    if controller is not None:
        return target.find(None, controller, None).controllers
    try:
        known = {
            entry.key: entry.value for entry in read_properties((where / PROPERTIES).read_text())
        }
        return tuple(known["controller.quorum.bootstrap.servers"].split(","))
    except (OSError, KeyError):
        raise typer.BadParameter("--controller HOST:PORT is required") from None


def _prepare(
    network: Network,
    quorum: target.Target,
    where: Path,
    node_id: int,
    listen: str,
    overrides: dict[str, str],
    timeout_s: float,
    *,
    replace: bool,
) -> None:
    """Format the directory for the quorum's cluster, unless it is formatted."""
    if (where / PROPERTIES).exists():
        return

    async def question(controllers: Controllers) -> tuple[str, tuple[str, ...]]:
        described = (await controllers.describe_quorum(timeout_ms=round(timeout_s * 1_000))).quorum
        if not replace and node_id in {voter.voter_id for voter in described.voters}:
            raise CommandError(
                f"Controller {node_id} is a voter already, with another disk. Choose another "
                "--id; or, if that disk is lost, use --replace."
            )
        if not replace and node_id in {observer.node_id for observer in described.observers}:
            output.note(
                f"Another node has the id {node_id}, too: a broker, or a controller that is not a "
                "voter. In Kafka, node ids must be unique."
            )
        at = [voter.endpoint for voter in described.voters if voter.HasField("endpoint")]
        return described.cluster_id, tuple(
            format_address(endpoint.host, endpoint.port) for endpoint in at
        )

    cluster_id, addresses = target.ask(network, quorum, question, timeout_s)
    servers = dict.fromkeys((*quorum.controllers, *addresses))
    keys = {
        **_keys(where, node_id, _free(listen), cluster_id),
        "controller.quorum.bootstrap.servers": ",".join(servers),
        **overrides,
    }
    _write(where, keys)
    typer.echo(f"{where} is formatted: controller {node_id} of cluster {cluster_id}.")


def _voter(where: Path, node_id: int) -> "records.Voter":
    """The id and directory id of the controller. It reports its address itself.

    Raises:
        CommandError: The directory belongs to another node, or is in use.
    """
    from klamm.v1 import records_pb2 as records

    path = where / PROPERTIES
    config = ControllerConfig.from_sources(from_file(str(path), path.read_text()))
    if config.node_id != node_id:
        raise CommandError(f"{where} belongs to controller {config.node_id}, not to {node_id}.")
    directory = DataDirectory.open(Path(config.metadata_log_dir), config.cluster_id, config.node_id)
    directory.close()
    return records.Voter(voter_id=node_id, directory_id=directory.directory_id.bytes)


def _admit(
    network: Network,
    quorum: target.Target,
    voter: "records.Voter",
    process: OwnProcess,
    timeout_s: float,
    *,
    replace: bool,
    readmit: bool,
) -> None:
    from klamm.v1 import admin_pb2 as admin

    request = admin.ChangeVotersRequest(readmit=readmit)
    (request.replace if replace else request.add).CopyFrom(voter)
    try:
        answer = local_controllers.ask(network, quorum, request, timeout_s, process.check_runs)
    except ApiError as error:
        if error.code is ErrorCode.DUPLICATE_VOTER and "another disk" not in error.message:
            return  # It is a voter already, and was only started again.
        raise _advised(error, voter.voter_id) from error
    typer.echo(voters.change_text(answer, dry_run=False))


def _advised(error: ApiError, node_id: int) -> KlammError:
    advice = {
        ErrorCode.DUPLICATE_VOTER: " Use --replace if the other disk is lost.",
        ErrorCode.INVALID_VOTER_KEY: " Use --readmit to add it again.",
        ErrorCode.REQUEST_TIMED_OUT: f" Check in its log whether controller {node_id} can reach "
        "the leader. Run the same command again to continue.",
    }.get(error.code, "")
    return ApiError(error.code, error.message + advice)


def _keys(where: Path, node_id: int, address: str, cluster_id: str) -> dict[str, str]:
    return {
        "process.roles": "controller",
        "node.id": str(node_id),
        "cluster.id": cluster_id,
        "listeners": f"CONTROLLER://{address}",
        "controller.listener.names": "CONTROLLER",
        "log.dirs": str(where / "data"),
    }


def _write(where: Path, keys: dict[str, str]) -> None:
    """Validate and write the configuration, and format the data directory."""
    from klamm.cluster.cluster import LAYOUT_NAME
    from klamm.cluster.cluster_file import replace_file

    if (where / LAYOUT_NAME).exists():
        raise CommandError(
            f"{where} is the directory of a whole cluster of `klamm up`; choose a new one."
        )
    path = where / PROPERTIES
    text = "# Written by `klamm`.\n" + "".join(f"{key}={value}\n" for key, value in keys.items())
    config = ControllerConfig.from_sources(from_file(str(path), text))
    try:
        where.mkdir(parents=True, exist_ok=True)
        DataDirectory.open(
            Path(config.metadata_log_dir), config.cluster_id, NodeId(config.node_id)
        ).close()
        replace_file(path, text)
    except OSError as error:
        raise CommandError(
            f"Cannot write to {where}: {error.strerror} ({error.filename})."
        ) from error


def _free(listen: str) -> str:
    """`HOST:PORT`, with a free port in place of 0."""
    try:
        (address,) = parse_addresses((listen,))
    except ValueError as error:
        raise typer.BadParameter(f"--listen {error}") from error
    host, _, port = address.rpartition(":")
    if int(port):
        return address
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family) as free:
        try:
            free.bind((host.strip("[]"), 0))
        except OSError as error:
            raise CommandError(f"Cannot listen on {listen}: {error.strerror}.") from error
        return format_address(host.strip("[]"), free.getsockname()[1])


def _overrides(texts: list[str]) -> dict[str, str]:
    pairs = [text.partition("=") for text in texts]
    if bad := [key for key, equals, _ in pairs if not equals or not key]:
        raise typer.BadParameter(f"--override must be KEY=VALUE, is {bad[0]!r}")
    return {key.strip(): value.strip() for key, _, value in pairs}
