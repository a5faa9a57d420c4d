"""The commands `klamm quorum describe` and `klamm quorum transfer`."""

import json
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.config.listeners import format_address
from klamm.quorum_status import wording
from klamm.quorum_status.status import QuorumState, QuorumStatus
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.health_wording import controller_notes
from klamm_tools.cli import diagnosis, output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.local_cluster.processes import cluster_file

if TYPE_CHECKING:
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import quorum_pb2 as quorum

app = typer.Typer(
    no_args_is_help=True, rich_markup_mode=None, help="Describe and change the controller quorum."
)

REPLICATION_COLUMNS = (
    "NodeId",
    "DirectoryId",
    "LogEndOffset",
    "Lag",
    "LastFetchTimestamp",
    "LastCaughtUpTimestamp",
    "Status",
)


@app.callback()
def _quorum() -> None:
    """Describe and change the controllers' quorum."""


@app.command("describe")
@pass_connection
def describe(
    connection: Connection,
    status: Annotated[
        bool, typer.Option("--status", help="Show the leader, the epoch and the voters.")
    ] = False,
    replication: Annotated[
        bool, typer.Option("--replication", help="Show the replicas and their lag.")
    ] = False,
    human_readable: Annotated[
        bool, typer.Option("--human-readable", help="Like --replication, with readable times.")
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show each controller's own role, epoch, vote and log end, even without a majority.

    A controller that does not respond is shown as unreachable. --status and --replication show the
    leader's view instead, as Kafka's tool does. If no leader is found within a few seconds, the
    exit status is 3.

    \b
    klamm quorum describe
    klamm quorum describe --status
    klamm quorum describe --replication --human-readable
    klamm quorum describe -o json | jq .leader_id
    """
    connection = connection.for_display()
    quorum_status = connection.quorum_status()
    response = _best_description(connection, quorum_status)
    replicas = replicas_json(response)
    directory = connection.target.directory
    if directory is not None:
        replicas = _with_names(replicas, directory)
    controllers = [controller.to_json() for controller in quorum_status.controllers]
    described = {**status_json(response), "replicas": replicas, "controllers": controllers}
    has_leader = quorum_status.state is QuorumState.LEADER
    if format_ is Output.JSON:
        output.write_json(described if has_leader else described | {"current_observers": None})
    elif status or replication or human_readable:
        if not has_leader:
            output.note("This is the last known state. Only a leader knows the observers and lags.")
        if status:
            typer.echo(status_text(described))
        if replication or not status:
            typer.echo(replication_text(replicas, human_readable=human_readable))
    elif controllers:
        _write_controllers(quorum_status)
    if not has_leader:
        raise diagnosis.error_of(quorum_status, directory)


def _best_description(
    connection: Connection, status: QuorumStatus
) -> "quorum.DescribeQuorumResponse":
    """Return the leader's description or, without a leader, the most recent one, which then names
    no leader."""
    from klamm.v1.quorum_pb2 import DescribeQuorumResponse

    if status.leader_description is not None:
        return status.leader_description
    if status.state is QuorumState.LEADER:  # If the user lacks the right, the error will say so.
        return connection.call_controllers(
            lambda controllers: controllers.describe_quorum_by_leader(connection.timeout_ms)
        )
    description = DescribeQuorumResponse(leader_epoch=-1, high_watermark=-1)
    if status.latest_view is not None and status.latest_view.description is not None:
        description.CopyFrom(status.latest_view.description)
    description.leader_id = -1
    return description


def _write_controllers(status: QuorumStatus) -> None:
    def name(node_id: int | None) -> str | None:
        if node_id is None:
            return None
        return "none" if node_id < 0 else status.name(node_id)

    rows = []
    for controller in status.controllers:
        fields = controller.to_json()
        rows.append(
            (
                *(controller.name, controller.id, wording.role(controller), fields["epoch"]),
                *(name(fields["voted_for"]), name(fields["leader_id"]), fields["log_end_offset"]),
                controller.address or None,
            )
        )
    columns = ("NODE", "ID", "ROLE", "EPOCH", "VOTE", "LEADER", "LOG-END", "ADDRESS")
    output.write_table(columns, rows)
    voter_count = len(status.voters)
    if status.can_lose is not None and (status.healthy_count < voter_count or not status.can_lose):
        typer.echo(f"Controllers: {wording.tolerance(voter_count, status.healthy_count)}.")
    for note in controller_notes(status):
        typer.echo(note)


@app.command("transfer")
@pass_connection
def transfer(
    connection: Connection,
    to: Annotated[
        str,
        typer.Option("--to", metavar="ID|NAME", help="The new leader."),
    ],
    format_: OutputOption = Output.TABLE,
) -> None:
    """Transfer the quorum's leadership to another controller, without waiting for a timeout.

    The transfer is rejected if the controller is not a voter, is not responding, or is lagging.

    \b
    klamm quorum transfer --to controller-2
    klamm quorum transfer --to controller-2 -o json | jq .took_ms
    """

    async def work(controllers: ControllerApi) -> "admin.TransferLeadershipResponse":
        from klamm.v1 import admin_pb2 as admin

        timeout_ms = connection.timeout_ms
        request = admin.TransferLeadershipRequest(voter_id=voter_id, timeout_ms=timeout_ms)
        return await controllers.transfer_leadership(request, timeout_ms=timeout_ms)

    voter_id = connection.target.controller_id("--to", to)
    response = connection.call_controllers(work)
    leader = cluster_file.controller_label(response.leader_id, connection.target.directory)
    former = cluster_file.controller_label(response.former_leader_id, connection.target.directory)
    if format_ is Output.JSON:
        output.write_json(output.message_json(response))
    elif response.former_leader_id == response.leader_id:
        typer.echo(f"{leader} is already the leader, in epoch {response.leader_epoch}.")
    else:
        typer.echo(
            f"Leadership moved from {former} to {leader} in epoch {response.leader_epoch}, after "
            f"{response.took_ms} ms."
        )


def status_json(response: "quorum.DescribeQuorumResponse") -> dict[str, Any]:
    """The fields of Kafka's `describe --status`, in snake_case."""
    lag, lag_time_ms = _max_follower_lag(response)
    return {
        "cluster_id": response.cluster_id,
        "leader_id": response.leader_id,
        "leader_epoch": response.leader_epoch,
        "high_watermark": response.high_watermark,
        "max_follower_lag": lag,
        "max_follower_lag_time_ms": lag_time_ms,
        "current_voters": _voters_json(response),
        "current_observers": [
            {"id": observer.node_id, "directory_id": output.uuid_text(observer.directory_id)}
            for observer in response.observers
        ],
    }


def replicas_json(response: "quorum.DescribeQuorumResponse") -> list[dict[str, Any]]:
    """The rows of Kafka's `describe --replication`: the leader, then followers, then observers."""
    leader = _leading_replica(response)
    leader_end = leader.log_end_offset if leader is not None else response.high_watermark
    followers = [voter for voter in response.current_voters if voter.node_id != response.leader_id]
    rows = [("Leader", leader)] if leader is not None else []
    rows += [
        ("Follower" if response.leader_id >= 0 else "Unknown", follower) for follower in followers
    ]
    rows += [("Observer", observer) for observer in response.observers]
    return [
        {
            "node_id": replica.node_id,
            "directory_id": output.uuid_text(replica.directory_id),
            "log_end_offset": replica.log_end_offset,
            "lag": leader_end - replica.log_end_offset if replica.log_end_offset >= 0 else -1,
            "last_fetch_timestamp": replica.last_fetch_timestamp_ms,
            "last_caught_up_timestamp": replica.last_caught_up_timestamp_ms,
            "status": role,
            "recovering": replica.recovering,
        }
        for role, replica in rows
    ]


def _leading_replica(response: "quorum.DescribeQuorumResponse") -> "quorum.ReplicaState | None":
    """The leader among the voters; None if there is none."""
    voters = response.current_voters
    return next((voter for voter in voters if voter.node_id == response.leader_id), None)


def _with_names(replicas: list[dict[str, Any]], directory: Path) -> list[dict[str, Any]]:
    """Add the names of the nodes in a local cluster; null for others."""
    cluster = cluster_file.read(directory)
    names = {node.node_id: node.name for node in (*cluster.controllers, *cluster.brokers)}
    return [{**replica, "name": names.get(replica["node_id"])} for replica in replicas]


def status_text(described: dict[str, Any]) -> str:
    """The output of Kafka's tool, with the same columns."""
    voters = [_kafka_spelling(voter) for voter in described["current_voters"]]
    observers = [_kafka_spelling(observer) for observer in described["current_observers"]]
    fields = {
        "ClusterId": described["cluster_id"],
        "LeaderId": described["leader_id"],
        "LeaderEpoch": described["leader_epoch"],
        "HighWatermark": described["high_watermark"],
        "MaxFollowerLag": described["max_follower_lag"],
        "MaxFollowerLagTimeMs": described["max_follower_lag_time_ms"],
        "CurrentVoters": json.dumps(voters),
        "CurrentObservers": json.dumps(observers),
    }
    return "\n".join(f"{name + ':':<23} {value}" for name, value in fields.items())


def replication_text(replicas: list[dict[str, Any]], *, human_readable: bool) -> str:
    """The output of Kafka's tool, with tabs between the columns. Names come last."""
    # The times come from the leader's clock, and the leader's own is the most recent.
    now_ms = max((replica["last_fetch_timestamp"] for replica in replicas), default=0)
    show = partial(_time_and_age, now_ms) if human_readable else str
    has_names = any("name" in replica for replica in replicas)
    columns = (*REPLICATION_COLUMNS, "Name") if has_names else REPLICATION_COLUMNS
    rows = [columns] + [
        (
            str(replica["node_id"]),
            replica["directory_id"],
            str(replica["log_end_offset"]),
            str(replica["lag"]),
            show(replica["last_fetch_timestamp"]),
            show(replica["last_caught_up_timestamp"]),
            replica["status"] + (" (recovering, not voting)" if replica["recovering"] else ""),
            *([replica["name"] or "-"] if has_names else []),
        )
        for replica in replicas
    ]
    widths = [max(len(row[column]) for row in rows) for column in range(len(columns))]
    return "\n".join(
        "\t".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + "\t"
        for row in rows
    )


def _voters_json(response: "quorum.DescribeQuorumResponse") -> list[dict[str, Any]]:
    voters = {voter.voter_id: voter for voter in response.voters}
    rows: list[dict[str, Any]] = []
    for voter in response.current_voters:
        row: dict[str, Any] = {
            "id": voter.node_id,
            "directory_id": output.uuid_text(voter.directory_id),
            "endpoints": [],
        }
        if voter.node_id in voters and voters[voter.node_id].HasField("endpoint"):
            endpoint = voters[voter.node_id].endpoint
            name = endpoint.name or "CONTROLLER"
            row["endpoints"] = [f"{name}://{format_address(endpoint.host, endpoint.port)}"]
        rows.append(row)
    return rows


def _kafka_spelling(node: dict[str, Any]) -> dict[str, Any]:
    """Kafka prints `directoryId` in this place."""
    return {("directoryId" if key == "directory_id" else key): v for key, v in node.items()}


def _max_follower_lag(response: "quorum.DescribeQuorumResponse") -> tuple[int, int]:
    """The largest lag of a voter in records and in ms; -1 if it is unknown."""
    leader = _leading_replica(response)
    if leader is None:
        return -1, -1
    slowest = min(response.current_voters, key=lambda voter: voter.log_end_offset)
    lag = leader.log_end_offset - slowest.log_end_offset
    if slowest is leader or lag == 0:
        return lag, 0
    is_known = leader.last_caught_up_timestamp_ms >= 0 and slowest.last_caught_up_timestamp_ms >= 0
    behind_ms = leader.last_caught_up_timestamp_ms - slowest.last_caught_up_timestamp_ms
    return lag, behind_ms if is_known else -1


def _time_and_age(now_ms: int, timestamp_ms: int) -> str:
    if timestamp_ms < 0:
        return "unknown"
    local_time = datetime.fromtimestamp(timestamp_ms / 1_000, UTC).astimezone()
    return f"{max(0, now_ms - timestamp_ms)} ms ago ({local_time:%H:%M:%S})"
