"""`klamm events`, what has happened, and `klamm why`, why it is so now."""

import re
from datetime import datetime, time, timedelta
from functools import partial
from typing import Annotated

import typer

from klamm.admin_client import changes, history
from klamm.admin_client.controllers import ControllerApi
from klamm.admin_client.history import Fact, History, HistoryEntry
from klamm.cli import output, target
from klamm.cli.connection import Connection, pass_connection
from klamm.cli.options import Output, OutputOption
from klamm.common.errors import UnreachableError
from klamm.common.ids import NO_NODE
from klamm.local_cluster.processes import cluster_file

DURATION = re.compile(r"([0-9]{1,5})([smhd])", re.ASCII)
UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}

INDENT = " " * 26
"""The width of the time, and of the time since the event before."""


def add_to(app: typer.Typer) -> None:
    app.command("events")(events)
    app.command("why")(why)


@pass_connection
def events(
    connection: Connection,
    since: Annotated[
        str | None,
        typer.Option(
            "--since",
            metavar="TIME",
            help="Show only events since this time: 10m, 18:03 or 2026-12-31T18:03.",
        ),
    ] = None,
    follow: Annotated[
        bool, typer.Option("--follow", "-f", help="Keep printing new events until Ctrl-C.")
    ] = False,
    all_: Annotated[
        bool, typer.Option("--all", help="Include internal topics and producer id allocations.")
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show what happened to the cluster: each change, its cause and its results.

    The second column is the time since the previous event. Outages of the quorum are shown with
    their lengths. The command also works without a majority.

    \b
    klamm events --since 10m
    klamm events --follow
    klamm events --since 18:03 --all -o json
    """
    now = datetime.now().astimezone()
    since_ms = 0 if since is None else round(begin_of(since, now).timestamp() * 1_000)
    past = _new_history(connection)

    async def question(controllers: ControllerApi) -> None:
        before = None
        of_nodes = partial(cluster_file.node_events, connection.target.directory)
        async for decision in history.read(
            controllers, past, connection.timeout_ms, node_events=of_nodes, follow=follow
        ):
            if decision.at_ms < since_ms or (decision.is_internal and not all_):
                continue
            if format_ is Output.JSON:
                output.write_json_line(decision.to_json(internal=all_))
                continue
            typer.echo(event_text(decision, before, datetime.now().astimezone(), internal=all_))
            before = decision

    connection.ask(question, at_most_s=target.FOREVER_S, needs_majority=False)
    _note_begin(past)


@pass_connection
def why(
    connection: Connection,
    topic: Annotated[
        str | None, typer.Argument(metavar="[TOPIC]", help="The topic. [default: the quorum]")
    ] = None,
    partition: Annotated[
        int | None,
        typer.Argument(metavar="[PARTITION]", min=0, help="The partition. [default: all]"),
    ] = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show when a topic got its current leaders, replicas and configs, and who or what caused each
    change. If a partition has been without a leader, it also shows where its replicas' logs ended.
    If it has no leader now, a note says what the election waits for. Without a topic, it shows the
    same for the active controller and the voters.

    \b
    klamm why
    klamm why orders
    klamm why orders 0
    """
    past = _new_history(connection)

    async def question(controllers: ControllerApi) -> None:
        of_nodes = partial(cluster_file.node_events, connection.target.directory)
        decisions = history.read(controllers, past, connection.timeout_ms, node_events=of_nodes)
        notices = [decision.outage async for decision in decisions if decision.outage]
        # A topic that a stale log lacks may exist nevertheless.
        is_topic_unknown = not past.is_current and topic is not None and not past.has_topic(topic)
        if past.is_log_unknown or is_topic_unknown:
            raise UnreachableError(notices[-1].what)
        if notices:
            at = output.clock(notices[-1].at_ms, datetime.now().astimezone())
            warning = "" if past.is_current else " These are the last known values."
            output.note(f"{at}: {notices[-1].what}.{warning}")
        if past.is_current and topic is not None:
            facts = past.explain(topic, partition)
            await _note_offline_reasons(controllers, topic, facts, connection.timeout_ms)

    connection.ask(question, at_most_s=target.FOREVER_S, needs_majority=False)
    facts = past.explain_quorum() if topic is None else past.explain(topic, partition)
    if format_ is Output.JSON:
        output.write_json([fact.to_json() for fact in facts])
        return
    now = datetime.now().astimezone()
    columns = ["NAME", "FIELD", "VALUE", "SINCE", "AGO", "BECAUSE", "REQUEST", "AFTER"]
    output.write_table(columns, [fact_row(fact, now) for fact in facts])
    _note_begin(past)


def begin_of(since: str, now: datetime) -> datetime:
    """Parse the value of --since.

    Raises:
        typer.BadParameter: The value is neither a duration nor a time.
    """
    if duration := DURATION.fullmatch(since):
        return now - timedelta(**{UNITS[duration[2]]: int(duration[1])})
    try:
        if ":" in since and "-" not in since:
            today = datetime.combine(now, time.fromisoformat(since)).astimezone()
            return today if today <= now else today - timedelta(days=1)
        return datetime.fromisoformat(since).astimezone()
    except (ValueError, OverflowError):
        allowed = "10m, 18:03 or 2026-12-31T18:03"
        raise typer.BadParameter(f"--since must be {allowed}, got {since!r}") from None


def event_text(
    decision: HistoryEntry, before: HistoryEntry | None, now: datetime, *, internal: bool = False
) -> str:
    """An event with its time, in one line, and its results in others."""
    after = ""
    # With --follow, the beginning of an outage may become known only after later events.
    if before is not None and before.at_ms <= decision.at_ms:
        after = f"+{_step(decision.at_ms - before.at_ms)}"
    request = f" ({decision.request})" if decision.request else ""
    if decision.who and decision.who not in decision.what:
        request = f" ({decision.request} by {decision.who})"
    first = f"{output.clock(decision.at_ms, now)}  {after:>10}  {decision.what}{request}"
    return "\n".join((first, *(INDENT + line for line in decision.lines(internal=internal))))


def fact_row(fact: Fact, now: datetime) -> tuple[object, ...]:
    made = fact.decision
    if made is None:
        return (
            str(fact.key),
            fact.field,
            fact.value,
            None,
            None,
            "set before the oldest record in the log",
            None,
            None,
        )
    ago = output.duration(max(0, round(now.timestamp() * 1_000) - made.at_ms))
    after = (
        None if made.after is None else f"{made.after.what} ({output.clock(made.after.at_ms, now)})"
    )
    by = f"{made.request} by {made.who}" if made.who else None
    return (
        str(fact.key),
        fact.field,
        fact.value,
        output.clock(made.at_ms, now),
        ago,
        made.what,
        by,
        after,
    )


def _new_history(connection: Connection) -> History:
    directory = connection.target.directory
    return History(
        cluster_file.controller_labels(directory), cluster_file.controller_names(directory)
    )


def _step(ms: int) -> str:
    """The time between two events: in milliseconds for the steps of a failover."""
    return f"{ms} ms" if ms < 10_000 else output.duration(ms)


async def _note_offline_reasons(
    controllers: ControllerApi, topic: str, facts: list[Fact], timeout_ms: int
) -> None:
    """Print the controllers' reason for each partition that has no leader according to `facts`."""
    from klamm.v1 import metadata_pb2 as pb

    no_leader = changes.LEADER, changes.node_text(NO_NODE)
    offline = {fact.key.partition for fact in facts if (fact.field, fact.value) == no_leader}
    if not offline:
        return
    request = pb.DescribeTopicsRequest(names=[topic])
    for described in (await controllers.describe_topics(request, timeout_ms)).topics:
        for partition in described.partitions:
            if partition.partition in offline and partition.offline_reason:
                output.note(f"{topic}-{partition.partition}: {partition.offline_reason}.")


def _note_begin(past: History) -> None:
    if past.is_log_unknown:
        output.note(
            "The metadata log is not shown: the controllers that respond have restarted, and only "
            "a leader can tell them which records are committed. `klamm status` says what to do."
        )
    if past.begins_at:
        output.note(
            f"The log starts at offset {past.begins_at}. Earlier events are no longer available."
        )
