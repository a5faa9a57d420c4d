"""`kafka-consumer-groups`: list, describe and delete consumer groups, and change their offsets."""

from argparse import Namespace
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, ErrorCode, KlammError
from klamm.common.ids import TopicPartition
from klamm_tools.kafka_cli import command, group_options
from klamm_tools.kafka_cli.command import ToolError, UsageError
from klamm_tools.kafka_cli.options import ToolParser, is_set
from klamm_tools.kafka_cli.output import WIDTH, print_error, print_rows, say
from klamm_tools.terminal import printable

if TYPE_CHECKING:
    from klamm_tools.admin_client.groups import Group, Position
    from klamm_tools.admin_client.kafka_client import KafkaClient

ACTIONS = ("list", "describe", "delete", "reset-offsets", "delete-offsets", "validate-regex")

SCENARIOS: group_options.Scenarios = {
    "by-duration": (
        "DURATION",
        "Reset to the first record within this duration before now, such as P1DT2H30M.",
    ),
    "to-datetime": (
        "TIME",
        "Reset to the first record at or after this time: 2026-12-31T18:00:00.000, in UTC.",
    ),
    "from-file": ("FILE", "Reset to the offsets in a file written by --export."),
    "shift-by": ("N", "Move the offsets forward by this many records, or back if N is negative."),
    "to-offset": ("OFFSET", "Reset to this offset."),
    "to-earliest": (None, "Reset to the earliest offset."),
    "to-current": (None, "Reset to the committed offset."),
    "to-latest": (None, "Reset to the latest offset."),
}
"""The modes of --reset-offsets (see `group_options.add`)."""

STATES = (
    "Reconciling",
    "PreparingRebalance",
    "Stable",
    "Dead",
    "CompletingRebalance",
    "Empty",
    "Assigning",
)
TYPES = ("Consumer", "Classic")

REBALANCING = frozenset({"Reconciling", "PreparingRebalance", "CompletingRebalance", "Assigning"})

_DRY_RUN = (
    "WARN: No action will be performed as the --execute option is missing. In version 5.0, this "
    "command will require either --dry-run or --execute to be specified. You should add the "
    "--dry-run option explicitly if you are scripting this command and want to keep the current "
    "default behavior without prompting."
)

_GROUP_LEVEL_ERRORS = frozenset(
    {
        ErrorCode.INVALID_GROUP_ID,
        ErrorCode.GROUP_ID_NOT_FOUND,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.NON_EMPTY_GROUP,
    }
)
"""Errors of --delete-offsets that are about the whole group."""

_REGEX_ERRORS = {
    "missing )": "missing closing )",
    "missing ]": "missing closing ]",
    "invalid perl operator": "invalid or unsupported Perl syntax",
    "bad repetition operator": "invalid nested repetition operator",
    "no argument for repetition operator": "missing argument to repetition operator",
}
"""Kafka's wording for RE2's errors."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = _parser()
    options = _parse(parser, arguments)
    if options.validate_regex is not None:
        _validate_regex(options.validate_regex)
        return 0
    action = next(action for action in ACTIONS if is_set(options, action))
    try:
        group_options.run(options, lambda client: _RUN[action](client, options))
    except UsageError as error:
        parser.fail(str(error))
    except KlammError as error:
        return group_options.report_failure("consumer", error)
    return 0


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-consumer-groups",
        "List, describe and delete consumer groups, and change their offsets.",
    )
    parser.add_connection()
    add = parser.add_argument
    add("--list", action="store_true", help="List all groups.")
    add("--describe", action="store_true", help="Show the offsets of groups, and their lag.")
    add("--delete", action="store_true", help="Delete empty groups.")
    add("--reset-offsets", action="store_true", help="Change the offsets of groups.")
    add("--delete-offsets", action="store_true", help="Delete a group's offsets.")
    add("--validate-regex", metavar="REGEX", help="Validate a regular expression for topics.")
    add("--group", action="append", metavar="ID", help="A group. Can be repeated.")
    add(
        "--type",
        nargs="?",
        const="",
        metavar="TYPE,…",
        help="With --list: show each group's type, classic or consumer. With a value, list only "
        "groups of these types.",
    )
    group_options.add(parser, SCENARIOS)
    return parser


def _parse(parser: ToolParser, arguments: Sequence[str]) -> Namespace:
    options = parser.parse(arguments)
    if options.validate_regex is None:
        parser.require(options, "bootstrap-server")
    group_options.check_available(parser, options)
    for action in ("describe", "delete", "reset-offsets"):
        if is_set(options, action) and not (options.group or options.all_groups):
            if action == "reset-offsets":
                _warn_of_dry_run(options)
            parser.fail(f"Option [{action}] takes one of these options: [all-groups], [group]")
    if options.describe:
        group_options.check_describe(parser, options)
    if options.delete and options.topic:
        parser.fail(
            "The consumer does not support topic-specific offset deletion from a consumer group."
        )
    if options.delete_offsets and not (options.group and options.topic):
        parser.fail("Option [delete-offsets] takes the following options: [topic], [group]")
    if options.reset_offsets:
        _check_reset(parser, options)
    parser.forbid(options, "group", "all-groups", "list")
    parser.forbid(options, "topic", "list", "describe")
    if sum(is_set(options, action) for action in ACTIONS) != 1:
        names = ", ".join(f"--{action}" for action in ACTIONS)
        parser.fail(f"Command must include exactly one action: {names}")
    group_options.check_names(parser, options, "state", "state", STATES)
    group_options.check_names(parser, options, "type", "types", TYPES)
    group_options.warn_of_ignored(parser, options, SCENARIOS)
    if options.delete_offsets:
        for name in options.group[:-1]:
            command.no_effect(f"--group {name}", "--delete-offsets takes only the last group")
    return options


def _check_reset(parser: ToolParser, options: Namespace) -> None:
    if options.dry_run and options.execute:
        parser.fail("Option [reset-offsets] only accepts one of [execute] and [dry-run]")
    _warn_of_dry_run(options)
    for scenario in ("to-offset", "to-datetime", "by-duration", "to-earliest", *SCENARIOS):
        parser.forbid(options, scenario, *(other for other in SCENARIOS if other != scenario))
    if not (options.all_topics or options.topic or options.from_file):
        parser.fail("One of the reset scopes should be defined: --all-topics, --topic.")
    if not any(is_set(options, scenario) for scenario in SCENARIOS):
        names = ", ".join(f"[{scenario}]" for scenario in SCENARIOS)
        parser.fail(f"Option '[reset-offsets]' requires one of the following scenarios: [{names}]")


def _warn_of_dry_run(options: Namespace) -> None:
    if not (options.dry_run or options.execute):
        command.print_stderr(_DRY_RUN)


def _validate_regex(text: str) -> None:
    import re2

    options = re2.Options()
    options.log_errors = False
    try:
        re2.compile(text, options)
    except re2.error as error:
        reason = error.args[0]
        reason = reason.decode() if isinstance(reason, bytes) else str(reason)
        reason = reason.partition(":")[0]
        say(f"The regular expression `{text}` is invalid: {_REGEX_ERRORS.get(reason, reason)}.")
    else:
        say(f"The regular expression `{text}` is valid.")


async def _list(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import groups

    listed_groups = await groups.list_groups(client, options.states, options.types)
    if options.state is None and options.type is None:
        for group in listed_groups:
            say(group.group_id)
        return
    width = max([WIDTH, *(len(group.group_id) for group in listed_groups)]) + 10
    rows = [("GROUP", "TYPE", "STATE")]
    rows += [
        (group.group_id, group.group_type.capitalize(), group.group_state)
        for group in listed_groups
    ]
    for name, kind, state in rows:
        cells = [f"{name:{width}}"]
        if options.type is not None:
            cells.append(f"{kind:20}")
        if options.state is not None:
            cells.append(f"{state:20}")
        say(*cells)


async def _names(client: "KafkaClient", options: Namespace) -> list[str]:
    """The groups that the options select."""
    from klamm_tools.admin_client import groups

    if options.all_groups:
        return [group.group_id for group in await groups.list_groups(client)]
    return sorted(set(options.group))


async def _describe(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import groups
    from klamm_tools.admin_client.error_descriptions import java_text
    from klamm_tools.admin_client.kafka_client import value_of

    has_offsets = not options.members and options.state is None
    descriptions: list[tuple[Group, list[Position]]] = []
    try:
        names = await _names(client, options)
        if has_offsets:
            for name, result in (await groups.progress_of_all(client, names, waits=False)).items():
                with group_options.describing(name, options):
                    descriptions.append(value_of(result))
        else:
            described = await groups.describe_all(client, names)
            for name in names:
                with group_options.describing(name, options):
                    descriptions.append((value_of(described[name]), []))
    except ApiError as error:
        raise ToolError(java_text(error)) from error
    for group, positions in descriptions:
        if options.members:
            _warn_about_state(group)
            _print_members(group, is_verbose=options.verbose)
        elif options.state is not None:
            if _warn_about_state(group):
                _print_group(group, is_verbose=options.verbose)
        elif _warn_about_state(group) and positions:
            _print_positions(group, positions, is_verbose=options.verbose)


def _warn_about_state(group: "Group") -> bool:
    """Print what is unusual. Returns False if there is no such group."""
    if group.state == "Dead":
        print_error(f"Consumer group '{group.name}' does not exist.")
    elif group.state == "Empty":
        command.print_stderr(f"\nConsumer group '{printable(group.name)}' has no active members.")
    elif group.state in REBALANCING:
        command.print_stderr(f"\nWarning: Consumer group '{printable(group.name)}' is rebalancing.")
    return group.state != "Dead"


def _print_positions(group: "Group", positions: "Iterable[Position]", *, is_verbose: bool) -> None:
    # Members with the most partitions are first, and partitions without a member last.
    members = sorted(group.members, key=lambda member: -len(member.partitions))
    rank = {member.id: index for index, member in enumerate(members)}
    rows = []
    for position in sorted(
        positions,
        key=lambda position: rank[position.member.id] if position.member else len(rank),
    ):
        member = position.member
        lag = None
        if position.committed is not None and position.end is not None:
            lag = position.end - position.committed
        epoch = [position.leader_epoch] if is_verbose else []
        rows.append(
            (
                group.name,
                position.topic,
                position.partition,
                *epoch,
                position.committed,
                position.end,
                lag,
                *((member.id, member.host, member.client_id) if member else (None, None, None)),
            )
        )
    epoch_title = ["LEADER-EPOCH"] if is_verbose else []
    titles = (
        "GROUP",
        "TOPIC",
        "PARTITION",
        *epoch_title,
        "CURRENT-OFFSET",
        "LOG-END-OFFSET",
        "LAG",
        "CONSUMER-ID",
        "HOST",
        "CLIENT-ID",
    )
    print_rows(titles, rows)


def _print_members(group: "Group", *, is_verbose: bool) -> None:
    has_instances = any(member.instance_id for member in group.members)
    is_mixed = any(member.is_upgraded is False for member in group.members)
    titles = ["GROUP", "CONSUMER-ID", "HOST", "CLIENT-ID", "#PARTITIONS"]
    if has_instances:
        titles.insert(2, "GROUP-INSTANCE-ID")
    if is_verbose:
        titles += ["CURRENT-EPOCH", "CURRENT-ASSIGNMENT", "TARGET-EPOCH", "TARGET-ASSIGNMENT"]
        titles += ["UPGRADED"] if is_mixed else []
    rows = []
    for member in group.members:
        cells = [group.name, member.id, member.host, member.client_id, len(member.partitions)]
        if has_instances:
            cells.insert(2, member.instance_id or "")
        if is_verbose:
            in_classic = member.epoch is None
            cells += [
                member.epoch,
                _assignment(member.partitions),
                None if in_classic else group.target_epoch,
                None if in_classic else _assignment(member.target),
            ]
            cells += [str(member.is_upgraded).lower()] if is_mixed else []
        rows.append(cells)
    print_rows(titles, rows)


def _assignment(partitions: "Iterable[TopicPartition]") -> str | None:
    from klamm_tools.admin_client.kafka_client import by_topic

    topics = by_topic(partitions).items()
    return ";".join(f"{name}:{','.join(map(str, indexes))}" for name, indexes in topics) or None


def _print_group(group: "Group", *, is_verbose: bool) -> None:
    _, host, port = group.coordinator
    coordinator = f"{host}:{port}  ({group.coordinator.broker_id})"
    epochs = [group.epoch, group.target_epoch] if is_verbose else []
    titles = ["GROUP-EPOCH", "TARGET-ASSIGNMENT-EPOCH"] if is_verbose else []
    print_rows(
        ("GROUP", "COORDINATOR (ID)", "ASSIGNMENT-STRATEGY", "STATE", *titles, "#MEMBERS"),
        [
            (
                group.name,
                coordinator,
                group.assignor or None,
                group.state,
                *epochs,
                len(group.members),
            )
        ],
    )


async def _delete(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import groups
    from klamm_tools.admin_client.error_descriptions import java_text

    selected = await _names(client, options)
    errors = await groups.delete_all(client, selected)
    deleted = [f"'{name}'" for name in selected if name not in errors]
    failures = {name: java_text(error) for name, error in errors.items()}
    if not failures:
        names = ", ".join(deleted)
        say(f"Deletion of requested consumer groups ({names}) was successful.")
        return
    print_error("Deletion of some consumer groups failed:")
    for name, why in failures.items():
        say(f"* Group '{name}' could not be deleted due to: {why}")
    if deleted:
        say("", f"These consumer groups were deleted successfully: {', '.join(deleted)}", sep="\n")


async def _reset(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.kafka_cli import reset_offsets

    await reset_offsets.run(client, options, await _names(client, options))


async def _delete_offsets(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import groups
    from klamm_tools.admin_client.error_descriptions import java_text
    from klamm_tools.kafka_cli import reset_offsets

    name = options.group[-1]
    partitions: list[TopicPartition] = []
    rows: list[tuple[str, int | None, ApiError | None]] = []
    for text, found in (await reset_offsets.partitions_of(client, options.topic)).items():
        if isinstance(found, ApiError):
            rows.append((text, None, found))
        else:
            partitions += found
    try:
        results = await groups.delete_offsets(client, name, partitions)
    except ApiError as error:
        results = dict.fromkeys(partitions, error)
    errors = [error for error in results.values() if error is not None]
    if not errors:
        say(f"Request succeeded for deleting offsets from group {name}.")
    elif errors[0].code in _GROUP_LEVEL_ERRORS:
        print_error(errors[0].message)
    else:
        print_error("Encountered some partition-level error, see the follow-up details.")
    rows += [(*partition, error) for partition, error in results.items()]
    print_rows(
        ("TOPIC", "PARTITION", "STATUS"),
        [
            (topic, partition, f"Error: {java_text(error)}" if error else "Successful")
            for topic, partition, error in sorted(rows, key=lambda row: row[0])
        ],
    )


_RUN = {
    "list": _list,
    "describe": _describe,
    "delete": _delete,
    "reset-offsets": _reset,
    "delete-offsets": _delete_offsets,
}
