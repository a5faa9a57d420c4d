"""`klamm groups …`: the daily uses of `kafka-consumer-groups` in short."""

import time
from datetime import datetime
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.cli import output
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.common.errors import CommandError

if TYPE_CHECKING:
    from klamm.admin.groups import Group, Position
    from klamm.admin.kafka_client import KafkaClient, Place

app = typer.Typer(no_args_is_help=True, rich_markup_mode=None, help="Consumer groups.")

WATCH_S = 1.0
"""The interval of --watch."""


@app.callback()
def _groups() -> None:
    """Show consumer groups, and reset their offsets."""


@app.command("list")
@pass_connection
def list_(connection: Connection, format_: OutputOption = Output.TABLE) -> None:
    """List all groups with their states.

    \b
    klamm groups list
    """

    async def work(client: "KafkaClient") -> list[tuple[str, str]]:
        from klamm.admin import groups

        found = await groups.list_groups(client)
        return [(group.group_id, groups.snake_case(group.group_state)) for group in found]

    groups = connection.request(work)
    if format_ is Output.JSON:
        output.write_json([{"group": group, "state": state} for group, state in groups])
    else:
        output.write_table(("GROUP", "STATE"), groups)


@app.command("describe")
@pass_connection
def describe(
    connection: Connection,
    group: str,
    watch: Annotated[
        bool, typer.Option("--watch", "-w", help="Repeat every second until Ctrl-C.")
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show the members, committed offsets and lag of a group.

    \b
    klamm groups describe billing --watch
    """

    async def work(client: "KafkaClient") -> "tuple[Group, list[Position]]":
        from klamm.admin import groups

        return await groups.progress(client, group)

    while True:
        _show(*connection.request(work), format_)
        if not watch:
            return
        time.sleep(WATCH_S)


def _show(group: "Group", positions: "list[Position]", format_: Output) -> None:
    from klamm.admin.groups import snake_case

    name, state = group.name, snake_case(group.state)
    if format_ is Output.JSON:
        rows = [
            {
                "topic": position.topic,
                "partition": position.partition,
                "current_offset": position.committed,
                "log_end_offset": position.end,
                "lag": position.lag,
                "consumer_id": position.member and position.member.id,
                "host": position.member and position.member.host,
                "client_id": position.member and position.member.client_id,
            }
            for position in positions
        ]
        output.write_json_line({"group": name, "state": state, "partitions": rows})
        return
    output.note(f"Group {name} is {state}.")
    output.write_table(
        (
            "TOPIC",
            "PARTITION",
            "CURRENT-OFFSET",
            "LOG-END-OFFSET",
            "LAG",
            "CONSUMER-ID",
            "HOST",
            "CLIENT-ID",
        ),
        [
            (
                position.topic,
                position.partition,
                position.committed,
                position.end,
                position.lag,
                position.member and position.member.id,
                position.member and position.member.host,
                position.member and position.member.client_id,
            )
            for position in positions
        ],
    )


@app.command("reset")
@pass_connection
def reset(
    connection: Connection,
    group: str,
    to: Annotated[
        str,
        typer.Option("--to", help="earliest, latest, an offset, or a time: 2026-12-31T18:00."),
    ],
    topic: Annotated[
        str | None,
        typer.Option(
            "--topic", help="Only this topic. [default: all topics with committed offsets]"
        ),
    ] = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Only show what would change.")
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Change the committed offsets of a group. Stop its consumers first: it must have no members.

    \b
    klamm groups reset billing --to earliest --topic orders
    klamm groups reset billing --to 2026-12-31T18:00
    """
    time_ms = None if to in ("earliest", "latest") or to.isdecimal() else _time_ms(to)

    async def work(client: "KafkaClient") -> "dict[Place, int]":
        from klamm.admin import groups

        if topic is None:
            places = list(await groups.fetch_offsets(client, group))
        else:
            places = await client.partitions(topic)
        if not places:
            raise CommandError(f"{group} has no committed offsets: set --topic.")
        offsets = await _offsets(client, places, to, time_ms)
        if not dry_run:
            await groups.commit(client, group, offsets)
        return offsets

    offsets = connection.request(work)
    rows = [(name, partition, offset) for (name, partition), offset in sorted(offsets.items())]
    if format_ is Output.JSON:
        output.write_json(
            [{"topic": name, "partition": part, "offset": offset} for name, part, offset in rows]
        )
    else:
        output.write_table(("TOPIC", "PARTITION", "NEW-OFFSET"), rows)


def _time_ms(text: str) -> int:
    """A time for --to in milliseconds since the Unix epoch."""
    try:
        return round(datetime.fromisoformat(text).timestamp() * 1_000)
    except ValueError:
        allowed = "earliest, latest, an offset, or a time such as 2026-12-31T18:00"
        raise typer.BadParameter(f"--to must be {allowed}, is {text!r}") from None


async def _offsets(
    client: "KafkaClient", places: "list[Place]", to: str, time_ms: int | None
) -> "dict[Place, int]":
    """The new offset in each partition."""
    from klamm.admin import offsets
    from klamm.admin.offsets import Timestamp

    if time_ms is not None:
        return (await offsets.at_time(client, places, time_ms))[0]
    if to.isdecimal():
        return await offsets.clamp(client, dict.fromkeys(places, int(to)))
    return await offsets.find(client, places, Timestamp[to.upper()])
