"""`klamm reassign`: moves partitions to other brokers (KIP-455), at a limited rate (KIP-73)."""

import re
import time
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from decimal import Decimal
from typing import TYPE_CHECKING, Annotated, Any

import typer

from klamm.common.errors import ApiError, CommandError, UnreachableError
from klamm.common.formatting import format_count, join_names
from klamm.common.ids import NO_NODE, TopicPartition
from klamm.metadata.moves import Broker, Constraints, Move, Partition, plan
from klamm_tools.admin_client.controllers import ControllerApi, all_pages
from klamm_tools.cli import conditional, output, stuck_moves
from klamm_tools.cli.conditional import ConditionOption
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.copy_progress import CopyProgress, Sizes
from klamm_tools.cli.debounce import Debouncer
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.cli.stuck_moves import Obstacle

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.reassignments import Replica

POLL_S = 0.1, 1.0
"""The pauses between checks of the progress: the first one, and the longest one."""

PROPAGATION_S = 3.0
"""A broker may learn this much later than others that a replica has moved."""

STUCK_S = 3.0
"""How long a move must be blocked before the command says so. A leader election takes less."""

REPORT_S = 5.0
"""The time between two lines on the progress."""

WAIT_S = 3_600.0
THROTTLED_WAIT_S = 7 * 24 * 3_600.0

OFF = "off"
"""The value of --throttle that removes throttles."""

RATE_MAX = 2**63 - 1
_RATE = re.compile(r"([0-9]{1,19}(?:\.[0-9]{1,9})?) ?(?:([kKMG])(i?))?B?(?:/s)?")

Row = dict[str, Any]
"""A partition with the keys of `COLUMNS`, and also `leader_id` and `topic_id`."""

COLUMNS = {
    "topic": "TOPIC",
    "partition": "PARTITION",
    "replicas": "REPLICAS",
    "isr": "ISR",
    "adding_replicas": "JOIN",
    "removing_replicas": "LEAVE",
}

Selection = Sequence[tuple[str, int | None]]
"""Topics and partitions to move. None stands for all partitions of a topic."""


Names = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="TOPIC[:PARTITION]", help="Topics or individual partitions. [default: all topics]"
    ),
]
To = Annotated[
    str,
    typer.Option("--to", metavar="ID,…", help="Place the replicas on these brokers only."),
]
AwayFrom = Annotated[
    str, typer.Option("--away-from", metavar="ID,…", help="Move all replicas off these brokers.")
]
Factor = Annotated[
    int | None,
    typer.Option("--replication-factor", "-r", min=1, help="The new number of replicas."),
]
Cancel = Annotated[
    bool, typer.Option("--cancel", help="Cancel reassignments and keep the original replicas.")
]
List = Annotated[bool, typer.Option("--list", help="List the reassignments in progress.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show what would move.")]
NoWait = Annotated[bool, typer.Option("--no-wait", help="Do not wait for the moves to complete.")]
WaitTimeout = Annotated[
    float | None,
    typer.Option(
        "--wait-timeout",
        min=0.1,
        help="How long to wait for the moves to complete, in seconds. [default: an hour; with "
        "--throttle, a week]",
    ),
]
Rate = Annotated[
    str | None,
    typer.Option(
        "--throttle",
        metavar="RATE",
        help="Limit what each broker sends and fetches for the moves, in bytes per second, such "
        "as 20MB. If no new move is started, it changes the rate of those in progress; `off` "
        "removes all throttles from the topics.",
    ),
]


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("reassign")(reassign)


@pass_connection
def reassign(
    connection: Connection,
    names: Names = None,
    to: To = "",
    away_from: AwayFrom = "",
    replication_factor: Factor = None,
    throttle: Rate = None,
    cancel: Cancel = False,
    list_: List = False,
    dry_run: DryRun = False,
    no_wait: NoWait = False,
    wait_timeout: WaitTimeout = None,
    if_unchanged_since: ConditionOption = None,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Move partitions to other brokers, or change their replication factor.

    The partitions remain available and stay spread across racks. With --to, a topic's
    replicas are spread over the racks of the listed brokers, and then as evenly as possible over
    the brokers. A single partition gets exactly the listed brokers as its replicas, and the first
    broker becomes the preferred leader. The current leader stays until the next preferred election,
    unless the move removes it.

    \b
    klamm reassign orders --to 2,3,4
    klamm reassign orders:0 --to 4,2,3
    klamm reassign --away-from 3                  # before broker-3 is removed
    klamm reassign orders --replication-factor 3 --throttle 20MB
    klamm reassign --list
    """
    constraints = Constraints(_ids("--to", to), _ids("--away-from", away_from), replication_factor)
    rate = None if throttle in (None, OFF) else _rate(str(throttle))
    is_move = constraints != Constraints() or rate is not None
    _check_one_action(is_move, throttle == OFF, cancel, list_)
    if if_unchanged_since is not None:
        _check_conditional(connection, names, is_plain=not (throttle or list_ or dry_run))
    requested = [_parse_selection(name) for name in names or []]
    if not (list_ or dry_run):
        connection.check_majority()
    rows, brokers = _read(connection, requested, if_unchanged_since)
    if throttle == OFF:
        _remove_throttles(connection, rows, requested, dry_run)
        return
    if cancel or list_:
        cancels = cancel and not dry_run
        moving = _current_moves(connection, rows, if_unchanged_since, cancels=cancels)
        _write(moving, _obstacles(map(_partition, moving), brokers), format_)
        if list_:
            try:
                connection.check_majority()
            except UnreachableError:
                output.note(output.LAST_KNOWN)
        return
    moves = _plan_moves(rows, brokers, constraints, requested)
    ongoing = _ongoing_moves(rows, moves)
    _write_plan(moves, format_, len(ongoing))
    all_moves = [*moves, *ongoing]
    if dry_run or no_wait:
        _warn_of_obstacles(all_moves, brokers)
    if dry_run:
        return
    with _throttled(connection, rows, all_moves, rate):
        completable = [move for move in ongoing if move.partition.is_ready_to_complete]
        _start_moves(connection, rows, [*moves, *completable], if_unchanged_since)
        if not no_wait and all_moves:
            wait_s = wait_timeout or (WAIT_S if rate is None else THROTTLED_WAIT_S)
            _wait(connection, all_moves, {row["topic"]: row["topic_id"] for row in rows}, wait_s)


def _check_one_action(*chosen: bool) -> None:
    if chosen.count(True) != 1:
        raise typer.BadParameter(
            "one of --to, --away-from, --replication-factor, --throttle, --cancel and --list is "
            "required; --cancel, --list and --throttle off cannot be combined with others"
        )


def _check_conditional(connection: Connection, names: Names, *, is_plain: bool) -> None:
    """Check the conditional request. A throttle is a topic config, so the moves would conflict with
    it."""
    conditional.check_target(connection)
    if not (names and is_plain):
        raise typer.BadParameter(
            "--if-unchanged-since needs the names of topics, and cannot be combined with "
            "--throttle, --list or --dry-run"
        )


def _current_moves(
    connection: Connection, rows: list[Row], if_unchanged_since: int | None, *, cancels: bool
) -> list[Row]:
    """Return the rows of the partitions that are moving. With `cancels`, show them as they will be
    after the cancellation."""
    moving = [row for row in rows if _is_moving(row)]
    if not cancels:
        return moving
    if not moving:
        _start_moves(connection, rows, [], if_unchanged_since)
        return []
    from klamm_tools.cli import throttle

    names = [TopicPartition(row["topic"], row["partition"]) for row in moving]
    with throttle.removed_after_cancel(connection, set(names)):
        _start_moves(
            connection, rows, [Move(_partition(row), ()) for row in moving], if_unchanged_since
        )
    rows, _ = _read(connection, names, if_unchanged_since)
    return rows


def _ids(option: str, text: str) -> tuple[int, ...]:
    words = [part.strip().removeprefix("broker-") for part in text.split(",")] if text else []
    if not all(word.isascii() and word.isdigit() for word in words):
        raise typer.BadParameter(
            f"{option} must be a list of broker ids, such as 2,3,4, got {text!r}"
        )
    ids = tuple(map(int, words))
    if len(set(ids)) != len(ids):
        raise typer.BadParameter(f"{option} lists a broker twice: {text}")
    return ids


def _rate(text: str) -> int:
    """Parse bytes per second, such as 500000, 20MB or 1.5GiB/s."""
    rate = 0
    if match := _RATE.fullmatch(text):
        number, prefix, binary = match.groups()
        power = "KMG".index(prefix.upper()) + 1 if prefix else 0
        rate = int(Decimal(number) * (1_024 if binary else 1_000) ** power)
    if not 1 <= rate <= RATE_MAX:
        raise typer.BadParameter(
            f"--throttle must be `off`, or between 1 and {RATE_MAX} bytes per second, such as "
            f"500kB or 20MB, got {text!r}"
        )
    return rate


def _parse_selection(text: str) -> tuple[str, int | None]:
    """Parse TOPIC or TOPIC:PARTITION. The partition is None for the whole topic."""
    topic, colon, number = text.partition(":")
    if not topic or (colon and not (number.isascii() and number.isdigit())):
        raise typer.BadParameter(f"must be TOPIC or TOPIC:PARTITION, got {text!r}")
    return topic, int(number) if colon else None


def _read(
    connection: Connection, requested: Selection, if_unchanged_since: int | None
) -> tuple[list[Row], list[Broker]]:
    """The selected partitions, and the registered brokers. With a condition, they come from
    the controllers: a broker's metadata may be older than its offset."""

    async def work(controllers: ControllerApi) -> tuple[list[Row], list[Broker]]:
        from klamm.v1 import metadata_pb2 as pb

        timeout_ms = connection.timeout_ms
        request = pb.DescribeTopicsRequest(names={topic for topic, _ in requested})
        described = await all_pages(controllers.describe_topics, request, timeout_ms)
        registered = await all_pages(controllers.list_brokers, pb.ListBrokersRequest(), timeout_ms)
        rows = []
        for topic in described.topics:
            for partition in topic.partitions:
                fields = {"topic": topic.name, **output.message_json(partition)}
                row = {column: fields[column] for column in COLUMNS}
                rows.append(row | {"leader_id": partition.leader_id, "topic_id": topic.topic_id})
        return rows, [
            Broker(
                broker.broker_id,
                broker.rack,
                broker.replica_count,
                is_available=broker.state != pb.BROKER_STATE_FENCED,
            )
            for broker in registered.brokers
        ]

    if if_unchanged_since is None:
        rows, brokers = connection.request(_describe)
    else:
        rows, brokers = connection.call_controllers(work)
    return _selected(rows, requested), brokers


async def _describe(client: "KafkaClient") -> tuple[list[Row], list[Broker]]:
    """All partitions, and the registered brokers."""
    from klamm_tools.admin_client import reassignments
    from klamm_tools.admin_client.cluster import describe as describe_cluster

    # Read these before the partitions, so that a reassignment that ends in between shows up in the
    # partitions.
    ongoing = await reassignments.ongoing(client)
    cluster = await client.metadata()
    rows: list[Row] = []
    for topic in sorted(cluster.topics, key=lambda topic: str(topic.name)):
        for partition in sorted(topic.partitions, key=lambda row: row.partition_index):
            move = ongoing.get(TopicPartition(str(topic.name), partition.partition_index))
            values = (
                topic.name,
                partition.partition_index,
                partition.replica_nodes,
                partition.isr_nodes,
                move.adding_replicas if move else [],
                move.removing_replicas if move else [],
            )
            row = dict(zip(COLUMNS, values, strict=True))
            rows.append(row | {"leader_id": partition.leader_id, "topic_id": topic.topic_id.bytes})
    await _clear_completed_moves(client, rows)
    loads = Counter(replica for row in rows for replica in row["replicas"])
    registered = await describe_cluster(client, with_fenced=True)
    return rows, [
        Broker(broker.broker_id, broker.rack or "", loads[broker.broker_id], not broker.is_fenced)
        for broker in registered.brokers
    ]


async def _clear_completed_moves(client: "KafkaClient", rows: Sequence[Row]) -> None:
    """Update the rows of moves that completed between the requests for the reassignments and for
    the partitions. They look like moves that an unclean election has left incomplete."""
    from klamm_tools.admin_client import reassignments

    completable = [row for row in rows if _partition(row).is_ready_to_complete]
    ongoing = await reassignments.ongoing(client) if completable else {}
    for row in completable:
        if TopicPartition(row["topic"], row["partition"]) not in ongoing:
            replicas = list(_partition(row).replicas)
            row.update(replicas=replicas, adding_replicas=[], removing_replicas=[])


def _selected(rows: Sequence[Row], requested: Selection) -> list[Row]:
    """The partitions that the user has named, or all partitions.

    Raises:
        CommandError: A named topic or partition does not exist.
    """
    counts = Counter(row["topic"] for row in rows)
    for topic, number in requested:
        if topic not in counts:
            raise CommandError(f"Topic {topic} does not exist.")
        if number is not None and number >= counts[topic]:
            raise CommandError(
                f"{topic} has no partition {number}; its partitions are 0 to {counts[topic] - 1}."
            )
    wanted = set(requested)
    return [
        row
        for row in rows
        if not wanted or wanted & {(row["topic"], None), (row["topic"], row["partition"])}
    ]


def _is_moving(row: Row) -> bool:
    return bool(row["adding_replicas"] or row["removing_replicas"])


def _partition(row: Row) -> Partition:
    replicas = (replica for replica in row["replicas"] if replica not in row["removing_replicas"])
    return Partition(
        row["topic"],
        row["partition"],
        tuple(replicas),
        isr=tuple(row["isr"]),
        adding=tuple(row["adding_replicas"]),
        removing=tuple(row["removing_replicas"]),
        has_leader=row["leader_id"] != NO_NODE,
    )


def _plan_moves(
    rows: Sequence[Row], brokers: Sequence[Broker], constraints: Constraints, requested: Selection
) -> list[Move]:
    if constraints == Constraints():
        return []
    partitions = [_partition(row) for row in rows]
    if (
        requested
        and constraints == Constraints(to=constraints.to)
        and all(number is not None for _, number in requested)
    ):
        plan([], brokers, constraints)  # Checks that the brokers are available.
        return [
            Move(partition, constraints.to)
            for partition in partitions
            if partition.replicas != constraints.to
        ]
    return plan(partitions, brokers, constraints)


def _ongoing_moves(rows: Sequence[Row], moves: Sequence[Move]) -> list[Move]:
    """Current reassignments that already have the requested replicas."""
    new = {partition for partition, _ in moves}
    moving = (_partition(row) for row in rows if _is_moving(row))
    return [Move(partition, partition.replicas) for partition in moving if partition not in new]


def _start_moves(
    connection: Connection,
    rows: Sequence[Row],
    moves: Sequence[Move],
    if_unchanged_since: int | None,
) -> None:
    """Start reassignments. Without replicas, the current one is cancelled.

    Raises:
        ApiError, RefusedItemsError: One was refused; others may have started.
    """
    from klamm_tools.admin_client import reassignments

    if if_unchanged_since is not None:
        # A topic without moves is sent unchanged, so that its condition is still checked and
        # recorded.
        moved = {partition.topic for partition, _ in moves}
        others = {row["topic"]: _partition(row) for row in rows if row["topic"] not in moved}
        kept = [Move(partition, partition.replicas) for partition in others.values()]
        conditional.reassign(connection, [*moves, *kept], if_unchanged_since)
        return
    if not moves:
        return
    wanted = {
        TopicPartition(partition.topic, partition.number): replicas or None
        for partition, replicas in moves
    }
    refused = connection.request(lambda client: reassignments.alter(client, wanted))
    for (topic, number), error in refused.items():
        raise ApiError(error.code, f"{topic}-{number}: {error.message}")


def _throttled(
    connection: Connection, rows: Sequence[Row], moves: Sequence[Move], rate: int | None
) -> AbstractContextManager[None]:
    if rate is None:
        return nullcontext()
    from klamm_tools.cli import throttle

    return throttle.applied(connection, moves, rate, {row["topic"] for row in rows})


def _remove_throttles(
    connection: Connection, rows: Sequence[Row], requested: Selection, dry_run: bool
) -> None:
    from klamm_tools.cli import throttle

    if any(number is not None for _, number in requested):
        raise typer.BadParameter(f"--throttle {OFF} takes topics, not single partitions")
    throttle.remove_all(connection, {row["topic"] for row in rows}, dry_run)


def _obstacles(partitions: Iterable[Partition], brokers: Sequence[Broker]) -> dict[str, Obstacle]:
    available = {broker.broker_id for broker in brokers if broker.is_available}
    return stuck_moves.obstacles_of(partitions, available)


def _explain(obstacles: Mapping[str, Obstacle]) -> None:
    for message in stuck_moves.messages(obstacles):
        output.note(message)


def _warn_of_obstacles(moves: Sequence[Move], brokers: Sequence[Broker]) -> None:
    """Say which of these moves will be stuck once they have been requested."""
    started = (partition.reassigned_to(replicas) for partition, replicas in moves)
    # A request completes a move immediately if the awaited replicas are already in sync.
    _explain(
        _obstacles(
            (partition for partition in started if not partition.is_ready_to_complete), brokers
        )
    )


def _wait(
    connection: Connection, moves: Sequence[Move], topic_ids: Mapping[str, bytes], wait_s: float
) -> None:
    """Wait for the reassignments, and print their progress and whatever blocks them.

    Args:
        topic_ids: The topics' ids when the moves were planned. The wait for a topic's moves ends
            if it is deleted, even if another topic then takes its name.

    Raises:
        CommandError: They take too long, or were changed by another user.
    """
    wanted = {(partition.topic, partition.number): replicas for partition, replicas in moves}
    now_s = last_moving_s = time.monotonic()
    deadline_s = now_s + wait_s
    reported_count = len(wanted)
    pause_s = POLL_S[0]
    progress = CopyProgress()
    next_report_s = now_s + POLL_S[1]
    # The broker's metadata may be behind, and not have a new topic or partition yet.
    absences = Debouncer[tuple[str, int]](PROPAGATION_S)
    blockages = Debouncer[tuple[str, Obstacle]](STUCK_S)
    while True:
        rows, brokers = connection.request(_describe)
        now_s = time.monotonic()
        current = {
            (row["topic"], row["partition"]): row
            for row in rows
            if row["topic_id"] == topic_ids.get(row["topic"])
        }
        if deleted := absences.observe((key for key in wanted if key not in current), now_s):
            topics = sorted({topic for topic, _ in deleted})
            output.note(f"Stopped waiting for deleted topics: {join_names(topics)}.")
            for key in deleted:
                del wanted[key]
            reported_count -= len(deleted)
            progress = CopyProgress()  # Or it would count their replicas as copied.
        remaining = [
            row
            for key, replicas in wanted.items()
            if (row := current.get(key)) and (_is_moving(row) or tuple(row["replicas"]) != replicas)
        ]
        remaining_count = len(remaining) + len(wanted.keys() - current.keys())
        if wanted and remaining_count != reported_count:
            done = len(wanted) - remaining_count
            backlog = _backlog_text(remaining)
            output.note(f"Completed {done} of {format_count(len(wanted), 'move')}{backlog}.")
            reported_count = remaining_count
        if not remaining_count:
            return
        obstacles = _obstacles(map(_partition, remaining), brokers)
        _explain(dict(blockages.observe(obstacles.items(), now_s)))
        if now_s >= next_report_s and len(obstacles) < len(remaining):
            _report(connection, remaining, progress)
            next_report_s = time.monotonic() + REPORT_S
        if not remaining or any(map(_is_moving, remaining)):
            last_moving_s = now_s
        elif now_s - last_moving_s > PROPAGATION_S:
            name = f"{remaining[0]['topic']}-{remaining[0]['partition']}"
            raise CommandError(
                f"{name} is on {remaining[0]['replicas']}: someone else has moved it."
            )
        if now_s > deadline_s:
            _explain(obstacles)
            raise CommandError(
                f"{remaining_count} of {format_count(len(wanted), 'move')} did not complete within "
                f"{wait_s:g} s{_backlog_text(remaining)}. Moves continue in the background: `klamm "
                "reassign --list` shows them, and --cancel cancels them."
            )
        time.sleep(pause_s)
        pause_s = min(2 * pause_s, POLL_S[1])


def _report(connection: Connection, remaining: Sequence[Row], progress: CopyProgress) -> None:
    """Print the progress of the copies, unless the brokers do not currently report it to this
    user."""
    with suppress(ApiError, UnreachableError):
        sizes = connection.request(lambda client: _sizes(client, remaining))
        if sentence := progress.observe(sizes, time.monotonic()):
            output.note(sentence)


async def _sizes(client: "KafkaClient", rows: Sequence[Row]) -> "dict[Replica, Sizes | None]":
    """The sizes of the new replicas that are not in sync yet, and of their partitions."""
    from klamm_tools.admin_client.reassignments import Replica, log_dirs

    sources = {
        Replica(row["topic"], row["partition"], broker): [
            Replica(row["topic"], row["partition"], source) for source in row["isr"]
        ]
        for row in rows
        for broker in set(row["adding_replicas"]) - set(row["isr"])
    }
    replica_infos = await log_dirs(client, set(sources).union(*sources.values()))
    sizes: dict[Replica, Sizes | None] = dict.fromkeys(sources)
    for replica, in_sync in sources.items():
        totals = [replica_infos[source].size_bytes for source in in_sync if source in replica_infos]
        if totals and replica in replica_infos:
            sizes[replica] = Sizes(max(totals), replica_infos[replica].size_bytes)
    return sizes


def _backlog_text(remaining: Sequence[Row]) -> str:
    """The broker with the most partitions to copy, as the end of a sentence."""
    adding = Counter(
        broker for row in remaining for broker in set(row["adding_replicas"]) - set(row["isr"])
    )
    return "".join(
        f"; broker-{id_} has {format_count(count, 'partition')} to copy"
        for id_, count in adding.most_common(1)
    )


def _write_plan(moves: Sequence[Move], format_: Output, ongoing_count: int) -> None:
    rows = [
        {
            "topic": partition.topic,
            "partition": partition.number,
            "from": partition.replicas,
            "to": replicas,
        }
        for partition, replicas in moves
    ]
    if format_ is Output.JSON:
        output.write_json(rows)
    elif rows:
        output.write_table(
            ("TOPIC", "PARTITION", "FROM", "TO"), [list(row.values()) for row in rows]
        )
    if ongoing_count:
        subject = "1 move is" if ongoing_count == 1 else f"{ongoing_count} moves are"
        output.note(f"{subject} already in progress.")
    elif not rows:
        output.note("There is nothing to move.")


def _write(rows: Sequence[Row], obstacles: Mapping[str, Obstacle], format_: Output) -> None:
    """Print reassignments, and explain those that are stuck."""
    if format_ is Output.JSON:
        output.write_json([_json(row, obstacles.get(_partition(row).name)) for row in rows])
    elif rows:
        cells = [[row[column] for column in COLUMNS] for row in rows]
        output.write_table(tuple(COLUMNS.values()), cells)
        _explain(obstacles)
    else:
        output.note("No reassignments are in progress.")


def _json(row: Row, obstacle: Obstacle | None) -> dict[str, Any]:
    reason = None if obstacle is None else stuck_moves.explanation(obstacle)
    return {column: row[column] for column in COLUMNS} | {"stuck_reason": reason}
