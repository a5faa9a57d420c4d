"""`kafka-metadata-quorum`: describe the quorum of controllers, and change its voters."""

import json
from argparse import Namespace
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.common.clock import SystemClock
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import SubcommandParser
from klamm_tools.kafka_cli.output import say, say_lines, table

if TYPE_CHECKING:
    from uuid import UUID

    from klamm.protocol.messages.add_raft_voter import Listener
    from klamm.protocol.messages.describe_quorum import ReplicaState
    from klamm_tools.admin_client.quorum import Client, Quorum

COLUMNS = (
    "NodeId",
    "DirectoryId",
    "LogEndOffset",
    "Lag",
    "LastFetchTimestamp",
    "LastCaughtUpTimestamp",
    "Status",
)
_CONFIG_HINT = "Is this a valid controller configuration file?"


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parser().parse_args(arguments)
    if options.command_config is not None and not Path(options.command_config).exists():
        raise ToolError(f"Properties file {options.command_config} does not exist.")
    _RUN[options.command](options)
    return 0


def _parser() -> SubcommandParser:
    parser = SubcommandParser(
        prog="kafka-metadata-quorum",
        description="This tool describes kraft metadata quorum status.",
    )
    nodes = parser.add_mutually_exclusive_group(required=True)
    nodes.add_argument("--bootstrap-server", help="The brokers to connect to: host:port,…")
    nodes.add_argument(
        "--bootstrap-controller", help="Klamm's controllers to connect to: host:port,…"
    )
    parser.add_argument(
        "--command-config",
        help=(
            "A Kafka client configuration file; for add-controller, it must also contain the "
            "controller's configuration."
        ),
    )
    commands = parser.add_subparsers(dest="command", required=True)
    describe = commands.add_parser("describe", help="Describe the metadata quorum info")
    describe.add_argument("--status", action="store_true", help="Show a summary of the quorum.")
    describe.add_argument(
        "--replication", action="store_true", help="Show the log end offset and lag of each node."
    )
    describe.add_argument(
        "--human-readable",
        action="store_true",
        help="With --replication: print times relative to now.",
    )
    add = commands.add_parser(
        "add-controller", help="Add a controller to the KRaft controller cluster"
    )
    remove = commands.add_parser(
        "remove-controller", help="Remove a controller from the KRaft controller cluster"
    )
    remove.add_argument(
        "--controller-id", "-i", type=int, required=True, help="The controller's node.id."
    )
    remove.add_argument(
        "--controller-directory-id",
        "-d",
        required=True,
        help="The controller's directory id, as `describe --status` shows it.",
    )
    remove.add_argument("--unregister", action="store_true", help="Not supported.")
    for change in (add, remove):
        change.add_argument("--dry-run", action="store_true", help="Only show what would change.")
    return parser


def _describe(options: Namespace) -> None:
    from klamm_tools.admin_client.quorum import describe

    if options.status and options.replication:
        raise ToolError(
            "Only one of --status or --replication should be specified with describe sub-command"
        )
    if not (options.status or options.replication):
        raise ToolError(
            "One of --status or --replication must be specified with describe sub-command"
        )
    if options.status and options.human_readable:
        raise ToolError("The option --human-readable is only supported along with --replication")
    quorum = command.run_with_quorum_client(options, describe)
    if options.status:
        say_lines(status(quorum))
    else:
        say_lines(replication(quorum, SystemClock().wall_ms() if options.human_readable else None))


def status(quorum: "Quorum") -> str:
    """A summary, including the voter that is furthest behind."""
    state = quorum.state
    leader = quorum.leader
    slowest = min(state.current_voters, key=lambda voter: voter.log_end_offset)
    lag_ms = 0
    if slowest.log_end_offset < leader.log_end_offset:
        times = leader.last_caught_up_timestamp, slowest.last_caught_up_timestamp
        lag_ms = times[0] - times[1] if min(times) >= 0 else -1
    rows = {
        "ClusterId": quorum.cluster_id,
        "LeaderId": state.leader_id,
        "LeaderEpoch": state.leader_epoch,
        "HighWatermark": state.high_watermark,
        "MaxFollowerLag": leader.log_end_offset - slowest.log_end_offset,
        "MaxFollowerLagTimeMs": lag_ms,
        "CurrentVoters": _nodes(quorum, state.current_voters),
        "CurrentObservers": _nodes(quorum, state.observers),
    }
    return "\n".join(f"{f'{name}:':<24}{value}" for name, value in rows.items())


def _nodes(quorum: "Quorum", replicas: "Sequence[ReplicaState]") -> str:
    from klamm.common.ids import format_uuid

    nodes: list[dict[str, object]] = []
    for replica in replicas:
        nodes.append({"id": replica.replica_id})
        if replica.replica_directory_id.int:
            nodes[-1]["directoryId"] = format_uuid(replica.replica_directory_id)
        if listeners := quorum.listeners.get(replica.replica_id):
            nodes[-1]["endpoints"] = [_address(listener) for listener in listeners]
    return json.dumps(nodes)


def _address(listener: "Listener") -> str:
    from klamm.config.listeners import format_address

    return f"{listener.name}://{format_address(listener.host, listener.port)}"


def replication(quorum: "Quorum", now_ms: int | None) -> str:
    """A table of all nodes. Times are either since the Unix epoch, or relative to `now_ms`."""
    from klamm.common.ids import format_uuid

    def time(timestamp_ms: int) -> str:
        if timestamp_ms < 0 or now_ms is None:
            return str(timestamp_ms)
        return f"{max(now_ms - timestamp_ms, 0)} ms ago"

    leader = quorum.leader
    followers = [voter for voter in quorum.state.current_voters if voter is not leader]
    rows = [
        (
            str(replica.replica_id),
            format_uuid(replica.replica_directory_id),
            str(replica.log_end_offset),
            str(leader.log_end_offset - replica.log_end_offset),
            time(replica.last_fetch_timestamp),
            time(replica.last_caught_up_timestamp),
            role,
        )
        for role, replicas in (
            ("Leader", [leader]),
            ("Follower", followers),
            ("Observer", quorum.state.observers),
        )
        for replica in replicas
    ]
    return table(COLUMNS, rows)


def _add(options: Namespace) -> None:
    from klamm.common.ids import format_uuid
    from klamm.config.properties import read_properties
    from klamm_tools.admin_client.quorum import add_voter

    if options.command_config is None:
        raise ToolError(
            "You must supply the configuration file of the controller you are adding when using "
            "add-controller."
        )
    text = command.read_text(options.command_config)
    config = {entry.key: entry.value.strip() for entry in read_properties(text)}
    node_id = _node_id(config)
    directory_id = _directory_id(config)
    listeners = _listeners(config)
    if not options.dry_run:

        async def add(client: "Client") -> None:
            await add_voter(client, node_id, directory_id, listeners)

        command.run_with_quorum_client(options, add)
    verb = "DRY RUN of adding" if options.dry_run else "Added"
    say(
        f"{verb} controller {node_id} with directory id {format_uuid(directory_id)} and endpoints: "
        f"{', '.join(map(_address, listeners))}"
    )


def _node_id(config: Mapping[str, str]) -> int:
    if "node.id" not in config:
        raise ToolError(f"node.id not found in configuration file. {_CONFIG_HINT}")
    if not config["node.id"].isdecimal():
        raise ToolError(f"node.id was negative in configuration file. {_CONFIG_HINT}")
    if "controller" not in config.get("process.roles", ""):
        raise ToolError(
            f"process.roles did not contain 'controller' in configuration file. {_CONFIG_HINT}"
        )
    return int(config["node.id"])


def _directory_id(config: Mapping[str, str]) -> "UUID":
    """The id of the controller's directory, from its meta.properties."""
    from klamm.common.ids import parse_uuid
    from klamm.config.properties import read_properties

    path = config.get("metadata.log.dir") or config.get("log.dirs", "").split(",")[0]
    if not path:
        raise ToolError(f"Neither metadata.log.dir nor log.dirs were found. {_CONFIG_HINT}")
    # Unlike Apache Kafka, Klamm gives each role of a node its own directory.
    if Path(path, "controller", "meta.properties").exists():
        path = str(Path(path, "controller"))
    try:
        text = command.read_text(str(Path(path, "meta.properties")))
    except ToolError as error:
        raise ToolError(f"Unable to read meta.properties from {path}") from error
    ids = [entry.value for entry in read_properties(text) if entry.key == "directory.id"]
    if not ids:
        raise ToolError(f"No directory id found in {path}")
    return parse_uuid(ids[0].strip())


def _listeners(config: Mapping[str, str]) -> "list[Listener]":
    """The addresses that the controller advertises."""
    from klamm.config.listeners import parse_listeners
    from klamm.protocol.messages.add_raft_voter import Listener

    if "controller.listener.names" not in config:
        raise ToolError(f"controller.listener.names was not found. {_CONFIG_HINT}")
    names = tuple(name.strip().upper() for name in config["controller.listener.names"].split(","))
    listeners_by_name = {}
    for key in ("listeners", "advertised.listeners"):
        texts = [text.strip() for text in config.get(key, "").split(",")]
        controller_texts = tuple(text for text in texts if text.partition(":")[0].upper() in names)
        try:
            for listener in parse_listeners(controller_texts, {}, names):
                listeners_by_name[listener.name] = Listener(
                    name=listener.name, host=listener.host or "localhost", port=listener.port
                )
        except ValueError as error:
            raise ToolError(f"{key} {error}") from error
    if missing := [name for name in names if name not in listeners_by_name]:
        raise ToolError(f"Cannot find information about controller listener name: {missing[0]}")
    return [listeners_by_name[name] for name in names]


def _remove(options: Namespace) -> None:
    from klamm.common.ids import parse_uuid
    from klamm_tools.admin_client.quorum import remove_voter

    node_id = options.controller_id
    text = options.controller_directory_id
    if node_id < 0:
        raise ToolError(f"Invalid negative --controller-id: {node_id}")
    if options.unregister:
        raise ToolError("--unregister is not supported by Klamm's kafka-metadata-quorum.")
    try:
        directory_id = parse_uuid(text)
    except ValueError as error:
        raise ToolError(f"Failed to parse --controller-directory-id: {error}") from error
    if not options.dry_run:

        async def remove(client: "Client") -> None:
            await remove_voter(client, node_id, directory_id)

        command.run_with_quorum_client(options, remove)
    verb = "DRY RUN of removing" if options.dry_run else "Removed"
    say(f"{verb} KRaft controller {node_id} with directory id {text}")


_RUN = {"describe": _describe, "add-controller": _add, "remove-controller": _remove}
