"""The `klamm status` command. In its JSON, values that are unknown without a leader are null."""

from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import typer

from klamm.common.errors import KlammError, UnreachableError
from klamm.common.formatting import format_count
from klamm.quorum_status import wording
from klamm.quorum_status.status import (
    ControllerState,
    Process,
    QuorumState,
    QuorumStatus,
    combine,
)
from klamm.quorum_status.survey import SURVEY_TIMEOUT_MS, Survey
from klamm_tools.admin_client import health_wording
from klamm_tools.admin_client.clock_notes import clock_notes
from klamm_tools.admin_client.controllers import ControllerApi, all_pages
from klamm_tools.admin_client.health import (
    Severity,
    assess,
    has_fragile_topics,
    stuck_brokers,
    unresponsive_brokers,
)
from klamm_tools.cli import diagnosis, output
from klamm_tools.cli.brokers import broker_json
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.cli.target import FOREVER_S
from klamm_tools.local_cluster.processes import cluster_file, state
from klamm_tools.terminal import printable

if TYPE_CHECKING:
    from klamm.v1.quorum_pb2 import ReplicaState

TOPICS_TIMEOUT_MS = 1_000
"""How long to wait for the topics, without which the verdict only lacks their names."""

COLOURS = {
    Severity.OK: typer.colors.GREEN,
    Severity.WARNING: typer.colors.YELLOW,
    Severity.OUTAGE: typer.colors.RED,
    Severity.UNKNOWN: typer.colors.YELLOW,
}


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("status")(status)


@pass_connection
def status(
    connection: Connection,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show whether a cluster works, and list its nodes.

    The first three lines say whether metadata can change, whether records can be written with
    acks=all, and how many more nodes may fail. The command writes nothing to find that out.

    If the quorum has no leader, it shows what is still known and exits with status 3. It waits only
    a few seconds for a leader, unless you set --timeout.

    \b
    klamm status
    klamm status --bootstrap-server localhost:9092 -o json
    """
    connection = connection.for_display()
    directory = connection.target.directory
    try:
        quorum = connection.quorum_status()
    except UnreachableError:
        _write(_without_description(combine(Survey()), {}, directory), directory, format_)
        raise
    if quorum.state is QuorumState.LEADER:
        if connection.controller is not None:
            # The given controllers may be cut off from the leader that the survey has found.
            confirmed = [view.address for view in quorum.survey.views if view.is_confirmed]
            connection = replace(connection, controller=",".join(confirmed))
        work = partial(_describe_cluster, quorum=quorum, timeout_ms=connection.timeout_ms)
        try:
            cluster = connection.call_controllers(work)
        except KlammError:
            if not quorum.failing_tasks:
                raise
            # Whatever breaks a periodic task may also prevent the cluster from being described.
            cluster = _without_description(quorum, {}, directory)
        _write(cluster, directory, format_)
        return
    brokers = {}
    if quorum.survey.views:
        brokers = connection.call_controllers(
            _last_known_brokers, at_most_s=FOREVER_S, needs_majority=False
        )
    cluster = _without_description(quorum, brokers, directory)
    if format_ is not Output.JSON:  # The error that follows the table says the same.
        problem = wording.sentence(wording.problem(quorum, quorum.name))
        cluster["notes"] = [note for note in cluster["notes"] if note != problem]
    _write(cluster, directory, format_)
    raise diagnosis.error_of(quorum, directory)


def _write(cluster: dict[str, Any], directory: Path | None, format_: Output) -> None:
    if directory is not None:
        cluster = _with_processes(cluster, directory)
    if format_ is Output.JSON:
        output.write_json(cluster)
        return
    _write_verdict(cluster["verdict"])
    if cluster["controllers"]:
        typer.echo()
        _write_nodes(cluster)
    if cluster["offset"] is not None:
        default_directories = {state.default_directory(secure=secure) for secure in (False, True)}
        where = "" if directory is None or directory in default_directories else f" in {directory}"
        summary = (
            f"Cluster {cluster['cluster_id']}{where} has "
            f"{format_count(cluster['topics'], 'topic')}, "
            f"as of metadata offset {cluster['offset']}."
        )
        typer.echo(printable(summary))


async def _describe_cluster(
    controllers: ControllerApi, quorum: QuorumStatus, timeout_ms: int
) -> dict[str, Any]:
    from klamm.v1 import metadata_pb2 as pb

    assert quorum.leader is not None
    cluster = await controllers.describe_cluster(pb.DescribeClusterRequest(), timeout_ms=timeout_ms)
    topics = []
    if has_fragile_topics(cluster):
        with suppress(KlammError):  # The user may not be allowed to describe topics.
            first_page = await controllers.describe_topics(
                pb.DescribeTopicsRequest(), TOPICS_TIMEOUT_MS
            )
            topics = list(first_page.topics)
    behind = {row.node_id: row.records_behind for row in _replicas(quorum) if row.is_reader}
    unresponsive = unresponsive_brokers(quorum, cluster)
    stuck = stuck_brokers(quorum, cluster)
    is_reported = quorum.leader_description is not None
    return {
        "verdict": health_wording.to_json(assess(quorum, cluster, topics), quorum),
        "cluster_id": cluster.header.cluster_id,
        "leader_id": quorum.leader.id,
        "epoch": quorum.epoch,
        "offset": cluster.header.offset,
        **_quorum_json(quorum, health_wording.cluster_notes(cluster, quorum)),
        "brokers": [
            {
                **broker_json(broker),
                "records_behind": behind.get(broker.broker_id),
                "unresponsive": broker.broker_id in unresponsive if is_reported else None,
                "stuck": broker.broker_id in stuck if is_reported else None,
            }
            for broker in cluster.brokers
        ],
        "unregistered_brokers": [
            {"id": broker_id, "replicas": replica_count}
            for broker_id, replica_count in sorted(cluster.unregistered_replica_counts.items())
        ],
        "expiry_paused": cluster.is_expiry_paused,
        "topics": cluster.topic_count,
        "partitions": cluster.partition_count,
        "offline_partitions": cluster.offline_partition_count,
        "under_replicated_partitions": cluster.under_replicated_partition_count,
    }


async def _last_known_brokers(controllers: ControllerApi) -> dict[int, dict[str, Any]]:
    from klamm.v1 import metadata_pb2 as pb

    request = pb.ListBrokersRequest(consistency=pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL))
    with suppress(KlammError):
        listed = await all_pages(controllers.list_brokers, request, SURVEY_TIMEOUT_MS)
        return {broker.broker_id: broker_json(broker) for broker in listed.brokers}
    return {}


def _without_description(
    quorum: QuorumStatus, brokers: dict[int, dict[str, Any]], directory: Path | None
) -> dict[str, Any]:
    """Build the same fields as `_describe_cluster`, if no leader has described the cluster."""
    for node in () if directory is None else cluster_file.read(directory).brokers:
        brokers.setdefault(node.node_id, {"id": node.node_id, "rack": node.rack, "listeners": {}})
    unknown = dict.fromkeys(
        ("leaders", "replicas", "broker_epoch", "records_behind", "unresponsive", "stuck")
    )
    return {
        "verdict": health_wording.to_json(assess(quorum, None), quorum),
        "cluster_id": next((view.cluster_id for view in quorum.survey.views), None),
        "leader_id": None if quorum.leader is None else quorum.leader.id,
        "epoch": quorum.epoch,
        "offset": None,
        **_quorum_json(quorum, [] if brokers else ["The list of brokers is unavailable."]),
        "brokers": [
            {**brokers[node_id], **unknown, "state": "unknown"} for node_id in sorted(brokers)
        ]
        or None,
        **dict.fromkeys(
            (
                "unregistered_brokers",
                "expiry_paused",
                "topics",
                "partitions",
                "offline_partitions",
                "under_replicated_partitions",
            )
        ),
    }


def _replicas(quorum: QuorumStatus) -> "list[ReplicaState]":
    """Return the metadata log's replicas as the leader sees them, ordered by last fetch time.

    A node whose disk was replaced appears twice, with its current disk last.
    """
    description = quorum.leader_description
    replicas = [] if description is None else [*description.current_voters, *description.observers]
    return sorted(replicas, key=lambda replica: replica.last_fetch_timestamp_ms)


def _quorum_json(quorum: QuorumStatus, other_notes: list[str]) -> dict[str, Any]:
    has_leader = quorum.state is QuorumState.LEADER
    description = quorum.leader_description
    heard_from = {row.node_id: row for row in _replicas(quorum) if row.is_heard}
    controllers = []
    for row in quorum.controllers:
        is_stopped = row.state in (ControllerState.PAUSED, ControllerState.DOWN)
        is_unknown = row.state is ControllerState.UNREACHABLE and not has_leader
        controllers.append(
            {
                "id": row.id,
                "grpc": row.address,
                "state": row.state,
                "active": None if is_unknown else row.state is ControllerState.ACTIVE,
                "offline": is_stopped
                or (None if description is None else row.id not in heard_from),
                "records_behind": heard_from[row.id].records_behind
                if row.id in heard_from
                else None,
            }
        )
    return {
        "controllers": controllers or None,
        "can_lose": quorum.can_lose,
        "notes": [
            *health_wording.controller_notes(quorum),
            *clock_notes(quorum),
            *other_notes,
        ],
    }


def _with_processes(cluster: dict[str, Any], directory: Path) -> dict[str, Any]:
    """Add each local node's name, pid and process state, and each local broker's address.

    The pid is null if the node is down. Nodes on other machines are left unchanged.
    """
    nodes = cluster_file.read(directory)
    for kind, processes in (
        ("controllers", nodes.controllers),
        ("brokers", nodes.brokers),
        ("unregistered_brokers", nodes.brokers),
    ):
        known = {process.node_id: process for process in processes}
        for node in cluster[kind] or ():
            if node["id"] in known:
                process = known[node["id"]]
                node |= {"name": process.name, "pid": process.pid, "process": process.state}
                if kind != "controllers":
                    node["address"] = process.address
    return {
        **cluster,
        "cluster_id": cluster["cluster_id"] or nodes.cluster_id,
        "dir": str(directory),
    }


def _write_verdict(verdict: dict[str, dict[str, Any]]) -> None:
    width = max(len(row["question"]) for row in verdict.values())
    for row in verdict.values():
        headline = typer.style(f"{row['headline']}.", COLOURS[row["severity"]], bold=True)
        typer.echo(f"{row['question']:{width}}  {headline} {printable(row['detail'])}".rstrip())


def _write_nodes(cluster: dict[str, Any]) -> None:
    is_local = "dir" in cluster
    rows = [
        _status_row(controller, "controller", controller["grpc"] or None, None, is_local)
        for controller in cluster["controllers"]
    ]
    brokers = cluster["brokers"] or []
    for broker in brokers:
        address = ",".join(broker["listeners"].values()) or broker.get("address", "-")
        is_known = broker["leaders"] is not None
        leads = f"{broker['leaders']} of {broker['replicas']}" if is_known else None
        rows.append(_status_row(broker, "broker", address, leads, is_local))
    for broker in cluster["unregistered_brokers"] or ():
        node = {**broker, "state": "unregistered", "records_behind": None}
        leads = f"0 of {broker['replicas']}"
        rows.append(_status_row(node, "broker", broker.get("address"), leads, is_local))
    columns = ["NODE", "STATE", "ADDRESS", "LEADS"]
    output.write_table(["NODE", "ID", *columns[1:], "PID"] if is_local else columns, rows)
    for note in cluster["notes"]:
        typer.echo(printable(note))
    if any(map(_is_behind, (*cluster["controllers"], *brokers))):
        typer.echo("If a node's metadata stays behind, see its /readyz and its log for the reason.")


def _is_behind(node: dict[str, Any]) -> bool:
    """Whether a node takes part in the cluster, but lacks committed metadata."""
    is_running = node.get("process", Process.RUNNING) is Process.RUNNING
    is_silent = node.get("offline") or node.get("unresponsive")
    takes_part = is_running and not is_silent and node["state"] != "fenced"
    return takes_part and bool(node["records_behind"] or node.get("stuck"))


def _status_row(
    node: dict[str, Any], kind: str, address: str | None, leads: str | None, is_local: bool
) -> tuple[object, ...]:
    label = node["state"]
    if kind == "broker" and node.get("process", Process.RUNNING) is not Process.RUNNING:
        label = node["process"]
    elif node.get("unresponsive"):
        label = "unresponsive"
    elif node.get("stuck"):
        label += ", metadata stuck"
    elif _is_behind(node):
        label += f", metadata {node['records_behind']} records behind"
    if not is_local:
        return f"{kind}-{node['id']}", label, address, leads
    name = node.get("name", f"{kind} {node['id']}")
    return name, node["id"], label, address, leads, node.get("pid")
