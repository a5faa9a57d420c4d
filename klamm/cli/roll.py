"""`klamm roll`: restarts all nodes of a local cluster, one by one."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.admin.controllers import Controllers
from klamm.cli import target
from klamm.cli.network import network_of
from klamm.cli.options import DirOption
from klamm.cluster import cluster_file

if TYPE_CHECKING:
    from klamm.v1 import metadata_pb2 as metadata
    from klamm.v1 import quorum_pb2 as quorum

HEALTHY_S = 60.0

ASK_S = 10.0
"""The timeout of a request, and of the transfer of leadership."""

BEHIND_MS_MAX = 2_000
"""A controller counts as caught up if it was so this recently."""


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("roll")(roll)


def roll(
    context: typer.Context,
    directory: DirOption = None,
    healthy: Annotated[
        float,
        typer.Option(
            "--healthy-timeout", min=1.0, help="How long to wait for a healthy cluster, in seconds."
        ),
    ] = HEALTHY_S,
) -> None:
    """Restart all nodes, one by one, while the cluster remains available.

    Standby controllers are restarted first, then the leader after a transfer of its leadership,
    then the brokers. Between two restarts, all controllers must have caught up and all replicas
    must be in sync. If this takes too long, the remaining nodes are not restarted.

    \b
    klamm roll
    klamm roll --dir /tmp/one --healthy-timeout 120
    """
    from klamm.cluster import roll as rolling
    from klamm.harness import supervisor

    where = target.find_to_change(directory)
    cluster = cluster_file.read(where)
    supervisor.send_command(where, "look")  # Fails if the nodes cannot be restarted.
    addresses = tuple(controller.address for controller in cluster.controllers)

    async def go() -> None:
        controllers = network_of(context).to(target.in_directory(where).security).connect(addresses)
        try:
            await rolling.roll(
                _LocalCluster(where, controllers, len(cluster.brokers)),
                [controller.node_id for controller in cluster.controllers],
                [broker.node_id for broker in cluster.brokers],
                typer.echo,
                healthy,
            )
        finally:
            await controllers.close()

    asyncio.run(go())


class _LocalCluster:
    """Implements `klamm.cluster.roll.RollingCluster` with the cluster's supervisor and gRPC."""

    def __init__(self, directory: Path, controllers: Controllers, broker_count: int) -> None:
        self._directory = directory
        self._controllers = controllers
        self._broker_count = broker_count

    async def leader(self) -> int:
        answer = await self._controllers.describe_quorum(timeout_ms=round(ASK_S * 1_000))
        return answer.quorum.leader_id

    async def hand_over(self, to: int) -> None:
        from klamm.v1 import admin_pb2 as admin

        timeout_ms = round(ASK_S * 1_000)
        request = admin.TransferLeadershipRequest(voter_id=to, timeout_ms=timeout_ms)
        await self._controllers.transfer_leadership(request, timeout_ms=timeout_ms)

    async def restart(self, name: str) -> None:
        from klamm.harness import lifecycle

        for command in ("stop", "start"):
            await asyncio.to_thread(lifecycle.change_node, self._directory, command, name)

    async def problems(self) -> Sequence[str]:
        from klamm.v1 import metadata_pb2 as metadata

        timeout_ms = round(ASK_S * 1_000)
        answer = await self._controllers.describe_quorum(timeout_ms=timeout_ms)
        cluster = await self._controllers.describe_cluster(
            metadata.DescribeClusterRequest(), timeout_ms=timeout_ms
        )
        return (
            *_of_quorum(answer.quorum, self._directory),
            *_of_brokers(cluster, self._broker_count),
        )


def _of_quorum(described: "quorum.DescribeQuorumResponse", directory: Path) -> Sequence[str]:
    if described.leader_id < 0:
        return ("the quorum has no leader",)
    leader = next(
        voter for voter in described.current_voters if voter.node_id == described.leader_id
    )
    return tuple(
        f"{cluster_file.controller_label(voter.node_id, directory)} has not caught up"
        for voter in described.current_voters
        if voter.last_caught_up_timestamp_ms < leader.last_caught_up_timestamp_ms - BEHIND_MS_MAX
    )


def _of_brokers(described: "metadata.DescribeClusterResponse", broker_count: int) -> Sequence[str]:
    from klamm.v1 import metadata_pb2 as metadata

    wrong: list[str] = []
    active = sum(broker.state == metadata.BROKER_STATE_ACTIVE for broker in described.brokers)
    if active < broker_count:
        wrong.append(f"{active} of {broker_count} brokers are active")
    if described.under_replicated_partition_count:
        wrong.append(
            f"{described.under_replicated_partition_count} partitions are under-replicated"
        )
    return wrong
