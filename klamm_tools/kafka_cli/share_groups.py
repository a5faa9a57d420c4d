"""`kafka-share-groups`: list, describe and delete share groups, and change their offsets."""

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
    from klamm_tools.admin_client.groups import Group
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.share_groups import StartOffset

ACTIONS = ("list", "describe", "delete", "reset-offsets", "delete-offsets")

SCENARIOS: group_options.Scenarios = {
    "to-offset": ("OFFSET", "Reset to this offset."),
    "to-datetime": (
        "TIME",
        "Reset to the first record at or after this time: 2026-12-31T18:00:00.000, in UTC.",
    ),
    "to-earliest": (None, "Reset to the earliest offset."),
    "to-latest": (None, "Reset to the latest offset."),
    "to-current": (None, "Reset to the current start offset."),
    "from-file": ("FILE", "Reset to the offsets in a file written by --export."),
}
"""The modes of --reset-offsets (see `group_options.add`)."""

STATES = ("Dead", "Empty", "Stable")

_WIDTHS = {
    "PARTITION": 10,
    "START-OFFSET": 13,
    "LEADER-EPOCH": 13,
    "COORDINATOR (ID)": 25,
    "GROUP-EPOCH": 12,
    "ASSIGNMENT-EPOCH": 17,
    "#PARTITIONS": 12,
    "MEMBER-EPOCH": 13,
}

_GROUP_LEVEL_ERRORS = frozenset(
    {
        ErrorCode.INVALID_GROUP_ID,
        ErrorCode.GROUP_ID_NOT_FOUND,
        ErrorCode.GROUP_AUTHORIZATION_FAILED,
        ErrorCode.NON_EMPTY_GROUP,
    }
)
"""Errors of --delete-offsets that have Kafka's message alone."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = _parser()
    options = _parse(parser, arguments)
    action = next(action for action in ACTIONS if is_set(options, action))
    try:
        group_options.run(options, lambda client: _RUN[action](client, options))
    except UsageError as error:
        parser.fail(str(error))
    except _NotEmptyError as error:
        command.print_stderr(str(error))
        return command.FAILED
    except KlammError as error:
        return group_options.report_failure("share", error)
    return 0


class _NotEmptyError(ToolError):
    """The group has members."""


def _parser() -> ToolParser:
    parser = ToolParser(
        "kafka-share-groups",
        "List, describe and delete share groups, and change their offsets.",
    )
    parser.add_connection()
    add = parser.add_argument
    add("--list", action="store_true", help="List all share groups.")
    add("--describe", action="store_true", help="Show the start offsets and the lag of groups.")
    add("--delete", action="store_true", help="Delete empty groups.")
    add("--reset-offsets", action="store_true", help="Change the start offsets of a group.")
    add(
        "--delete-offsets",
        action="store_true",
        help="Delete a group's offsets for the given topics.",
    )
    add("--group", action="append", metavar="ID", help="A share group. Can be repeated.")
    group_options.add(parser, SCENARIOS)
    # Only `kafka-consumer-groups` has these options, but `reset_offsets` reads them.
    parser.set_defaults(by_duration=None, shift_by=None)
    return parser


def _parse(parser: ToolParser, arguments: Sequence[str]) -> Namespace:
    options = parser.parse(arguments)
    group_options.check_available(parser, options)
    parser.require(options, "bootstrap-server")
    if options.describe:
        if not (options.group or options.all_groups):
            parser.fail("Option [describe] takes one of these options: [all-groups], [group]")
        group_options.check_describe(parser, options)
    if options.delete:
        _check_delete(parser, options)
    if options.delete_offsets and not (options.group and options.topic):
        parser.fail("Option [delete-offsets] takes the following options: [group], [topic]")
    if options.reset_offsets:
        _check_reset(parser, options)
    parser.forbid(options, "group", "all-groups", "list")
    parser.forbid(options, "topic", "list", "describe", "delete")
    if sum(is_set(options, action) for action in ACTIONS) != 1:
        names = ", ".join(f"--{action}" for action in ACTIONS)
        parser.fail(f"Command must include exactly one action: {names}.")
    if (options.reset_offsets or options.delete_offsets) and len(options.group) > 1:
        parser.fail("Found multiple arguments for option group, but you asked for only one")
    group_options.check_names(parser, options, "state", "state", STATES)
    group_options.warn_of_ignored(parser, options, SCENARIOS)
    return options


def _check_delete(parser: ToolParser, options: Namespace) -> None:
    if not (options.group or options.all_groups):
        parser.fail("Option [delete] takes the options [group] or [all-groups].")
    if options.group and options.all_groups:
        parser.fail("Option [delete] takes either [group] or [all-groups], not both.")
    if options.topic or options.all_topics:
        parser.fail("Option [delete] does not take the options [topic] or [all-topics].")


def _check_reset(parser: ToolParser, options: Namespace) -> None:
    if options.dry_run and options.execute:
        parser.fail("Option [reset-offsets] only accepts one of [execute] and [dry-run]")
    if not (options.dry_run or options.execute):
        parser.fail("Option [reset-offsets] takes the option: [execute] or [dry-run]")
    if not options.group:
        parser.fail("Option [reset-offsets] takes the option: [group]")
    scopes = ("all-topics", "from-file", "topic")
    for needed in (scopes, sorted(SCENARIOS)):
        if not any(is_set(options, name) for name in needed):
            names = ", ".join(f"[{name}]" for name in needed)
            parser.fail(f"Option [reset-offsets] takes one of these options: {names}")
        for name in needed:
            parser.forbid(options, name, *(other for other in needed if other != name))


async def _list(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import share_groups

    listed_groups = await share_groups.list_groups(client, options.states)
    if options.state is None:
        for group in listed_groups:
            say(group.group_id)
        return
    width = max([WIDTH, *(len(group.group_id) for group in listed_groups)])
    for name, state in (
        ("GROUP", "STATE"),
        *((group.group_id, group.group_state) for group in listed_groups),
    ):
        say(f"{name:{width}} {state}")


async def _names(client: "KafkaClient", options: Namespace) -> list[str]:
    """The groups that the options select."""
    from klamm_tools.admin_client import share_groups

    if options.all_groups:
        return [group.group_id for group in await share_groups.list_groups(client)]
    return sorted(set(options.group))


async def _describe(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import share_groups
    from klamm_tools.admin_client.error_descriptions import java_text
    from klamm_tools.admin_client.kafka_client import value_of

    descriptions = []
    try:
        names = await _names(client, options)
        described = await share_groups.describe_all(client, names)
        for name in names:
            with group_options.describing(name, options):
                descriptions.append(value_of(described[name]))
    except ApiError as error:
        raise ToolError(java_text(error)) from error
    if options.members:
        for group in descriptions:
            _print_members(group, is_verbose=options.verbose)
    elif options.state is not None:
        for group in descriptions:
            _print_state(group, is_verbose=options.verbose)
    else:
        starts = await share_groups.offsets_of_all(client, (group.name for group in descriptions))
        for group in descriptions:
            with group_options.describing(group.name, options):
                _print_offsets(group.name, value_of(starts[group.name]), is_verbose=options.verbose)


def _note_if_empty(group: "Group") -> None:
    """Print Kafka's notice if the group has no members."""
    if not group.members:
        command.print_stderr(f"\nShare group '{printable(group.name)}' has no active members.")


def _print_offsets(
    name: str, starts: "dict[TopicPartition, StartOffset | None]", *, is_verbose: bool
) -> None:
    if not starts:
        say("", f"Share group '{name}' has no offset information.", sep="\n")
        return
    rows = []
    for (topic, partition), start in starts.items():
        offset, epoch, lag = start or (None, None, None)
        rows.append((name, topic, partition, *([epoch] if is_verbose else []), offset, lag))
    epoch_title = ["LEADER-EPOCH"] if is_verbose else []
    titles = ("GROUP", "TOPIC", "PARTITION", *epoch_title, "START-OFFSET", "LAG")
    print_rows(titles, rows, _WIDTHS)


def _print_state(group: "Group", *, is_verbose: bool) -> None:
    _note_if_empty(group)
    broker_id, host, port = group.coordinator
    epochs = [group.epoch, group.target_epoch] if is_verbose else []
    titles = ["GROUP-EPOCH", "ASSIGNMENT-EPOCH"] if is_verbose else []
    row = (group.name, f"{host}:{port}  ({broker_id})", group.state, *epochs, len(group.members))
    print_rows(("GROUP", "COORDINATOR (ID)", "STATE", *titles, "#MEMBERS"), [row], _WIDTHS)


def _print_members(group: "Group", *, is_verbose: bool) -> None:
    from klamm_tools.admin_client.kafka_client import by_topic

    _note_if_empty(group)
    if not group.members:
        return
    rows = []
    for member in sorted(group.members, key=lambda member: member.id):
        topics = by_topic(member.partitions).items()
        assigned = ";".join(f"{topic}:{','.join(map(str, indexes))}" for topic, indexes in topics)
        epoch = [member.epoch] if is_verbose else []
        count = len(member.partitions)
        rows.append((group.name, member.id, member.host, member.client_id, count, *epoch, assigned))
    epoch_title = ["MEMBER-EPOCH"] if is_verbose else []
    print_rows(
        (
            "GROUP",
            "CONSUMER-ID",
            "HOST",
            "CLIENT-ID",
            "#PARTITIONS",
            *epoch_title,
            "ASSIGNMENT",
        ),
        rows,
        _WIDTHS,
    )


async def _delete(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import groups, share_groups
    from klamm_tools.admin_client.error_descriptions import java_text
    from klamm_tools.admin_client.kafka_client import error_of

    state_of = {
        group.group_id: group.group_state for group in await share_groups.list_groups(client)
    }
    selected = list(state_of if options.all_groups else dict.fromkeys(options.group))
    errors: dict[str, ApiError] = {}
    for name in selected:
        if name not in state_of:
            message = f"Group '{name}' is not a share group."
            errors[name] = error_of(ErrorCode.GROUP_ID_NOT_FOUND, message)
        elif state_of[name] != "Empty":
            errors[name] = error_of(
                ErrorCode.NON_EMPTY_GROUP, f"Share group '{name}' is not EMPTY."
            )
    errors |= await groups.delete_all(client, [name for name in selected if name not in errors])
    failures = {name: java_text(errors[name]) for name in selected if name in errors}
    names = ", ".join(f"'{name}'" for name in selected if name not in errors)
    if not failures:
        say(f"Deletion of requested share groups ({names}) was successful.")
        return
    print_error("Deletion of some share groups failed:")
    for name, why in failures.items():
        say(f"* Group '{name}' could not be deleted due to: {why}")
    if names:
        say("", f"These share groups were deleted successfully: {names}", sep="\n")


async def _reset(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import share_groups
    from klamm_tools.kafka_cli import reset_offsets

    (name,) = options.group
    current_offsets: dict[TopicPartition, int | None] = {}
    try:
        if (await share_groups.describe(client, name)).members:
            raise _NotEmptyError(f"Share group '{name}' is not empty.")
        starts = await share_groups.offsets(client, name)
        current_offsets = {partition: start and start.offset for partition, start in starts.items()}
    except ApiError as error:
        if error.code is not ErrorCode.GROUP_ID_NOT_FOUND:
            raise
    new_offsets = await reset_offsets.new_offsets(client, options, {name: current_offsets})
    if options.execute:
        await share_groups.reset(client, name, new_offsets[name])
    reset_offsets.print_offsets(options, new_offsets)


async def _delete_offsets(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import share_groups
    from klamm_tools.admin_client.error_descriptions import java_text

    (name,) = options.group
    results: dict[str, ApiError | None]
    try:
        results = await share_groups.delete_offsets(client, name, sorted(set(options.topic)))
    except ApiError as error:
        is_known = error.code in _GROUP_LEVEL_ERRORS
        print_error(
            error.message if is_known else f"Encounter some unknown error: {java_text(error)}"
        )
        results = dict.fromkeys(options.topic, error)
    _print_results(results.items())


def _print_results(results: "Iterable[tuple[str, ApiError | None]]") -> None:
    rows = [
        (topic, f"Error: {error.message}" if error else "Successful")
        for topic, error in sorted(results, key=lambda row: row[0])
    ]
    print_rows(("TOPIC", "STATUS"), rows)


_RUN = {
    "list": _list,
    "describe": _describe,
    "delete": _delete,
    "reset-offsets": _reset,
    "delete-offsets": _delete_offsets,
}
