"""`kafka-reassign-partitions`: move partitions to other brokers, with plans in JSON files."""

from argparse import Namespace
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.ids import TopicPartition
from klamm_tools.kafka_cli import command, files, reassignment_files
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, is_set
from klamm_tools.kafka_cli.output import say, say_lines

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.reassignments import LogDirs, Replica
    from klamm_tools.kafka_cli.reassignment_files import Plan

ACTIONS = ("generate", "execute", "verify", "cancel", "list")

LOG_DIR_TIMEOUT_MS = 10_000
LOG_DIR_PAUSE_S = 0.1
"""The pause before another attempt to move a replica that is not there yet."""

_THROTTLES = ("throttle", "replica-alter-log-dirs-throttle")

_REQUIRED = {
    "generate": ("topics-to-move-json-file", "broker-list"),
    "execute": ("reassignment-json-file",),
    "verify": ("reassignment-json-file",),
    "cancel": ("reassignment-json-file",),
    "list": (),
}
_PERMITTED = {
    "generate": {"disable-rack-aware"},
    "execute": {
        "additional",
        "throttle",
        "replica-alter-log-dirs-throttle",
        "timeout",
        "disallow-replication-factor-change",
    },
    "verify": {"preserve-throttles"},
    "cancel": {"preserve-throttles", "timeout"},
    "list": set[str](),
}


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    action = next(action for action in ACTIONS if is_set(options, action))
    try:
        command.run_with_client(options, lambda client: _RUN[action](client, options))
    except KlammError as error:
        from klamm_tools.admin_client.error_descriptions import java_text

        say_lines(f"Error: {java_text(error) if isinstance(error, ApiError) else error}")
        return command.FAILED
    return 0


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = ToolParser(
        "kafka-reassign-partitions", "This tool helps to move topic partitions between replicas."
    )
    parser.add_connection()
    add = parser.add_argument
    add("--generate", action="store_true", help="Propose a plan for topics and brokers.")
    add("--execute", action="store_true", help="Start the moves of a plan.")
    add(
        "--verify",
        action="store_true",
        help="Show the progress of a plan's moves, and remove the throttles when they are "
        "complete.",
    )
    add("--cancel", action="store_true", help="Cancel the moves of a plan.")
    add("--list", action="store_true", help="Show all moves that are in progress.")
    add(
        "--reassignment-json-file",
        metavar="FILE",
        help='The plan: {"partitions": [{"topic": "orders", "partition": 1, "replicas": [1, 2]}]}, '
        'and optionally "log_dirs": ["any", "/data"].',
    )
    add(
        "--topics-to-move-json-file",
        metavar="FILE",
        help='For --generate: {"topics": [{"topic": "orders"}], "version": 1}',
    )
    add(
        "--broker-list",
        metavar="1,2,…",
        help="For --generate: the ids of the brokers to move the partitions to.",
    )
    add("--disable-rack-aware", action="store_true", help="Ignore broker racks.")
    add("--additional", action="store_true", help="Start even if other moves are in progress.")
    add(
        "--throttle",
        type=int,
        metavar="BYTES",
        help="Throttle replication between brokers to this many bytes per second.",
    )
    add(
        "--replica-alter-log-dirs-throttle",
        type=int,
        metavar="BYTES",
        help="Throttle moves between a broker's log directories to this many bytes per second. "
        "It has no effect on Klamm's brokers.",
    )
    add("--preserve-throttles", action="store_true", help="Do not remove the throttles.")
    add(
        "--disallow-replication-factor-change",
        action="store_true",
        help="Reject a plan that changes the replication factor.",
    )
    add("--timeout", type=int, metavar="MS", help="How long to wait for log directory moves.")
    add("--bootstrap-controller", metavar="HOST:PORT,…", help="Not supported.")
    options = parser.parse(arguments)
    _check_options(parser, options)
    return options


def _check_options(parser: ToolParser, options: Namespace) -> None:
    actions = [action for action in ACTIONS if is_set(options, action)]
    if len(actions) != 1:
        parser.fail(
            "Command must include exactly one action: "
            f"{', '.join(f'--{action}' for action in ACTIONS)}"
        )
    (action,) = actions
    if options.bootstrap_server and options.bootstrap_controller:
        parser.fail("Please don't specify both --bootstrap-server and --bootstrap-controller")
    if options.bootstrap_controller:
        raise ToolError(
            "--bootstrap-controller is not supported by Klamm's kafka-reassign-partitions: use "
            "--bootstrap-server."
        )
    if not options.bootstrap_server:
        parser.fail("Please specify either --bootstrap-server or --bootstrap-controller")
    parser.require(options, *_REQUIRED[action])
    action_options = {
        name for names in (*_REQUIRED.values(), *_PERMITTED.values()) for name in names
    }
    for name in sorted(action_options - {*_REQUIRED[action], *_PERMITTED[action]}):
        if is_set(options, name):
            parser.fail(f'Option "[{name}]" can\'t be used with action "[{action}]"')


async def _generate(client: "KafkaClient", options: Namespace) -> None:
    from random import randrange

    from klamm_tools.admin_client import reassignments

    brokers, topics = reassignment_files.read_topics(
        files.read_data(options.topics_to_move_json_file), options.broker_list
    )
    current = await _assignment(client, topics)
    racks = {broker.node_id: broker.rack for broker in (await client.metadata([])).brokers}
    usable = [broker for broker in brokers if broker in racks]
    if options.disable_rack_aware:
        racks = {}
    elif len({racks[broker] is None for broker in usable}) > 1:
        raise ToolError(
            "Not all brokers have rack information. Add --disable-rack-aware in command line to "
            "make replica assignment without rack information."
        )
    start = randrange(max(len(usable), 1))
    proposed = reassignments.propose(current, usable, racks, start)
    dirs = await _log_dirs(client, current)
    say_lines(f"Current partition replica assignment\n{reassignment_files.encode(current, dirs)}\n")
    say("Proposed partition reassignment configuration")
    say(reassignment_files.encode(proposed, {}))


async def _assignment(
    client: "KafkaClient", topics: Iterable[str]
) -> dict[TopicPartition, list[int]]:
    """The brokers of all partitions of these topics.

    Raises:
        ApiError: A topic does not exist.
    """
    topic_names = sorted(set(topics))
    if not topic_names:
        return {}
    assignment: dict[TopicPartition, list[int]] = {}
    for topic in (await client.metadata(topic_names)).topics:
        if topic.error_code:
            message = f"Topic {topic.name} not found."
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
        for partition in topic.partitions:
            assignment[TopicPartition(str(topic.name), partition.partition_index)] = (
                partition.replica_nodes
            )
    return assignment


async def _log_dirs(
    client: "KafkaClient", assignment: Mapping[TopicPartition, Sequence[int]]
) -> "dict[Replica, str]":
    """The log directories of all replicas."""
    from klamm_tools.admin_client.reassignments import Replica, log_dirs

    replicas = [
        Replica(*partition, broker)
        for partition, brokers in assignment.items()
        for broker in brokers
    ]
    dirs_by_replica = await log_dirs(client, replicas)
    return {
        replica: dirs.current
        for replica, dirs in dirs_by_replica.items()
        if dirs.current is not None
    }


async def _execute(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import reassignments

    plan = _plan(options)
    reassignment_files.check(plan)
    ongoing = await reassignments.ongoing(client)
    if ongoing and not options.additional:
        raise ToolError(
            "Cannot execute because there is an existing partition assignment.  Use --additional "
            "to override this and create a new partition assignment in addition to the existing "
            "one. The --additional flag can also be used to change the throttle by resubmitting "
            "the current reassignment."
        )
    live = await client.brokers()
    targets = dict(plan.partitions)
    if unknown := [
        broker for replicas in targets.values() for broker in replicas if broker not in live
    ]:
        raise ToolError(f"Unknown broker id {unknown[0]}")
    topic_assignment = await _assignment(client, (partition.topic for partition in targets))
    if missing := [str(partition) for partition in targets if partition not in topic_assignment]:
        message = f"Unable to find partition: {', '.join(missing)}"
        raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, message)
    current = {partition: topic_assignment[partition] for partition in targets}
    say_lines("Current partition replica assignment\n")
    say(reassignment_files.encode(current, await _log_dirs(client, current)))
    say_lines("\nSave this to use as the --reassignment-json-file option during rollback")
    await _apply_throttles(client, options, plan, current)
    errors = await reassignments.alter(
        client,
        targets,
        allow_replication_factor_change=not options.disallow_replication_factor_change,
    )
    if errors:
        raise ToolError(f"Error reassigning partition(s):\n{_reasons(errors)}")
    say(
        f"Successfully started partition reassignment{_plural(targets)} for "
        f"{','.join(map(str, sorted(targets)))}"
    )
    await _move_log_dirs(client, plan.log_dirs, options.timeout)


async def _apply_throttles(
    client: "KafkaClient",
    options: Namespace,
    plan: "Plan",
    current: Mapping[TopicPartition, Sequence[int]],
) -> None:
    """Apply --throttle and --replica-alter-log-dirs-throttle."""
    from klamm_tools.admin_client import configs, reassignments
    from klamm_tools.admin_client.reassignments import Move

    if not any(is_set(options, name) for name in _THROTTLES):
        return
    if options.replica_alter_log_dirs_throttle is not None and await configs.is_klamm(client):
        command.no_effect(
            "--replica-alter-log-dirs-throttle", "Klamm's brokers have one log directory"
        )
    say(
        "Warning: You must run --verify periodically, until the reassignment completes, to ensure "
        "the throttle is removed."
    )
    if options.throttle is not None:
        moves = await reassignments.ongoing_copies(client)
        for partition, replicas in plan.partitions:
            sources = (
                moves[partition].sources if partition in moves else frozenset(current[partition])
            )
            moves[partition] = Move(sources, frozenset(replicas) - sources)
        await reassignments.throttle_moves(client, moves, options.throttle)
        say(f"The inter-broker throttle limit was set to {options.throttle} B/s")
    if options.replica_alter_log_dirs_throttle is not None:
        rate = options.replica_alter_log_dirs_throttle
        brokers = {replica.broker for replica in plan.log_dirs}
        await reassignments.throttle_log_dir_moves(client, brokers, rate)
        say(f"The replica-alter-dir throttle limit was set to {rate} B/s")


async def _move_log_dirs(
    client: "KafkaClient", target_dirs: "Mapping[Replica, str]", timeout_ms: int | None
) -> None:
    """Start to move replicas to other directories. Waits for those that are not there yet."""
    import asyncio

    from klamm.common.clock import SystemClock
    from klamm_tools.admin_client.reassignments import move_log_dirs

    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + (LOG_DIR_TIMEOUT_MS if timeout_ms is None else timeout_ms)
    pending = dict(target_dirs)
    while pending:
        errors = await move_log_dirs(client, pending)
        for replica, error in errors.items():
            if error.code is not ErrorCode.REPLICA_NOT_AVAILABLE:
                raise ToolError(f"Failed to alter dir for {replica}")
        for replica in sorted(pending.keys() - errors.keys(), key=_by_broker):
            say(
                f"Successfully started moving log directory to {pending.pop(replica)} for replica "
                f"{replica.topic}-{replica.partition} with broker {replica.broker} "
            )
        if not pending:
            return
        if clock.monotonic_ms() >= deadline_ms:
            names = ",".join(map(str, sorted(pending, key=_by_broker)))
            raise ToolError(
                f"Timed out before log directory move{_plural(pending)} could be started for: "
                f"{names}"
            )
        await asyncio.sleep(LOG_DIR_PAUSE_S)


async def _verify(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import reassignments

    plan = _plan(options)
    ongoing = await reassignments.ongoing(client)
    idle_topics = {partition.topic for partition, _ in plan.partitions if partition not in ongoing}
    current: dict[TopicPartition, Sequence[int]] = {}
    for topic in (await client.metadata(sorted(idle_topics))).topics if idle_topics else ():
        for partition_data in topic.partitions:
            current[TopicPartition(str(topic.name), partition_data.partition_index)] = (
                partition_data.replica_nodes
            )
    say("Status of partition reassignment:")
    for partition, target in sorted(plan.partitions):
        replicas = current.get(partition, [])
        if partition in ongoing:
            say(f"Reassignment of partition {partition} is still in progress.")
        elif list(replicas) == list(target):
            say(f"Reassignment of partition {partition} is completed.")
        else:
            say(
                f"There is no active reassignment of partition {partition}, but replica set is "
                f"{','.join(map(str, replicas))} rather than {','.join(map(str, target))}."
            )
    dirs = await reassignments.log_dirs(client, plan.log_dirs)
    states = [
        _log_dir_move_status(replica, plan.log_dirs[replica], dirs.get(replica))
        for replica in sorted(plan.log_dirs, key=_by_broker)
    ]
    say(*states, sep="\n")
    is_moving = any(log_dirs.future is not None for log_dirs in dirs.values())
    if not ongoing and not is_moving and not options.preserve_throttles:
        await _remove_throttles(client, plan)


def _log_dir_move_status(replica: "Replica", target: str, log_dirs: "LogDirs | None") -> str:
    """The progress of a move to another log directory."""
    partition = f"Partition {replica.topic}-{replica.partition}"
    if log_dirs is None:
        return (
            f"{partition} is not found in any live log dir on broker {replica.broker}. There is "
            "likely an offline log directory on the broker."
        )
    if log_dirs.future == target:
        return f"Reassignment of replica {replica} is still in progress."
    on_broker = f"{partition} on broker {replica.broker} is"
    if log_dirs.future is not None:
        return f"{on_broker} being moved to log dir {log_dirs.future} instead of {target}."
    if log_dirs.current == target:
        return f"Reassignment of replica {replica} completed successfully."
    return f"{on_broker} not being moved from log dir {log_dirs.current} to {target}."


async def _cancel(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import reassignments

    plan = _plan(options)
    ongoing = await reassignments.ongoing(client)
    active = sorted(partition for partition, _ in plan.partitions if partition in ongoing)
    if active:
        errors = await reassignments.alter(client, dict.fromkeys(active))
        if errors:
            raise ToolError(
                f"Error cancelling partition reassignment{_plural(errors)} for:\n{_reasons(errors)}"
            )
        say(
            f"Successfully cancelled partition reassignment{_plural(active)} for: "
            f"{','.join(map(str, active))}"
        )
    else:
        say("None of the specified partition reassignments are active.")
    dirs = await reassignments.log_dirs(client, plan.log_dirs)
    moving = {
        replica: log_dirs.current
        for replica, log_dirs in dirs.items()
        if log_dirs.future is not None and log_dirs.current is not None
    }
    if moving:
        await _move_log_dirs(client, moving, options.timeout)
    else:
        say("None of the specified partition moves are active.", end="")
    if not options.preserve_throttles:
        await _remove_throttles(client, plan)


async def _remove_throttles(client: "KafkaClient", plan: "Plan") -> None:
    from klamm_tools.admin_client.reassignments import remove_throttles

    live = await client.brokers()
    brokers = sorted({*live, *(broker for _, replicas in plan.partitions for broker in replicas)})
    topics = sorted({partition.topic for partition, _ in plan.partitions})
    names = ",".join(map(str, brokers))
    say(f"Clearing broker-level throttles on broker{_plural(brokers)} {names}")
    await remove_throttles(client, (), live)
    say(f"Clearing topic-level throttles on topic{_plural(topics)} {','.join(topics)}")
    await remove_throttles(client, topics, ())


async def _list(client: "KafkaClient", _options: Namespace) -> None:
    from klamm_tools.admin_client.reassignments import ongoing

    reassignments = await ongoing(client)
    say(
        "Current partition reassignments:" if reassignments else "No partition reassignments found."
    )
    for partition, reassignment in sorted(reassignments.items()):
        text = f"{partition}: replicas: {','.join(map(str, reassignment.replicas))}."
        for word, brokers in (
            ("adding", reassignment.adding_replicas),
            ("removing", reassignment.removing_replicas),
        ):
            if brokers:
                text += f" {word}: {','.join(map(str, brokers))}."
        say(text)


def _plan(options: Namespace) -> "Plan":
    return reassignment_files.read_plan(files.read_data(options.reassignment_json_file))


def _reasons(errors: "Mapping[TopicPartition, ApiError]") -> str:
    return "\n".join(
        f"{partition}: {command.text_of(error)}" for partition, error in sorted(errors.items())
    )


def _plural(items: Iterable[object]) -> str:
    return "" if len(list(items)) == 1 else "s"


def _by_broker(replica: "Replica") -> tuple[int, str, int]:
    return replica.broker, replica.topic, replica.partition


_RUN = {
    "generate": _generate,
    "execute": _execute,
    "verify": _verify,
    "cancel": _cancel,
    "list": _list,
}
