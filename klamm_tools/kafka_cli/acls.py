"""`kafka-acls`: list, add and remove ACLs, the permissions of users."""

import re
import sys
from argparse import Namespace
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, KlammError
from klamm.metadata.access import (
    CLUSTER,
    OPERATIONS,
    AccessControlEntry,
    AclFilter,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
)
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import ToolError
from klamm_tools.kafka_cli.options import ToolParser, is_set
from klamm_tools.kafka_cli.output import say, say_lines
from klamm_tools.terminal import printable

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

ACTIONS = ("list", "add", "remove")

RESOURCES = {
    "topic": AclResourceType.TOPIC,
    "group": AclResourceType.GROUP,
    "transactional-id": AclResourceType.TRANSACTIONAL_ID,
    "delegation-token": AclResourceType.DELEGATION_TOKEN,
    "user-principal": AclResourceType.USER,
}
"""The options that name resources."""

PRODUCER_OPERATIONS = {
    AclResourceType.TOPIC: (AclOperation.WRITE, AclOperation.DESCRIBE, AclOperation.CREATE),
    AclResourceType.TRANSACTIONAL_ID: (AclOperation.WRITE, AclOperation.DESCRIBE),
}
CONSUMER_OPERATIONS = {
    AclResourceType.TOPIC: (AclOperation.READ, AclOperation.DESCRIBE),
    AclResourceType.GROUP: (AclOperation.READ,),
}
"""The operations that producers and consumers need."""

ANY_HOST = "*"


EntriesByPattern = Mapping[AclFilter, Sequence[AccessControlEntry]]
"""The ACLs that the options describe, for each resource."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    parser = _parser()
    options = parser.parse(arguments)
    _check_options(parser, options)
    try:
        patterns = _patterns(parser, options)
        entries_by_pattern = {} if options.list else _entries_by_pattern(parser, options, patterns)
        if options.list:
            command.run_with_client(options, lambda client: _list(client, patterns, options))
        elif options.add:
            command.run_with_client(options, lambda client: _add(client, entries_by_pattern))
        else:
            _remove(options, entries_by_pattern)
    except KlammError as error:
        say_lines(f"Error while executing ACL command: {_error_text(error)}")
        return command.FAILED
    return 0


def _error_text(error: KlammError) -> str:
    from klamm_tools.admin_client.error_descriptions import java_text

    return java_text(error) if isinstance(error, ApiError) else command.text_of(error)


def _parser() -> ToolParser:
    parser = ToolParser("kafka-acls", "List, add and remove ACLs, the permissions of users.")
    parser.add_connection()
    add = parser.add_argument
    add("--bootstrap-controller", metavar="HOST:PORT,…", help="Not supported.")
    add("--list", action="store_true", help="Show the ACLs of the given resources, or all ACLs.")
    add("--add", action="store_true", help="Add ACLs.")
    add(
        "--remove",
        action="store_true",
        help="Remove all ACLs of a resource, or only the ACLs of the given users.",
    )
    for option in RESOURCES:
        help_text = f"A {option.replace('-', ' ')}; '*' matches all."
        add(f"--{option}", action="append", metavar="NAME", help=help_text)
    add("--cluster", action="store_true", help="The cluster itself.")
    add(
        "--resource-pattern-type",
        default=PatternType.LITERAL.name,
        metavar="TYPE",
        help="How resource names are matched: literal (default) for whole names, prefixed for "
        "prefixes. --list and --remove also accept any, for both types, and match, for all ACLs "
        "that apply to the given names.",
    )
    add(
        "--allow-principal",
        action="append",
        metavar="User:NAME",
        help="The user who is allowed to perform the operations.",
    )
    add(
        "--deny-principal",
        action="append",
        metavar="User:NAME",
        help="The user who is denied the operations.",
    )
    for option in ("allow-host", "deny-host"):
        help_text = (
            "The ACL applies only to clients at this address, or in a network such as 10.0.0.0/8."
        )
        add(f"--{option}", action="append", metavar="IP", help=help_text)
    add("--operation", action="append", help="Read, Write, Describe, …, All (default).")
    add("--producer", action="store_true", help="Select the operations that producers need.")
    add("--consumer", action="store_true", help="Select the operations that consumers need.")
    add(
        "--idempotent",
        action="store_true",
        help="With --producer: also allow IdempotentWrite, which Kafka before 3.0 requires.",
    )
    add("--principal", action="append", metavar="User:NAME", help="List only the ACLs of a user.")
    add("--force", action="store_true", help="Remove ACLs without asking for confirmation.")
    return parser


def _check_options(parser: ToolParser, options: Namespace) -> None:
    if options.bootstrap_server and options.bootstrap_controller:
        parser.fail("Only one of --bootstrap-server or --bootstrap-controller must be specified")
    if not (options.bootstrap_server or options.bootstrap_controller):
        parser.fail("One of --bootstrap-server or --bootstrap-controller must be specified")
    if sum(is_set(options, action) for action in ACTIONS) != 1:
        parser.fail("Command must include exactly one action: --list, --add, --remove. ")
    hosts_and_users = ("allow-host", "allow-principal", "deny-host", "deny-principal")
    parser.forbid(options, "list", "producer", "consumer", *hosts_and_users)
    for role in ("producer", "consumer"):
        parser.forbid(options, role, "operation", "deny-principal", "deny-host")
    if options.principal and not options.list:
        parser.fail("The --principal option is only available if --list is set")
    if options.producer and not options.topic:
        parser.fail("With --producer you must specify a --topic")
    if options.idempotent and not options.producer:
        parser.fail("The --idempotent option is only available if --producer is set")
    is_for_both = options.producer or not (options.cluster or options.transactional_id)
    if options.consumer and not (options.topic and options.group and is_for_both):
        parser.fail(
            "With --consumer you must specify a --topic and a --group and no --cluster or "
            "--transactional-id option should be specified."
        )
    if options.bootstrap_controller:
        parser.fail(
            "--bootstrap-controller is not supported by Klamm's kafka-acls: use --bootstrap-server"
        )
    needs = {
        "force": ("remove",),
        "operation": ("allow-principal", "deny-principal"),
        "allow-host": ("allow-principal",),
        "deny-host": ("deny-principal",),
    }
    parser.warn_without(options, needs)


def _patterns(parser: ToolParser, options: Namespace) -> list[AclFilter]:
    """The resources that the options name.

    Raises:
        ToolError: There is no such pattern type.
    """
    text = options.resource_pattern_type
    kind = PatternType.__members__.get(text.upper())
    if kind is None:
        raise ToolError(f"Cannot parse argument '{text}' of option resource-pattern-type")
    if options.add and kind in (PatternType.ANY, PatternType.MATCH):
        why = f"A '--resource-pattern-type' value of '{kind.name}' is not valid when adding acls."
        parser.fail(why)
    patterns = [
        AclFilter(resource_type, name.strip(), kind)
        for option, resource_type in RESOURCES.items()
        for name in getattr(options, option.replace("-", "_")) or ()
    ]
    if (options.cluster or options.idempotent) and kind is PatternType.LITERAL:
        patterns.append(AclFilter(AclResourceType.CLUSTER, CLUSTER, kind))
    if not patterns and not options.list:
        parser.fail(
            "You must provide at least one resource: --topic <topic> or --cluster or --group "
            "<group> or --delegation-token <Delegation Token ID>"
        )
    return patterns


def _entries_by_pattern(
    parser: ToolParser, options: Namespace, patterns: Iterable[AclFilter]
) -> EntriesByPattern:
    """The ACLs to add or remove. When removing, a resource without rules means all of its ACLs.

    Raises:
        ToolError: The name of a user is invalid.
    """
    entries_by_pattern = {}
    for pattern in patterns:
        operations = _operations(parser, options, pattern.resource_type)
        if operations is not None:
            entries_by_pattern[pattern] = [
                AccessControlEntry(
                    pattern.resource_type,
                    str(pattern.resource_name),
                    pattern.pattern_type,
                    principal,
                    host,
                    operation,
                    permission,
                )
                for permission, users, hosts in (
                    (Permission.ALLOW, options.allow_principal, options.allow_host),
                    (Permission.DENY, options.deny_principal, options.deny_host),
                )
                for principal in map(_principal, users or ())
                for host in hosts or [ANY_HOST]
                for operation in operations
            ]
    if options.add and not all(entries_by_pattern.values()):
        parser.fail(
            "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs."
        )
    return entries_by_pattern


def _operations(
    parser: ToolParser, options: Namespace, kind: AclResourceType
) -> Iterable[AclOperation] | None:
    """The operations for a type of resource; None if the options do not mean such resources."""
    if options.producer or options.consumer:
        operations = {
            *(PRODUCER_OPERATIONS.get(kind, ()) if options.producer else ()),
            *(CONSUMER_OPERATIONS.get(kind, ()) if options.consumer else ()),
        }
        if kind is AclResourceType.CLUSTER and options.idempotent:
            operations.add(AclOperation.IDEMPOTENT_WRITE)
        return sorted(operations) or None
    names = {operation.name.replace("_", ""): operation for operation in AclOperation}
    allowed = (*OPERATIONS[kind], AclOperation.ALL)
    chosen = [
        names.get(name.strip().replace("_", "").upper()) for name in options.operation or ["All"]
    ]
    operations = {operation for operation in chosen if operation in allowed}
    if len(operations) < len(set(chosen)):
        supported = ", ".join(operation.name for operation in allowed)
        parser.fail(f"ResourceType {kind.name} only supports operations [{supported}]")
    return sorted(operations)


def _principal(text: str) -> str:
    if not re.fullmatch(r"[^:]+:.+", text.strip()):
        raise ToolError(
            "expected a string in format principalType:principalName but got "
            + printable(text.strip())
        )
    return text.strip()


async def _list(client: "KafkaClient", patterns: Sequence[AclFilter], options: Namespace) -> None:
    from klamm_tools.admin_client import acls

    principals = [_principal(text) for text in options.principal or ()]
    entries = sorted(await acls.describe_all(client, patterns or [AclFilter()]))
    if not principals:
        _print_current(entries)
    for principal in principals:
        say(f"ACLs for principal `{principal}`")
        _print_current([entry for entry in entries if entry.principal == principal])


def _print_current(entries: Iterable[AccessControlEntry]) -> None:
    for pattern, pattern_entries in groupby(entries, _pattern_text):
        say(f"Current ACLs for resource `{pattern}`:")
        _print_entries(pattern_entries)
        say()


def _print_entries(entries: Iterable[AccessControlEntry]) -> None:
    say(*(f"\t{_entry_text(entry)}" for entry in entries), sep="\n")


def _pattern_text(acl: AccessControlEntry | AclFilter) -> str:
    """The resources of an ACL, as Kafka prints them."""
    return (
        f"ResourcePattern(resourceType={acl.resource_type.name}, name={acl.resource_name}, "
        f"patternType={acl.pattern_type.name})"
    )


def _entry_text(entry: AccessControlEntry) -> str:
    """What an ACL allows or denies, as Kafka prints it."""
    return (
        f"(principal={entry.principal}, host={entry.host}, operation={entry.operation.name}, "
        f"permissionType={entry.permission.name})"
    )


async def _add(client: "KafkaClient", entries_by_pattern: EntriesByPattern) -> None:
    from klamm_tools.admin_client import acls

    existing = await acls.describe_all(client, list(entries_by_pattern))
    added = []
    for pattern, entries in entries_by_pattern.items():
        for entry in entries:
            if entry in existing:
                say(
                    f"Acl (pattern={_pattern_text(entry)}, entry={_entry_text(entry)}) already "
                    "exists."
                )
        if new := [entry for entry in entries if entry not in existing]:
            say(f"Adding ACLs for resource `{_pattern_text(pattern)}`:")
            _print_entries(new)
            say()
            added += new
    await acls.create(client, added)


def _remove(options: Namespace, entries_by_pattern: EntriesByPattern) -> None:
    from klamm_tools.admin_client import acls

    filters: list[AclFilter] = []
    for pattern, pattern_entries in entries_by_pattern.items():
        if options.force or _confirm(pattern, pattern_entries):
            filters += [AclFilter(*entry) for entry in pattern_entries] or [pattern]
    if filters:
        command.run_with_client(options, lambda client: acls.delete(client, filters))


def _confirm(pattern: AclFilter, entries: Sequence[AccessControlEntry]) -> bool:
    """Ask whether to remove the ACLs.

    Raises:
        ToolError: There is no terminal.
    """
    if entries:
        say("Are you sure you want to remove ACLs:")
        _print_entries(entries)
        say(f" from resource filter `{_pattern_text(pattern)}`? (y/n)")
    else:
        pattern_text = _pattern_text(pattern)
        say(f"Are you sure you want to delete all ACLs for resource filter `{pattern_text}`? (y/n)")
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise ToolError(
            "Cannot ask for confirmation without a terminal: use --force. Nothing was removed."
        )
    return sys.stdin.readline().strip().lower() == "y"
