"""`klamm events` lists what happened, and `klamm why` explains the current metadata."""

import re
from collections.abc import Iterator
from datetime import datetime, time, timedelta
from typing import Annotated

import typer

from klamm.common.errors import UnreachableError
from klamm.common.ids import NO_NODE
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.history.entries import (
    Attribute,
    Decision,
    Entry,
    Fact,
    Partition,
    is_internal,
)
from klamm_tools.admin_client.history.reader import Freshness, Reader
from klamm_tools.admin_client.history.wording import NOT_SET, Wording, is_cut
from klamm_tools.cli import output, target
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.local_cluster.history import open_history
from klamm_tools.terminal import printable

DURATION = re.compile(r"([0-9]{1,5})([smhd])", re.ASCII)
UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}

INDENT = " " * 26
"""As wide as the two time columns of `klamm events`."""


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
    full: Annotated[
        bool,
        typer.Option(
            "--full", help="Cut no list of changes, and show each config change as its own event."
        ),
    ] = False,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Show what happened to the cluster: each change, its cause and its results.

    The second column is the time since the previous event. Quorum outages are shown with their
    durations. The command also works without a majority.

    Config changes to one topic that are at most 10 s apart are shown as one event, which lists
    every value. With --follow, the first change to each config is printed immediately, and the
    repeats when they end.

    \b
    klamm events --since 10m
    klamm events --follow
    klamm events --since 18:03 --all -o json
    """
    now = datetime.now().astimezone()
    since_ms = 0 if since is None else round(parse_since(since, now).timestamp() * 1_000)

    def is_wanted(entry: Entry) -> bool:
        return entry.at_ms >= since_ms and (all_ or not is_internal(entry))

    async def work(controllers: ControllerApi) -> Reader:
        reader, wording = open_history(
            controllers, connection.target.directory, connection.timeout_ms
        )
        previous = None
        has_mentioned_full = False
        entries = (
            (entry async for entry in reader.read(follow=follow) if is_wanted(entry))
            if full
            else reader.read_folded(is_wanted, follow=follow)
        )
        async for entry in entries:
            if format_ is Output.JSON:
                output.write_json_line(wording.entry_json(entry, internal=all_, full=full))
            else:
                changes = wording.changes(entry, internal=all_, full=full)
                typer.echo(_entry_text(entry, previous, wording, changes))
            if not (full or has_mentioned_full) and is_cut(entry, internal=all_):
                output.note("To list all changes of each event, add --full.")
                has_mentioned_full = True
            # An entry that is printed late must not lengthen the gap before the next one.
            if previous is None or previous.at_ms <= entry.at_ms:
                previous = entry
        return reader

    reader = connection.call_controllers(work, at_most_s=target.FOREVER_S, needs_majority=False)
    if reader.freshness is Freshness.LAST_KNOWN:
        output.note("This is the last known history. Newer events may be missing.")
    elif reader.freshness is Freshness.UNAVAILABLE:
        output.note(
            "The metadata log is unavailable: the controllers that respond have restarted, and "
            "only a leader can tell them which records are committed. Run `klamm status` for help."
        )
    _note_log_start(reader)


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
    change. A config that was changed or removed is shown with its previous value. If a partition
    has been without a leader, it also shows where its replicas' logs ended. If it has no leader
    now, a note says what the election waits for. Without a topic, it shows the same for the active
    controller and the voters.

    \b
    klamm why
    klamm why orders
    klamm why orders 0
    """

    async def work(controllers: ControllerApi) -> tuple[Reader, Wording]:
        reader, wording = open_history(
            controllers, connection.target.directory, connection.timeout_ms
        )
        async for _ in reader.read():
            pass
        history = reader.history
        if (outage := history.outages.unreachable) is not None:
            problem = wording.sentence(outage).text
            # A topic may exist even though a stale copy of the log does not include it.
            is_topic_unknown = topic is not None and not history.partition_count(topic)
            if reader.freshness is Freshness.UNAVAILABLE or is_topic_unknown:
                raise UnreachableError(problem)
            output.note(f"These are the last known values: {problem}.")
        elif topic is not None:
            facts = history.explain(topic, partition)
            await _note_offline_reasons(controllers, topic, facts, connection.timeout_ms)
        return reader, wording

    reader, wording = connection.call_controllers(
        work, at_most_s=target.FOREVER_S, needs_majority=False
    )
    history = reader.history
    facts = history.explain_quorum() if topic is None else history.explain(topic, partition)
    if format_ is Output.JSON:
        output.write_json(wording.facts_json(facts))
        return
    columns = ["NAME", "FIELD", "VALUE", "SINCE", "AGO", "BECAUSE", "REQUEST", "AFTER"]
    replaced = [] if topic is None else history.replaced_configs(topic)
    facts = list(_with_previous_values(facts, replaced))
    output.write_table(columns, list(_fact_rows(facts, wording)))
    _note_log_start(reader)


def parse_since(since: str, now: datetime) -> datetime:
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


def _entry_text(entry: Entry, previous: Entry | None, wording: Wording, changes: list[str]) -> str:
    """Format an entry as a line with its time and cause, followed by its indented changes."""
    elapsed = ""
    # With --follow, the start of an outage may only become known after later events were printed.
    if previous is not None and previous.at_ms <= entry.at_ms:
        elapsed = f"+{_format_gap(entry.at_ms - previous.at_ms)}"
    timestamp = output.time_text(entry.at_ms, datetime.now().astimezone())
    line = f"{timestamp}  {elapsed:>10}  {wording.sentence(entry).text}"
    if isinstance(entry, Decision) and entry.request:
        line += f" ({wording.request(entry)})"
    return f"\n{INDENT}".join(map(printable, (line, *changes)))


def _with_previous_values(facts: list[Fact], replaced: list[Fact]) -> Iterator[Fact]:
    """Add each config's previous value to its text, and a fact for each config that was removed."""
    previous = {fact.field: fact for fact in replaced}
    for fact in facts:
        old = previous.pop(fact.field, None)
        yield fact if old is None else fact._replace(value=f"{fact.value} (was {old.value})")
    for old in previous.values():
        yield old._replace(value=f"{NOT_SET} (was {old.value})")


def _fact_rows(facts: list[Fact], wording: Wording) -> Iterator[tuple[str | None, ...]]:
    # Thousands of facts can share one large decision, so describe each decision only once.
    decisions = {fact.decision.offset: fact.decision for fact in facts if fact.decision}
    origins = {offset: _origin(decision, wording) for offset, decision in decisions.items()}
    unknown = None, None, "set before the oldest record in the log", None, None
    for subject, field, value, decision in facts:
        origin = unknown if decision is None else origins[decision.offset]
        yield wording.subject(subject), wording.field(field), wording.value(field, value), *origin


def _origin(decision: Decision, wording: Wording) -> tuple[str | None, ...]:
    """Return the SINCE, AGO, BECAUSE, REQUEST and AFTER cells for a decision."""
    now = datetime.now().astimezone()
    after = decision.after
    return (
        output.time_text(decision.at_ms, now),
        output.duration(max(0, round(now.timestamp() * 1_000) - decision.at_ms)),
        wording.sentence(decision).text,
        f"{decision.request} by {wording.requester(decision)}" if decision.requester else None,
        f"{wording.sentence(after).text} ({output.time_text(after.at_ms, now)})" if after else None,
    )


def _format_gap(ms: int) -> str:
    """Format the time between two events, in milliseconds if it is short."""
    return f"{ms} ms" if ms < 10_000 else output.duration(ms)


async def _note_offline_reasons(
    controllers: ControllerApi, topic: str, facts: list[Fact], timeout_ms: int
) -> None:
    """Print the controllers' reason for each partition that has no leader according to `facts`."""
    from klamm.v1 import metadata_pb2 as pb

    offline = {
        fact.subject for fact in facts if fact.field is Attribute.LEADER and fact.value == NO_NODE
    }
    if not offline:
        return
    request = pb.DescribeTopicsRequest(names=[topic])
    for described in (await controllers.describe_topics(request, timeout_ms)).topics:
        for partition in described.partitions:
            if Partition(topic, partition.partition) in offline and partition.offline_reason:
                output.note(
                    printable(f"{topic}-{partition.partition}: {partition.offline_reason}.")
                )


def _note_log_start(reader: Reader) -> None:
    if offset := reader.history.log_start_offset:
        output.note(f"The log starts at offset {offset}. Earlier events are no longer available.")
