"""`klamm status`. In its JSON, null stands for what cannot be known without a leader."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import typer

from klamm.admin_client.controllers import ControllerApi, all_pages
from klamm.cli import diagnosis, output
from klamm.cli.brokers import broker_json
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.cli.target import FOREVER_S
from klamm.common.errors import KlammError
from klamm.common.quorum import wording
from klamm.common.quorum.status import (
    Process,
    QuorumStatus,
    Standing,
    Verdict,
    heard_voters,
    observer_addresses,
    records_behind,
)
from klamm.common.quorum.survey import SURVEY_TIMEOUT_MS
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

    All controllers are listed, also observers and those without a vote, with what to do.
    If the quorum has no leader, the command shows what is still known, and exits with status 3. It
    waits only a few seconds for a leader, unless you set --timeout.

    \b
    klamm status
    klamm status --bootstrap-server localhost:9092 -o json
    """
    connection = connection.for_display()
    directory = connection.target.directory
    quorum = connection.quorum_status()
    if quorum.verdict is Verdict.LEADER:
        if connection.controller is not None:
            # The given controllers may be cut off from the leader that the survey has found.
            confirmed = [view.address for view in quorum.survey.views if view.is_confirmed]
            connection = replace(connection, controller=",".join(confirmed))
        question = partial(_with_leader, quorum=quorum, timeout_ms=connection.timeout_ms)
        _write(connection.ask(question), directory, format_)
        return
    question = partial(_without_leader, quorum=quorum, directory=directory)
    cluster = connection.ask(question, at_most_s=FOREVER_S, needs_majority=False)
    _write(cluster, directory, format_)
    raise diagnosis.error_of(quorum, directory)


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


async def _with_leader(
    controllers: ControllerApi, quorum: QuorumStatus, timeout_ms: int
) -> dict[str, Any]:
    from klamm.v1 import metadata_pb2 as pb

    assert quorum.leader is not None
    cluster = await controllers.describe_cluster(pb.DescribeClusterRequest(), timeout_ms=timeout_ms)
    behind: dict[int, int] = {}
    brokers_behind: dict[int, int] = {}
    if (description := quorum.leader_description) is not None:
        # A node that got a new disk is listed with both; the one that has fetched last counts.
        replicas = sorted(
            (*description.current_voters, *description.observers),
            key=lambda replica: replica.last_fetch_timestamp_ms,
        )
        of_controllers = {row.node_id: row for row in replicas if not row.is_reader}
        of_brokers = {row.node_id: row for row in replicas if row.is_reader}
        behind = records_behind(description, of_controllers.values())
        brokers_behind = records_behind(description, of_brokers.values())
    return {
        "cluster_id": cluster.header.cluster_id,
        "leader_id": quorum.leader.id,
        "epoch": quorum.epoch,
        "offset": cluster.header.offset,
        **_quorum_json(quorum, behind),
        "brokers": [
            broker_json(broker) | {"records_behind": brokers_behind.get(broker.broker_id, 0)}
            for broker in cluster.brokers
        ],
        "topics": cluster.topic_count,
        "partitions": cluster.partition_count,
        "offline_partitions": cluster.offline_partition_count,
        "under_replicated_partitions": cluster.under_replicated_partition_count,
    }


async def _without_leader(
    controllers: ControllerApi, quorum: QuorumStatus, directory: Path | None
) -> dict[str, Any]:
    """The fields of `_with_leader`, from any controller and a local cluster's file."""
    from klamm.v1 import metadata_pb2 as pb

    brokers: dict[int, dict[str, Any]] = {}
    if quorum.survey.views:
        request = pb.ListBrokersRequest(
            consistency=pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)
        )
        with suppress(KlammError):
            listed = await all_pages(controllers.list_brokers, request, SURVEY_TIMEOUT_MS)
            brokers = {broker.broker_id: broker_json(broker) for broker in listed.brokers}
    for node in () if directory is None else cluster_file.read(directory).brokers:
        brokers.setdefault(node.node_id, {"id": node.node_id, "rack": node.rack, "listeners": {}})
    unknown = dict.fromkeys(("leaders", "replicas", "broker_epoch", "records_behind"))
    return {
        "cluster_id": next((view.cluster_id for view in quorum.survey.views), None),
        **dict.fromkeys(("leader_id", "epoch", "offset")),
        **_quorum_json(quorum, {}),
        "brokers": [
            {**brokers[node_id], **unknown, "state": "unknown"} for node_id in sorted(brokers)
        ],
        **dict.fromkeys(
            ("topics", "partitions", "offline_partitions", "under_replicated_partitions")
        ),
    }


def _quorum_json(quorum: QuorumStatus, behind: dict[int, int]) -> dict[str, Any]:
    """`behind` has the number of records that a controller lacks, by id."""
    has_leader = quorum.verdict is Verdict.LEADER
    description = quorum.leader_description
    heard = (
        set()
        if description is None
        else {*heard_voters(description), *observer_addresses(description)}
    )
    controllers = []
    for row in quorum.controllers:
        is_stopped = row.standing in (Standing.PAUSED, Standing.DOWN)
        is_unknown = row.standing is Standing.UNREACHABLE and not has_leader
        controllers.append(
            {
                "id": row.id,
                "grpc": row.address,
                "state": row.standing,
                "active": None if is_unknown else row.standing is Standing.ACTIVE,
                "offline": is_stopped or (None if description is None else row.id not in heard),
                "records_behind": None if description is None else behind.get(row.id, 0),
            }
        )
    return {
        "controllers": controllers,
        "can_lose": quorum.can_lose,
        "notes": [wording.sentence(note) for note in wording.notes(quorum)],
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
            "Run `klamm topics describe --under-min-isr-partitions` to see where writes have "
            "stopped, or `--at-min-isr-partitions` to see where one more failure would stop them."
        )


def _write_nodes(cluster: dict[str, Any]) -> None:
    local = "dir" in cluster
    rows = [
        _status_row(controller, "controller", controller["grpc"] or None, None, local)
        for controller in cluster["controllers"]
    ]
    for broker in cluster["brokers"]:
        address = ",".join(broker["listeners"].values()) or broker.get("address", "-")
        is_known = broker["leaders"] is not None
        leads = f"{broker['leaders']} of {broker['replicas']}" if is_known else None
        rows.append(_status_row(broker, "broker", address, leads, local))
    columns = ["NODE", "STATE", "ADDRESS", "LEADS"]
    output.write_table(["NODE", "ID", *columns[1:], "PID"] if local else columns, rows)
    for note in cluster["notes"]:
        typer.echo(note)
    if any(map(_is_behind, (*cluster["controllers"], *cluster["brokers"]))):
        typer.echo("If a node's metadata stays behind, see its /readyz and its log for the reason.")


def _is_behind(node: dict[str, Any]) -> bool:
    """Whether a node takes part in the cluster, but lacks committed metadata."""
    is_running = node.get("process", Process.RUNNING) is Process.RUNNING
    takes_part = is_running and not node.get("offline") and node["state"] != "fenced"
    return takes_part and bool(node["records_behind"])


def _status_row(
    node: dict[str, Any], kind: str, address: str | None, leads: str | None, local: bool
) -> tuple[object, ...]:
    standing = node["state"]
    if kind == "broker" and node.get("process", Process.RUNNING) is not Process.RUNNING:
        standing = node["process"]
    elif _is_behind(node):
        standing += f", metadata {node['records_behind']} records behind"
    if not local:
        return f"{kind}-{node['id']}", standing, address, leads
    name = node.get("name", f"{kind} {node['id']}")
    return name, node["id"], standing, address, leads, node.get("pid")
