"""`klamm quorum recover` and `klamm metadata restore`, which run `controller.recovery`."""

import subprocess
from pathlib import Path
from typing import Annotated

import typer

from klamm import run_node
from klamm.common.errors import CommandError
from klamm.directory import META_PROPERTIES
from klamm.storage.files import SystemFiles
from klamm_tools.cli.options import Output, OutputOption, key_values
from klamm_tools.cli.quorum import new_controller


def recover(
    directories: Annotated[
        list[Path],
        typer.Option(
            "--dir", help="The data directory of a surviving controller. Can be repeated."
        ),
    ],
    voter: Annotated[
        int | None,
        typer.Option(
            "--voter",
            min=0,
            help="The id of the new voter. [default: the controller with the most complete log]",
        ),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show what would change.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Recover the quorum if a majority of the voters is permanently lost.

    Stop all controllers first. The command compares the logs of the surviving controllers and shows
    what may be lost. Then the controller with the most complete log becomes the only voter, in a
    new epoch that fences all other controllers. The others can rejoin with empty directories.

    \b
    klamm quorum recover --dir DIR/controller-3/data --dry-run
    klamm quorum recover --dir DIR/controller-3/data
    """
    arguments = [word for directory in directories for word in ("--dir", str(directory))]
    if voter is not None:
        arguments += ["--voter", str(voter)]
    arguments += ["--dry-run"] * dry_run + ["--yes"] * yes + ["--output", format_.value]
    _run(arguments)


def restore(
    source: Annotated[
        Path,
        typer.Option("--from", help="A backup, or a snapshot: OFFSET-EPOCH.checkpoint."),
    ],
    directory: Annotated[
        Path, typer.Option("--dir", help="An empty or freshly formatted directory.")
    ],
    id_: Annotated[int, typer.Option("--id", min=0, help="The controller's node.id.")] = 1,
    listen: Annotated[
        str,
        typer.Option(
            "--listen",
            metavar="HOST:PORT",
            help="The address to listen on. Port 0 picks a free port.",
        ),
    ] = "127.0.0.1:0",
    override: Annotated[
        list[str] | None,
        typer.Option(
            "--override", metavar="KEY=VALUE", help="Set a configuration key on this node."
        ),
    ] = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Create a new controller from a metadata backup, as the only voter.

    An empty directory is formatted with the cluster id of the backup, and with --id, --listen and
    --override. A directory formatted with `kafka-storage format` keeps its cluster id. The backup
    is verified before anything is written. Other controllers can then join with empty directories.

    \b
    klamm metadata restore --from monday.backup --dir new --id 1 --listen localhost:9093
    klamm metadata restore --from 00000000000000004711-0000000007.checkpoint --dir formatted
    """
    controller_dir = directory.absolute()
    if not any(
        (path / META_PROPERTIES).is_file() for path in (controller_dir, controller_dir / "data")
    ):
        overrides = key_values(override or [], "--override")
        message = new_controller.create(
            controller_dir, id_, listen, _cluster_id_of(source), overrides
        )
        if format_ is Output.TABLE:
            typer.echo(message)
    _run(["--restore", str(source), "--dir", str(directory), "--output", format_.value])


def _cluster_id_of(source: Path) -> str:
    """The cluster id of a backup.

    Raises:
        CommandError: The file cannot be read, or has no cluster id.
    """
    from klamm.metadata.backup import read
    from klamm.storage.snapshot import CorruptSnapshotError

    try:
        origin = read(SystemFiles(), source.absolute()).origin
    except CorruptSnapshotError as error:
        raise CommandError(f"{source} cannot be restored: {error}.") from error
    if origin is None:
        raise CommandError(
            f"{source} has no cluster id. Format the directory first: "
            "kafka-storage format --standalone --cluster-id ID --config FILE"
        )
    return origin.cluster_id


def _run(arguments: list[str]) -> None:
    from klamm_tools.local_cluster.processes.environment import node_environment

    process = subprocess.run(  # noqa: S603 - this interpreter, this package
        run_node.command("controller.recovery", *arguments),
        env=node_environment(),
        check=False,
    )
    if process.returncode:
        raise typer.Exit(1)
