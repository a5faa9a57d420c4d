"""`klamm metadata …`: the metadata log, backups, and restoring them."""

from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Annotated, Any

import typer

from klamm.common.ids import Offset
from klamm_tools.admin_client.controllers import ControllerApi, all_pages
from klamm_tools.cli import backup, output, target
from klamm_tools.cli.brokers import broker_json
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.cli.quorum import recover
from klamm_tools.terminal import printable

app = typer.Typer(
    no_args_is_help=True,
    rich_markup_mode=None,
    help="Dump, back up and restore the cluster's metadata.",
)

PROGRESS_INTERVAL_MS = 100


CONTROL_RECORDS = ("leader_change", "voters", "snapshot_header", "snapshot_footer")


AtOption = Annotated[
    int | None,
    typer.Option(
        "--at",
        min=0,
        metavar="OFFSET",
        help="With --image: print the metadata as it was before this offset.",
    ),
]


@app.callback()
def _metadata() -> None:
    """Show, back up and restore the cluster's metadata."""


app.command("backup")(backup.backup)
app.command("restore")(recover.restore)


@app.command("dump")
@pass_connection
def dump(
    connection: Connection,
    from_offset: Annotated[
        int, typer.Option("--from-offset", min=0, help="The offset of the first record to print.")
    ] = 0,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new records until Ctrl-C.")
    ] = False,
    image: Annotated[
        bool, typer.Option("--image", help="Print the current metadata instead of the records.")
    ] = False,
    at: AtOption = None,
    log_dir: Annotated[
        Path | None,
        typer.Option("--log-dir", help="Read a node's files, a .checkpoint or a backup."),
    ] = None,
    format_: OutputOption = Output.JSON,
) -> None:
    """Print the metadata log as JSON, one record per line, or the cluster's current metadata.

    \b
    klamm metadata dump
    klamm metadata dump --follow --from-offset 100
    klamm metadata dump --image
    klamm metadata dump --image --at 100
    klamm metadata dump --log-dir DIR/controller-1/data
    klamm metadata dump --log-dir DIR/controller-1/data/__cluster_metadata-0/….checkpoint
    klamm metadata dump --log-dir monday.backup
    """
    if at is not None and (log_dir is not None or not image):
        raise typer.BadParameter("--at requires --image and cannot be used with --log-dir")
    if log_dir is not None:
        from klamm_tools.cli.log_files import read_metadata_log

        _write_events(read_metadata_log(log_dir, from_offset), format_)
        return
    if image:
        state = connection.call_controllers(_image_query(at, connection.timeout_ms))
        output.write_json(state)
        return

    async def work(controllers: ControllerApi) -> None:
        end = await _end_offset(controllers, connection.timeout_ms)
        async for response in controllers.watch(
            Offset(from_offset),
            progress_interval_ms=PROGRESS_INTERVAL_MS,
            timeout_ms=connection.timeout_ms,
        ):
            _write_events((output.message_json(event) for event in response.events), format_)
            if not follow and response.header.offset >= end:
                return

    connection.call_controllers(work, at_most_s=target.FOREVER_S if follow else None)


def _image_query(
    at: int | None, timeout_ms: int
) -> Callable[[ControllerApi], Awaitable[dict[str, Any]]]:
    """Get the cluster's metadata, as it was before the offset `at` if that is given."""

    async def work(controllers: ControllerApi) -> dict[str, Any]:
        from klamm.v1 import metadata_pb2 as metadata

        consistency = metadata.Consistency()
        if at is not None:
            consistency = metadata.Consistency(level=metadata.CONSISTENCY_LEVEL_EXACT, offset=at)
        brokers_request = metadata.ListBrokersRequest(consistency=consistency)
        cluster = await all_pages(controllers.list_brokers, brokers_request, timeout_ms)
        request = metadata.DescribeTopicsRequest(consistency=consistency)
        response = await all_pages(controllers.describe_topics, request, timeout_ms)
        return {
            "offset": response.header.offset,
            "epoch": response.header.epoch,
            "leader_id": response.header.leader_id,
            "cluster_id": response.header.cluster_id,
            "brokers": [broker_json(broker) for broker in cluster.brokers],
            "topics": [output.message_json(topic) for topic in response.topics],
        }

    return work


async def _end_offset(controllers: ControllerApi, timeout_ms: int) -> int:
    """The last committed offset, at which a dump ends."""
    from klamm.v1 import metadata_pb2 as metadata

    # This query reads no configs, so a value that breaks other queries can still be dumped.
    response = await controllers.describe_features(metadata.DescribeFeaturesRequest(), timeout_ms)
    return response.header.offset


def _write_events(events: Iterable[dict[str, Any]], format_: Output) -> None:
    for event in events:
        if format_ is Output.JSON:
            output.write_json_line(event)
        else:
            typer.echo(printable(_line(event)))


def _line(event: dict[str, Any]) -> str:
    """Format a record as text."""
    body = event.get("record") or {key: event[key] for key in CONTROL_RECORDS if key in event}
    fields = " ".join(f"{kind} {_brief(value)}" for kind, value in body.items())
    return f"{event['offset']:>10} epoch {event['epoch']:<5} {fields}"


def _brief(value: Any) -> str:
    match value:
        case dict():
            return " ".join(f"{key}={_brief(inner)}" for key, inner in value.items())
        case list():
            return "[" + ", ".join(_brief(inner) for inner in value) + "]"
    return str(value)
