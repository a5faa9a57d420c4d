"""`klamm quorum describe` and `transfer`. The output has the fields of `kafka-metadata-quorum`."""

import json
from collections.abc import Iterable
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.admin_client.controllers import Controllers
from klamm.cli import output
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.common.config.listeners import format_address
from klamm.common.errors import UnreachableError
from klamm.local_cluster.processes import cluster_file

if TYPE_CHECKING:
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1 import metadata_pb2 as metadata
    from klamm.v1 import quorum_pb2 as quorum

FETCH_AGE_MS_MAX = 3_000
"""Somewhat more than Kafka's controller.quorum.fetch.timeout.ms."""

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
        bool, typer.Option("--status", help="Show only the leader, the epoch and the voters.")
    ] = False,
    replication: Annotated[
        bool, typer.Option("--replication", help="Show only the replicas and their lag.")
    ] = False,
    human_readable: Annotated[
        bool, typer.Option("--human-readable", help="Print times in a human-readable format.")
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Describe the quorum's leader and replicas, as Kafka's tool does.

    \b
    klamm quorum describe --status
    klamm quorum describe --replication --human-readable
    klamm quorum describe -o json | jq .leader_id
    """

    async def question(
        controllers: Controllers,
    ) -> "metadata.MetadataServiceDescribeQuorumResponse":
        return await controllers.describe_quorum(timeout_ms=connection.timeout_ms)

    response = connection.ask(question)
    answer = response.quorum
    replicas = replicas_json(answer)
    directory = connection.target.directory
    if directory is not None:
        replicas = _with_names(replicas, directory)
    described = {**status_json(answer), "replicas": replicas}
    if format_ is Output.JSON:
        output.write_json(described)
    else:
        if status or not replication:
            typer.echo(status_text(described))
        if not status and not replication:
            typer.echo()
        if replication or not status:
            typer.echo(replication_text(described["replicas"], human_readable=human_readable))
    if answer.leader_id < 0:
        raise UnreachableError(f"The quorum has no leader: {response.no_leader_reason}.")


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

    async def question(controllers: Controllers) -> "admin.TransferLeadershipResponse":
        from klamm.v1 import admin_pb2 as admin

        timeout_ms = connection.timeout_ms
        request = admin.TransferLeadershipRequest(voter_id=voter_id, timeout_ms=timeout_ms)
        return await controllers.transfer_leadership(request, timeout_ms=timeout_ms)

    voter_id = connection.target.controller_id("--to", to)
    answer = connection.ask(question)
    leader = cluster_file.controller_label(answer.leader_id, connection.target.directory)
    former = cluster_file.controller_label(answer.former_leader_id, connection.target.directory)
    if format_ is Output.JSON:
        output.write_json(output.message_json(answer))
    elif answer.former_leader_id == answer.leader_id:
        typer.echo(f"{leader} is already the leader, in epoch {answer.leader_epoch}.")
    else:
        typer.echo(
            f"Leadership moved from {former} to {leader} in epoch {answer.leader_epoch}, after "
            f"{answer.took_ms} ms."
        )


def status_json(answer: "quorum.DescribeQuorumResponse") -> dict[str, Any]:
    """The fields of Kafka's `describe --status`, in snake_case."""
    lag, lag_time_ms = _max_follower_lag(answer)
    return {
        "cluster_id": answer.cluster_id,
        "leader_id": answer.leader_id,
        "leader_epoch": answer.leader_epoch,
        "high_watermark": answer.high_watermark,
        "max_follower_lag": lag,
        "max_follower_lag_time_ms": lag_time_ms,
        "current_voters": _voters_json(answer),
        "current_observers": [
            {"id": observer.node_id, "directory_id": output.uuid_text(observer.directory_id)}
            for observer in answer.observers
        ],
    }


def replicas_json(answer: "quorum.DescribeQuorumResponse") -> list[dict[str, Any]]:
    """The rows of Kafka's `describe --replication`: the leader, then followers, then observers."""
    leader = _leader(answer)
    leader_end = leader.log_end_offset if leader is not None else answer.high_watermark
    followers = [voter for voter in answer.current_voters if voter.node_id != answer.leader_id]
    rows = [("Leader", leader)] if leader is not None else []
    rows += [("Follower", follower) for follower in followers]
    rows += [("Observer", observer) for observer in answer.observers]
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


def _with_names(replicas: list[dict[str, Any]], directory: Path) -> list[dict[str, Any]]:
    """Add the names of the nodes in a local cluster; null for others."""
    cluster = cluster_file.read(directory)
    controllers = {controller.node_id: controller.name for controller in cluster.controllers}
    # In older clusters a broker may have the id of a controller; only these vote.
    observers = controllers | {broker.node_id: broker.name for broker in cluster.brokers}
    known = {"Leader": controllers, "Follower": controllers, "Observer": observers}
    return [
        {**replica, "name": known[replica["status"]].get(replica["node_id"])}
        for replica in replicas
    ]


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
    # The times are from the leader's clock, and its own one is the most recent.
    now_ms = max((replica["last_fetch_timestamp"] for replica in replicas), default=0)
    show = partial(_time_and_age, now_ms) if human_readable else str
    named = any("name" in replica for replica in replicas)
    columns = (*REPLICATION_COLUMNS, "Name") if named else REPLICATION_COLUMNS
    rows = [columns] + [
        (
            str(replica["node_id"]),
            replica["directory_id"],
            str(replica["log_end_offset"]),
            str(replica["lag"]),
            show(replica["last_fetch_timestamp"]),
            show(replica["last_caught_up_timestamp"]),
            replica["status"] + (" (recovering, not voting)" if replica["recovering"] else ""),
            *([replica["name"] or "-"] if named else []),
        )
        for replica in replicas
    ]
    widths = [max(len(row[column]) for row in rows) for column in range(len(columns))]
    return "\n".join(
        "\t".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + "\t"
        for row in rows
    )


def _voters_json(answer: "quorum.DescribeQuorumResponse") -> list[dict[str, Any]]:
    voters = {voter.voter_id: voter for voter in answer.voters}
    shown: list[dict[str, Any]] = []
    for voter in answer.current_voters:
        row: dict[str, Any] = {
            "id": voter.node_id,
            "directory_id": output.uuid_text(voter.directory_id),
            "endpoints": [],
        }
        if voter.node_id in voters and voters[voter.node_id].HasField("endpoint"):
            at = voters[voter.node_id].endpoint
            name = at.name or "CONTROLLER"
            row["endpoints"] = [f"{name}://{format_address(at.host, at.port)}"]
        shown.append(row)
    return shown


def _kafka_spelling(node: dict[str, Any]) -> dict[str, Any]:
    """Kafka prints `directoryId` in this place."""
    return {("directoryId" if key == "directory_id" else key): v for key, v in node.items()}


def offline_voters(answer: "quorum.DescribeQuorumResponse") -> set[int]:
    """The ids of voters from which the leader has no recent fetch."""
    leader = _leader(answer)
    if leader is None:
        return set()
    oldest_ms = leader.last_fetch_timestamp_ms - FETCH_AGE_MS_MAX
    voters = answer.current_voters
    return {voter.node_id for voter in voters if voter.last_fetch_timestamp_ms < oldest_ms}


def records_behind(
    response: "quorum.DescribeQuorumResponse", replicas: "Iterable[quorum.ReplicaState]"
) -> dict[int, int]:
    """For each of `replicas` that has not recently caught up with the leader, the number of
    committed records that it lacks, by node id. One that has never fetched is left out."""
    leader = _leader(response)
    if leader is None:
        return {}
    oldest_ms = leader.last_fetch_timestamp_ms - FETCH_AGE_MS_MAX
    return {
        replica.node_id: response.high_watermark - replica.log_end_offset
        for replica in replicas
        if 0 <= replica.log_end_offset < response.high_watermark
        and replica.last_caught_up_timestamp_ms < oldest_ms
    }


def _leader(answer: "quorum.DescribeQuorumResponse") -> "quorum.ReplicaState | None":
    voters = answer.current_voters
    return next((voter for voter in voters if voter.node_id == answer.leader_id), None)


def _max_follower_lag(answer: "quorum.DescribeQuorumResponse") -> tuple[int, int]:
    """The largest lag of a voter in records and in ms; -1 if it is unknown."""
    leader = _leader(answer)
    if leader is None:
        return -1, -1
    last = min(answer.current_voters, key=lambda voter: voter.log_end_offset)
    lag = leader.log_end_offset - last.log_end_offset
    if last is leader or lag == 0:
        return lag, 0
    known = leader.last_caught_up_timestamp_ms >= 0 and last.last_caught_up_timestamp_ms >= 0
    behind_ms = leader.last_caught_up_timestamp_ms - last.last_caught_up_timestamp_ms
    return lag, behind_ms if known else -1


def _time_and_age(now_ms: int, timestamp_ms: int) -> str:
    if timestamp_ms < 0:
        return "unknown"
    at = datetime.fromtimestamp(timestamp_ms / 1_000, UTC).astimezone()
    return f"{max(0, now_ms - timestamp_ms)} ms ago ({at:%H:%M:%S})"
