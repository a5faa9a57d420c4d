"""`kafka-groups`: list groups of all types."""

from argparse import Namespace
from collections.abc import Sequence
from typing import TYPE_CHECKING

from klamm.common.errors import KlammError
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.options import ToolParser
from klamm_tools.kafka_cli.output import say, say_lines

if TYPE_CHECKING:
    from klamm.protocol.messages.list_groups import ListedGroup
    from klamm_tools.admin_client.kafka_client import KafkaClient

TYPES = ("classic", "consumer", "share", "streams")

_WIDTH = 20
"""The minimal width of all columns."""


def main() -> None:
    command.main(run)


def run(arguments: Sequence[str]) -> int:
    options = _parse(arguments)
    try:
        command.run_with_client(options, lambda client: _list(client, options))
    except KlammError as error:
        say_lines(f"Error while executing groups command : {command.text_of(error)}")
        return command.FAILED
    return 0


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = ToolParser("kafka-groups", "This tool helps to list groups of all types.")
    parser.add_connection()
    add = parser.add_argument
    add("--list", action="store_true", help="List the groups.")
    add("--group-type", metavar="TYPE", help=f"List only groups of this type: {', '.join(TYPES)}.")
    add("--protocol", help="List only groups with this protocol type.")
    add(
        "--consumer",
        action="store_true",
        help="List only consumer groups of either type, and groups that only store offsets.",
    )
    add("--share", action="store_true", help="List only share groups.")
    add("--streams", action="store_true", help="List only streams groups.")
    options = parser.parse(arguments)
    parser.require(options, "bootstrap-server")
    if not options.list:
        parser.fail("Command must include exactly one action: --list.")
    if options.group_type is not None and options.group_type.lower() not in TYPES:
        parser.fail("--group-type must be a valid group type.")
    filters = ("consumer", "group-type", "protocol", "share", "streams")
    for name in ("consumer", "share", "streams"):
        parser.forbid(options, name, *(other for other in filters if other != name))
    return options


def _is_wanted(group: "ListedGroup", options: Namespace) -> bool:
    group_type = group.group_type.lower()
    if options.consumer:
        return group.protocol_type in ("consumer", "") or group_type == "consumer"
    if options.share or options.streams:
        return group_type == ("share" if options.share else "streams")
    return (options.group_type is None or group_type == options.group_type.lower()) and (
        options.protocol is None or group.protocol_type == options.protocol
    )


async def _list(client: "KafkaClient", options: Namespace) -> None:
    from klamm_tools.admin_client import groups

    rows = [
        (group.group_id, group.group_type.capitalize(), group.protocol_type)
        for group in await groups.list_groups(client, protocols=None)
        if _is_wanted(group, options)
    ]
    width = max([_WIDTH, *(len(cell) for row in rows for cell in row)])
    say(" ".join(f"{title:{width}}" for title in ("GROUP", "TYPE", "PROTOCOL")))
    for row in rows:
        say("".join(f"{cell:{width}} " for cell in row))
