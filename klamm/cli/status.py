"""`klamm status`. In its JSON, null stands for what cannot be known without a leader."""

from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import typer

from klamm.admin_client import controller_states
from klamm.admin_client.controller_states import offline_voters, records_behind
from klamm.admin_client.controllers import ControllerApi, all_pages
from klamm.cli import output
from klamm.cli.brokers import broker_json
from klamm.cli.connection import DISPLAY_TIMEOUT_S, Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.cli.target import FOREVER_S
from klamm.common.errors import KlammError, UnreachableError
from klamm.local_cluster.processes import cluster_file, state


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("status")(status)


@pass_connection
def status(
    connection: Connection,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show a cluster's leaders, nodes and problems.

    If the quorum has no leader, the command shows what is still known, and exits with status 3. It
    waits only a few seconds for a leader, unless you set --timeout.

    \b
    klamm status
    klamm status --bootstrap-server localhost:9092 -o json
    """
    connection = connection.for_display()
    directory = connection.target.directory
    try:
        cluster = connection.ask(partial(_status, timeout_ms=connection.timeout_ms))
    except UnreachableError:
        if not connection.target.controllers:  # Without a leader, brokers do not name them.
            raise
        question = partial(_status_from_each, directory=directory)
        cluster = connection.ask(question, at_most_s=FOREVER_S, needs_majority=False)
        if cluster["leader_id"] is None:
            _write(cluster, directory, format_)
            raise
    _write(cluster, directory, format_)


def _write(cluster: dict[str, Any], directory: Path | None, format_: Output) -> None:
    if directory is not None:
        cluster = _with_processes(cluster, directory)
    if format_ is Output.JSON:
        output.write_json(cluster)
    elif cluster["leader_id"] is not None:
        _write_summary(cluster)
        _write_nodes(cluster)
    elif cluster["controllers"]:
        typer.echo("No leader was found, so the state of brokers and partitions is unknown.")
        _write_nodes(cluster)


async def _status(controllers: ControllerApi, timeout_ms: int) -> dict[str, Any]:
    from klamm.v1 import metadata_pb2 as pb

    answer = await controllers.describe_cluster(pb.DescribeClusterRequest(), timeout_ms=timeout_ms)
    leader_id = answer.header.leader_id
    quorum = await controller_states.describe_by(controllers, leader_id, timeout_ms)
    offline = offline_voters(quorum)
    voters_behind = records_behind(quorum, quorum.current_voters)
    # A broker that got a new disk is listed with both; the one that has fetched last counts.
    observers = sorted(quorum.observers, key=lambda observer: observer.last_fetch_timestamp_ms)
    latest_observers = {observer.node_id: observer for observer in observers}
    brokers_behind = records_behind(quorum, latest_observers.values())
    return {
        "cluster_id": answer.header.cluster_id,
        "leader_id": leader_id,
        "epoch": answer.header.epoch,
        "offset": answer.header.offset,
        "controllers": [
            {
                "id": controller.node_id,
                "grpc": controller.grpc,
                "state": controller_states.standing(controller.node_id, leader_id, offline),
                "active": controller.active,
                "offline": controller.node_id in offline,
                "records_behind": voters_behind.get(controller.node_id, 0),
            }
            for controller in answer.controllers
        ],
        "brokers": [
            broker_json(broker) | {"records_behind": brokers_behind.get(broker.broker_id, 0)}
            for broker in answer.brokers
        ],
        "topics": answer.topic_count,
        "partitions": answer.partition_count,
        "offline_partitions": answer.offline_partition_count,
        "under_replicated_partitions": answer.under_replicated_partition_count,
    }


async def _status_from_each(controllers: ControllerApi, directory: Path | None) -> dict[str, Any]:
    """The fields of `_status`, from the controllers that respond and a local cluster's file."""
    from klamm.v1 import metadata_pb2 as pb

    timeout_ms = controller_states.RESPONSE_TIMEOUT_MS
    responses = await controllers.describe_controllers(timeout_ms)
    if controller_states.of_confirmed_leader(responses):  # The user has named one that is cut off.
        return await _status(controllers, round(DISPLAY_TIMEOUT_S * 1_000))
    brokers: dict[int, dict[str, Any]] = {}
    if responses:
        request = pb.ListBrokersRequest(
            consistency=pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)
        )
        with suppress(KlammError):
            listed = await all_pages(controllers.list_brokers, request, timeout_ms)
            brokers = {broker.broker_id: broker_json(broker) for broker in listed.brokers}
    for node in () if directory is None else cluster_file.read(directory).brokers:
        brokers.setdefault(node.node_id, {"id": node.node_id, "rack": node.rack, "listeners": {}})
    unknown = dict.fromkeys(("leaders", "replicas", "broker_epoch", "records_behind"))
    expected = cluster_file.controller_addresses(directory)
    return {
        "cluster_id": next((response.cluster_id for response in responses.values()), None),
        **dict.fromkeys(("leader_id", "epoch", "offset")),
        "controllers": [
            {
                "id": controller.id,
                "grpc": controller.address,
                "state": controller_states.standing_without_leader(controller),
                "active": None if controller.role is None else False,
                "offline": None,
                "records_behind": None,
            }
            for controller in controller_states.combine(responses, expected)
        ],
        "brokers": [
            {**brokers[node_id], **unknown, "state": "unknown"} for node_id in sorted(brokers)
        ],
        **dict.fromkeys(
            ("topics", "partitions", "offline_partitions", "under_replicated_partitions")
        ),
    }


def _with_processes(cluster: dict[str, Any], directory: Path) -> dict[str, Any]:
    """Add the name, pid and process of each local node: running, paused or down. The pid is null if
    the node is down. Brokers also get their address. Nodes of other machines have none of these."""
    nodes = cluster_file.read(directory)
    for kind, rows in (("controllers", nodes.controllers), ("brokers", nodes.brokers)):
        known = {row.node_id: row for row in rows}
        for node in cluster[kind]:
            if node["id"] in known:
                row = known[node["id"]]
                node |= {"name": row.name, "pid": row.pid, "process": row.state}
                if kind == "brokers":
                    node["address"] = row.address
                elif row.state != "running":  # The leader notices it later.
                    node |= {"state": "offline", "active": False, "offline": True}
    return {
        **cluster,
        "cluster_id": cluster["cluster_id"] or nodes.cluster_id,
        "dir": str(directory),
    }


def _write_summary(cluster: dict[str, Any]) -> None:
    local = "dir" in cluster
    usual = {str(state.default_directory(secure=secure)) for secure in (False, True)}
    where = f" in {cluster['dir']}" if local and cluster["dir"] not in usual else ""
    leader = cluster_file.controller_label(
        cluster["leader_id"], Path(cluster["dir"]) if local else None
    )
    typer.echo(
        f"Cluster {cluster['cluster_id']}{where}: {leader} is the leader in epoch "
        f"{cluster['epoch']}, metadata up to offset {cluster['offset']}."
    )
    typer.echo(
        f"{output.count(cluster['topics'], 'topic')}, "
        f"{output.count(cluster['partitions'], 'partition')}, "
        f"{cluster['offline_partitions']} offline, "
        f"{cluster['under_replicated_partitions']} under-replicated."
    )
    if cluster["offline_partitions"]:
        typer.echo(
            "Run `klamm topics describe --unavailable-partitions` to see why, and what to do."
        )
    if cluster["under_replicated_partitions"]:
        typer.echo(
            "Run `klamm topics describe --at-min-isr-partitions` to see where one more failure "
            "would stop writes."
        )
    if any(controller["offline"] for controller in cluster["controllers"]):
        typer.echo(f"Controllers: {_tolerance(cluster['controllers'])}.")


def _write_nodes(cluster: dict[str, Any]) -> None:
    local = "dir" in cluster
    rows = [
        _status_row(controller, "controller", controller["grpc"], None, local)
        for controller in cluster["controllers"]
    ]
    for broker in cluster["brokers"]:
        address = ",".join(broker["listeners"].values()) or broker.get("address", "-")
        is_known = broker["leaders"] is not None
        leads = f"{broker['leaders']} of {broker['replicas']}" if is_known else None
        rows.append(_status_row(broker, "broker", address, leads, local))
    columns = ["NODE", "STATE", "ADDRESS", "LEADS"]
    output.write_table(["NODE", "ID", *columns[1:], "PID"] if local else columns, rows)


def _tolerance(controllers: list[dict[str, Any]]) -> str:
    """How many more controllers may fail."""
    from klamm.cli.quorum.voters import tolerance_text
    from klamm.v1 import admin_pb2 as admin

    voters = len(controllers)
    healthy = sum(not controller["offline"] for controller in controllers)
    can_lose = healthy - (voters // 2 + 1)
    return tolerance_text(admin.FaultTolerance(voters=voters, healthy=healthy, can_lose=can_lose))


def _status_row(
    node: dict[str, Any], kind: str, address: str, leads: str | None, local: bool
) -> tuple[object, ...]:
    standing = node["state"]
    if node.get("process", "running") != "running":
        standing = node["process"]
    elif node["records_behind"] and standing not in ("offline", "fenced"):
        standing += f", metadata {node['records_behind']} records behind"
    if not local:
        return f"{kind}-{node['id']}", standing, address, leads
    name = node.get("name", f"{kind} {node['id']}")
    return name, node["id"], standing, address, leads, node.get("pid")
