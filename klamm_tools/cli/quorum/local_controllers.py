"""Adds and removes controllers of a local cluster, with their processes.

add      start the process ──▶ it catches up ──▶ it becomes a voter
remove   it is no longer a voter ──▶ stop the process; its directory is kept

If a change is interrupted, the same command with the controller's id completes it.
"""

from collections.abc import Callable
from itertools import count
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from klamm.common.errors import ApiError
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.cli import target
from klamm_tools.cli.network import Network
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.local_cluster.processes.layout import CONTROLLER_IDS_ABOVE, controller_name

if TYPE_CHECKING:
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import quorum_pb2 as quorum

MARGIN_MS = 2_000
"""Time for the leader's own timeout error to arrive."""

Write = Callable[["admin.ChangeVotersResponse"], None]
"""Prints a response."""


def add(network: Network, directory: Path, timeout_s: float, write: Write) -> None:
    """Start a new controller, and add it to the voters.

    Raises:
        StartError: It does not start; nothing was changed.
        KlammError: It runs, but is not a voter yet.
    """
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import records_pb2 as records
    from klamm_tools.local_cluster import lifecycle

    description = _describe(network, target.in_directory(directory), timeout_s)
    node_id = _unused_id({voter.voter_id for voter in description.voters}, directory)
    name = controller_name(node_id)
    lifecycle.change_controllers(directory, "add", name)
    request = admin.ChangeVotersRequest(add=records.Voter(voter_id=node_id))
    try:
        response = change_voters(network, target.in_directory(directory), request, timeout_s)
    except ApiError as error:
        raise ApiError(
            error.code,
            f"{error.message} {name} is running but is not a voter. Try again with `klamm quorum "
            f"add --id {name}`, or stop it with `klamm quorum remove --id {name}`.",
        ) from error
    write(response)
    typer.echo(f"{name} is now a voter and part of the local cluster.", err=True)


def is_local_process(directory: Path, node_id: int) -> bool:
    """Whether the controller is a process of a local cluster that is running."""
    from klamm_tools.local_cluster import lifecycle

    ids = [controller.node_id for controller in cluster_file.read(directory).controllers]
    return node_id in ids and lifecycle.is_supervised(directory)


def remove(
    network: Network, cluster: target.Target, node_id: int, timeout_s: float, write: Write
) -> None:
    """Remove a controller from the voters, and stop it. It may already have lost its vote.

    Raises:
        KlammError: It is still a voter, or will lose its vote soon.
        CommandError: It is not a voter any more, but could not be stopped.
    """
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import records_pb2 as records
    from klamm_tools.local_cluster import lifecycle

    assert cluster.directory is not None, "a local cluster"
    description = _describe(network, cluster, timeout_s)
    if node_id in {voter.voter_id for voter in description.voters}:
        request = admin.ChangeVotersRequest(remove=records.Voter(voter_id=node_id))
        write(change_voters(network, cluster, request, timeout_s))
    name = controller_name(node_id)
    lifecycle.change_controllers(cluster.directory, "remove", name)
    typer.echo(f"{name} was stopped; its directory {cluster.directory / name} was kept.", err=True)


def change_voters(
    network: Network, cluster: target.Target, request: "admin.ChangeVotersRequest", timeout_s: float
) -> "admin.ChangeVotersResponse":
    """Change the voters. Raises the errors of `target.call_controllers`, and ApiError if it is
    refused."""

    async def work(controllers: ControllerApi) -> "admin.ChangeVotersResponse":
        timeout_ms = round(timeout_s * 1_000)
        request.timeout_ms = max(1, timeout_ms)
        return await controllers.change_voters(request, timeout_ms=timeout_ms + MARGIN_MS)

    return target.call_controllers(network, cluster, work, timeout_s + MARGIN_MS / 1_000)


def _describe(
    network: Network, cluster: target.Target, timeout_s: float
) -> "quorum.DescribeQuorumResponse":
    """The quorum as its leader sees it, because only a leader can change the voters."""

    async def work(controllers: ControllerApi) -> "quorum.DescribeQuorumResponse":
        return await controllers.describe_quorum_by_leader(round(timeout_s * 1_000))

    return target.call_controllers(network, cluster, work, timeout_s)


def _unused_id(voters: set[int], directory: Path) -> int:
    """The lowest id that neither a voter nor an old directory has."""
    used = voters | cluster_file.used_controller_ids(directory)
    return next(node_id for node_id in count(CONTROLLER_IDS_ABOVE + 1) if node_id not in used)
