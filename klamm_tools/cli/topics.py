"""The `klamm topics` commands, a concise alternative to `kafka-topics` for everyday tasks.

Topics are created and deleted over Kafka's protocol. They are listed and described over gRPC,
because the controllers have the current state, and can explain why a partition is offline.
Conditional changes also go to the controllers.
"""

from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.common.errors import ApiError, CommandError, ErrorCode, UnreachableError
from klamm.common.ids import format_uuid
from klamm_tools.admin_client.controllers import ControllerApi, all_pages
from klamm_tools.admin_client.min_insync import min_insync
from klamm_tools.cli import conditional, output
from klamm_tools.cli.conditional import ConditionOption
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption, key_values
from klamm_tools.terminal import printable

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Create, list, describe, alter and delete topics.",
)


AtMinIsrOption = Annotated[
    bool,
    typer.Option(
        "--at-min-isr-partitions",
        help="Show only partitions where one more failure would stop writes with acks=all.",
    ),
]
UnderMinIsrOption = Annotated[
    bool,
    typer.Option(
        "--under-min-isr-partitions",
        help="Show only partitions with too few in-sync replicas for writes with acks=all.",
    ),
]
PartitionsOption = Annotated[
    int,
    typer.Option(
        "--partitions", "-p", help="The number of partitions; -1 uses the cluster's default."
    ),
]
ReplicationFactorOption = Annotated[
    int,
    typer.Option(
        "--replication-factor",
        "-r",
        help="The number of replicas per partition; -1 uses the cluster's default.",
    ),
]


@app.command("create")
@pass_connection
def create(
    connection: Connection,
    name: str,
    partitions: PartitionsOption = -1,
    replication_factor: ReplicationFactorOption = -1,
    config: Annotated[
        list[str] | None, typer.Option("--config", "-c", metavar="KEY=VALUE", help="Topic configs.")
    ] = None,
    if_not_exists: Annotated[
        bool, typer.Option("--if-not-exists", help="Do not fail if the topic already exists.")
    ] = False,
    validate_only: Annotated[
        bool,
        typer.Option("--validate-only", help="Validate the request without creating anything."),
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Create a topic and wait until it is committed.

    \b
    klamm topics create orders --partitions 6 --replication-factor 3
    klamm topics create audit -c min.insync.replicas=2 -c retention.ms=86400000
    """
    configs = key_values(config or [])

    async def work(client: "KafkaClient") -> dict[str, Any]:
        from klamm_tools.admin_client import topics

        topic = await topics.create(
            client,
            name,
            partitions=partitions,
            replication_factor=replication_factor,
            configs=configs,
            validate_only=validate_only,
        )
        return {
            "name": name,
            "topic_id": format_uuid(topic.topic_id),
            "partitions": topic.num_partitions,
            "replication_factor": topic.replication_factor,
        }

    connection.check_majority()
    try:
        topic = connection.request(work)
    except ApiError as error:
        if if_not_exists and error.code is ErrorCode.TOPIC_ALREADY_EXISTS:
            output.note(f"{name} already exists.")
            return
        raise
    _write([topic], format_, single=True)


@app.command("list")
@pass_connection
def list_(
    connection: Connection,
    prefix: Annotated[
        str, typer.Option("--prefix", help="List only topics with this prefix.")
    ] = "",
    format_: OutputOption = Output.TABLE,
) -> None:
    """List topics, ordered by name.

    The list comes from the controllers. If they cannot provide it, or with --bootstrap-server, it
    comes from a broker, which may not know about the latest changes.

    \b
    klamm topics list
    klamm topics list --prefix orders. -o json
    """

    async def call(controllers: ControllerApi) -> list[dict[str, Any]]:
        from klamm.v1 import metadata_pb2 as metadata

        request = metadata.ListTopicsRequest(name_prefix=prefix)
        response = await all_pages(controllers.list_topics, request, connection.timeout_ms)
        return [
            {
                "name": topic.name,
                "topic_id": output.uuid_text(topic.topic_id),
                "partitions": topic.partition_count,
                "replication_factor": topic.replication_factor,
            }
            for topic in response.topics
        ]

    async def work(client: "KafkaClient") -> list[dict[str, Any]]:
        from klamm_tools.admin_client import topics

        names = [name for name in await topics.names(client) if name.startswith(prefix)]
        return [
            {
                "name": topic.name,
                "topic_id": format_uuid(topic.topic_id),
                "partitions": len(topic.partitions),
                "replication_factor": len(topic.partitions[0].replica_nodes),
            }
            for topic in await topics.describe(client, names)
        ]

    if not connection.target.controllers:
        _write(connection.request(work), format_)
        return
    try:
        _write(connection.for_display().call_controllers(call), format_)
    except (UnreachableError, ApiError):  # The user may have access only to the brokers.
        _write(connection.request(work), format_)
        output.note(output.LAST_KNOWN)


@app.command("describe")
@pass_connection
def describe(
    connection: Connection,
    names: Annotated[
        list[str] | None, typer.Argument(help="The topic names. [default: all]")
    ] = None,
    under_replicated: Annotated[
        bool,
        typer.Option(
            "--under-replicated-partitions", help="Show only partitions with out-of-sync replicas."
        ),
    ] = False,
    at_min_isr: AtMinIsrOption = False,
    under_min_isr: UnderMinIsrOption = False,
    unavailable: Annotated[
        bool,
        typer.Option("--unavailable-partitions", help="Show only partitions without a leader."),
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Describe the partitions of topics, with leaders and replicas.

    \b
    klamm topics describe orders
    klamm topics describe --under-replicated-partitions
    klamm topics describe --at-min-isr-partitions
    """
    wanted = names or []

    async def work(controllers: ControllerApi) -> tuple[list[dict[str, Any]], list[str]]:
        from klamm.v1 import metadata_pb2 as metadata

        request = metadata.DescribeTopicsRequest(names=wanted)
        response = await all_pages(controllers.describe_topics, request, connection.timeout_ms)
        for topic in response.topics:
            for partition in topic.partitions:
                partition.min_insync_replicas = min_insync(topic, partition)
        offset = {"metadata_offset": response.header.offset}
        topics = [output.message_json(topic) | offset for topic in response.topics]
        return topics, [*response.unknown_names]

    topics, unknown = connection.call_controllers(work)
    for topic in topics:
        topic["partitions"] = [
            partition
            for partition in topic["partitions"]
            if (not under_replicated or _lacks_replicas(partition))
            and (not unavailable or partition["leader_id"] == -1)
            and (not at_min_isr or len(partition["isr"]) == partition["min_insync_replicas"])
            and (not under_min_isr or len(partition["isr"]) < partition["min_insync_replicas"])
        ]
    if format_ is Output.JSON:
        output.write_json(topics)
    elif topics or not unknown:
        _write_partitions(topics)
    if unknown:
        raise CommandError(printable(f"Unknown topic: {', '.join(unknown)}."))


@app.command("alter")
@pass_connection
def alter(
    connection: Connection,
    name: str,
    if_unchanged_since: Annotated[int, conditional.OPTION],
    config: Annotated[
        list[str] | None, typer.Option("--config", "-c", metavar="KEY=VALUE", help="Set a config.")
    ] = None,
    delete_config: Annotated[
        list[str] | None, typer.Option("--delete-config", metavar="KEY", help="Remove a config.")
    ] = None,
    partitions: Annotated[
        int | None,
        typer.Option(
            "--partitions", "-p", min=1, max=2**31 - 1, help="The new number of partitions."
        ),
    ] = None,
) -> None:
    """Change a topic, unless somebody else has changed it.

    For a change without a condition, use kafka-configs or kafka-topics.

    \b
    klamm topics alter orders -c retention.ms=-1 --if-unchanged-since 1234
    klamm topics alter orders --partitions 12 --if-unchanged-since 1234
    """
    conditional.check_target(connection)
    if bool(config or delete_config) == (partitions is not None):
        raise typer.BadParameter(
            "one of --config, --delete-config and --partitions is required; --partitions cannot "
            "be combined with the others"
        )
    if partitions is None:
        values = key_values(config or [])
        conditional.alter_configs(connection, name, values, delete_config or [], if_unchanged_since)
    else:
        conditional.create_partitions(connection, name, partitions, if_unchanged_since)


@app.command("delete")
@pass_connection
def delete(
    connection: Connection,
    names: list[str],
    if_exists: Annotated[
        bool, typer.Option("--if-exists", help="Do not fail if a topic does not exist.")
    ] = False,
    if_unchanged_since: ConditionOption = None,
) -> None:
    """Delete topics and all their records.

    \b
    klamm topics delete orders
    klamm topics delete orders --if-unchanged-since 1234
    """
    if if_unchanged_since is not None:
        conditional.check_target(connection)
        conditional.delete(connection, names, if_unchanged_since, if_exists=if_exists)
        return

    async def work(client: "KafkaClient") -> None:
        from klamm_tools.admin_client import topics

        existing = set(await topics.names(client)) if if_exists else set(names)
        for name in names:
            if name not in existing:
                output.note(f"{name} does not exist.")
        if existing.intersection(names):
            await topics.delete(client, [name for name in names if name in existing])

    connection.check_majority()
    connection.request(work)


def _reassignment_text(partition: dict[str, Any]) -> str:
    """Describe a reassignment: which brokers join and leave. Empty if there is none."""
    ends = (("to", "adding_replicas"), ("away from", "removing_replicas"))
    return ", ".join(
        f"{word} {','.join(map(str, partition[key]))}" for word, key in ends if partition[key]
    )


def _lacks_replicas(partition: dict[str, Any]) -> bool:
    """Whether any replica is out of sync, ignoring those that a reassignment is adding."""
    return len(partition["isr"]) < len(partition["replicas"]) - len(partition["adding_replicas"])


def _write_partitions(topics: list[dict[str, Any]]) -> None:
    columns = ("TOPIC", "PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR")
    output.write_table(columns, [row for topic in topics for row in _rows(topic)])
    for topic in topics:
        for partition in topic["partitions"]:
            name = f"{topic['name']}-{partition['partition']}"
            if partition["offline_reason"]:
                output.note(f"{name}: {partition['offline_reason']}.")
            if moves := _reassignment_text(partition):
                output.note(f"{name} is being moved {moves}.")
    if any(topic["partitions"] for topic in topics):
        output.note(f"As of metadata offset {topics[0]['metadata_offset']}.")


def _rows(topic: dict[str, Any]) -> list[tuple[object, ...]]:
    return [
        (
            topic["name"],
            partition["partition"],
            "none" if partition["leader_id"] == -1 else partition["leader_id"],
            "-" if partition["leader_epoch"] < 0 else partition["leader_epoch"],
            partition["replicas"],
            partition["isr"],
            partition["eligible_leader_replicas"],
        )
        for partition in topic["partitions"]
    ]


def _write(rows: list[dict[str, Any]], format_: Output, *, single: bool = False) -> None:
    if format_ is Output.JSON:
        output.write_json(rows[0] if single else rows)
        return
    columns = list(rows[0]) if rows else ["name"]
    headings = [column.replace("_", " ").upper() for column in columns]
    output.write_table(headings, [[row[key] for key in columns] for row in rows])
