"""`klamm tour`: a demonstration with a new cluster."""

import shutil
import tempfile
from pathlib import Path
from typing import Annotated

import typer

from klamm.common.errors import CommandError, KlammError


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("tour")(tour)


def tour(
    no_tour: Annotated[
        bool,
        typer.Option(
            "--no-tour", help="Skip the tour: just start the cluster and keep it running."
        ),
    ] = False,
    directory: Annotated[
        Path | None, typer.Option("--dir", help="The cluster's directory. [default: a new one]")
    ] = None,
    base_port: Annotated[
        int | None,
        typer.Option("--base-port", min=0, max=60_000, help="Same as for `klamm up`."),
    ] = None,
    leave: Annotated[
        bool, typer.Option("--leave", help="Exit after the tour instead of waiting for Ctrl-C.")
    ] = False,
) -> None:
    """Start a cluster, kill and freeze its leaders under load, and check that no record is lost.

    \b
    klamm tour
    klamm tour --no-tour
    """
    from klamm_tools.cli.tour_script import Tour
    from klamm_tools.local_cluster import lifecycle

    cluster_dir = directory or Path(tempfile.mkdtemp(prefix="klamm-tour-"))
    request = lifecycle.Request(directory=cluster_dir.absolute(), base_port=base_port)
    is_kept = directory is not None
    try:
        if no_tour:
            lifecycle.run(request, typer.echo)
        else:
            Tour(request, leave=leave).run()
    except TimeoutError as error:
        raise CommandError(f"The tour ended early: {error}") from error
    except KlammError as error:
        is_kept = is_kept or cluster_dir.name in str(error)  # The message refers to a node's log.
        raise
    finally:
        if not is_kept:
            shutil.rmtree(cluster_dir, ignore_errors=True)
