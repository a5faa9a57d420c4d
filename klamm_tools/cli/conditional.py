"""Implements `--if-unchanged-since`, which rejects a change if the topic was modified meanwhile.

Kafka's protocol has no conditional requests, so these go directly to the controllers. The functions
raise the same errors as `Connection.call_controllers`, and RefusedItemsError if a change is
rejected, for example because of a conflict.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated

import typer

from klamm.metadata.moves import Move
from klamm_tools.cli import output
from klamm_tools.cli.connection import Connection

OPTION = typer.Option(
    "--if-unchanged-since",
    metavar="OFFSET",
    min=0,
    max=2**63 - 1,
    help="Reject the change if an administrator has created or changed the topic since this "
    "metadata offset, which `klamm topics describe` shows. Cannot be used with "
    "--bootstrap-server.",
)
ConditionOption = Annotated[int | None, OPTION]


def check_target(connection: Connection) -> None:
    """Call this before a conditional command sends anything.

    Raises:
        typer.BadParameter: The user has selected the cluster by its brokers.
    """
    if connection.bootstrap_server is not None:
        raise typer.BadParameter(
            "--if-unchanged-since cannot be combined with --bootstrap-server, because Kafka's "
            "protocol has no conditional requests: use --controller or --dir"
        )


def alter_configs(
    connection: Connection,
    name: str,
    values: Mapping[str, str],
    deleted: Sequence[str],
    offset: int,
) -> None:
    """Set `values` and remove the keys in `deleted`, if the topic is unchanged since `offset`."""
    from klamm.controller_client.item_errors import check_items
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1.records_pb2 import CONFIG_RESOURCE_TYPE_TOPIC

    request = admin.IncrementalAlterConfigsRequest(if_unchanged_since=offset)
    topic = request.resources.add(resource_type=CONFIG_RESOURCE_TYPE_TOPIC, resource_name=name)
    for key, value in values.items():
        topic.alterations.add(key=key, operation=admin.ALTER_CONFIG_OPERATION_SET, value=value)
    for key in deleted:
        topic.alterations.add(key=key, operation=admin.ALTER_CONFIG_OPERATION_DELETE)
    response = connection.call_controllers(
        lambda controllers: controllers.incremental_alter_configs(request, connection.timeout_ms)
    )
    check_items(response)


def create_partitions(connection: Connection, name: str, count: int, offset: int) -> None:
    """Give a topic `count` partitions in total, if it is unchanged since `offset`."""
    from klamm.controller_client.item_errors import check_items
    from klamm.v1 import admin_pb2 as admin

    request = admin.CreatePartitionsRequest(if_unchanged_since=offset)
    request.topics.add(name=name, num_partitions=count)
    response = connection.call_controllers(
        lambda controllers: controllers.create_partitions(request, connection.timeout_ms)
    )
    check_items(response)


def delete(connection: Connection, names: Sequence[str], offset: int, *, if_exists: bool) -> None:
    """Delete those of the topics that are unchanged since `offset`."""
    from klamm.controller_client.item_errors import check_items
    from klamm.v1 import admin_pb2 as admin

    topics = [admin.TopicReference(name=name) for name in names]
    request = admin.DeleteTopicsRequest(topics=topics, if_unchanged_since=offset)
    response = connection.call_controllers(
        lambda controllers: controllers.delete_topics(request, connection.timeout_ms)
    )
    for result in response.results:
        if if_exists and result.error_code == admin.ERROR_CODE_UNKNOWN_TOPIC_OR_PARTITION:
            output.note(f"{result.name} does not exist.")
            result.error_code = admin.ERROR_CODE_NONE
    check_items(response)


def reassign(connection: Connection, moves: Sequence[Move], offset: int) -> None:
    """Start the moves for topics that are unchanged since `offset`. A move without replicas is a
    cancellation."""
    from klamm.controller_client.item_errors import check_items
    from klamm.v1 import admin_pb2 as admin
    from klamm.v1.records_pb2 import BrokerList

    request = admin.AlterPartitionReassignmentsRequest(if_unchanged_since=offset)
    for partition, replicas in moves:
        brokers = BrokerList(broker_ids=replicas) if replicas else None
        request.partitions.add(topic=partition.topic, partition=partition.number, replicas=brokers)
    response = connection.call_controllers(
        lambda controllers: controllers.alter_partition_reassignments(
            request, connection.timeout_ms
        )
    )
    check_items(response)
