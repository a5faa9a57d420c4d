"""The options that `kafka-consumer-groups` and `kafka-share-groups` have in common."""

from argparse import Namespace
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from klamm.common.errors import ApiError, KlammError, UnreachableError
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.command import UnfinishedError
from klamm_tools.kafka_cli.options import ToolParser, is_set
from klamm_tools.kafka_cli.output import print_error, say_lines

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

TIMEOUT_MS = 30_000

Scenarios = Mapping[str, tuple[str | None, str]]
"""The modes of --reset-offsets, each with the name of its value and its help text."""


def add(parser: ToolParser, scenarios: Scenarios) -> None:
    """Add the options that say what to describe, and those of --reset-offsets."""
    option = parser.add_argument
    option("--all-groups", action="store_true", help="All groups.")
    option("--topic", action="append", metavar="TOPIC[:0,1,…]", help="A topic. Can be repeated.")
    option("--all-topics", action="store_true", help="All topics in which a group has offsets.")
    option("--offsets", action="store_true", help="Describe offsets, which is the default.")
    option("--members", action="store_true", help="Describe the members.")
    option(
        "--state",
        nargs="?",
        const="",
        metavar="STATE,…",
        help="Show each group's state. With --list and a value, list only groups in these states.",
    )
    option("--verbose", action="store_true", help="With --describe: show more columns.")
    for name, (value, text) in scenarios.items():
        if value is None:
            option(f"--{name}", action="store_true", help=text)
        else:
            kind = int if value in ("N", "OFFSET") else str
            option(f"--{name}", type=kind, metavar=value, help=text)
    option("--dry-run", action="store_true", help="Only show the new offsets.")
    option("--execute", action="store_true", help="Reset the offsets.")
    option("--export", action="store_true", help="Print the new offsets as CSV for --from-file.")
    option(
        "--timeout",
        type=int,
        metavar="MS",
        help="The timeout for the whole command. [default: 30000 for each part of its work]",
    )


def run(options: Namespace, work: "Callable[[KafkaClient], Awaitable[None]]") -> None:
    """As `command.run_with_client`, with --timeout."""
    is_total = options.timeout is not None
    timeout_ms = options.timeout if is_total else TIMEOUT_MS
    command.run_with_client(options, work, timeout_ms / 1_000, is_total=is_total)


def report_failure(kind: str, error: KlammError) -> int:
    """Print why the command for this kind of groups has failed, and return the exit status. As in
    Kafka, that is 0 after a refusal, but not if the command has given up."""
    say_lines(f"\nError: Executing {kind} group command failed due to {command.text_of(error)}")
    return command.FAILED if isinstance(error, (UnfinishedError, UnreachableError)) else 0


def check_available(parser: ToolParser, options: Namespace) -> None:
    """Exit if an option is given without the action that it belongs to."""
    for name, actions in (
        ("members", ("describe",)),
        ("offsets", ("describe",)),
        ("verbose", ("describe",)),
        ("state", ("describe", "list")),
        ("type", ("list",)),
    ):
        if getattr(options, name, None) in (None, False):
            continue
        if not any(is_set(options, action) for action in actions):
            parser.fail(
                f"Option(s) [{name}] are unavailable given other options on the command line"
            )


def warn_of_ignored(parser: ToolParser, options: Namespace, scenarios: Scenarios) -> None:
    """Say which options have no effect with the action, or with the other options."""
    reset_options = (*scenarios, "all-topics", "dry-run", "execute", "export")
    needs = {
        **dict.fromkeys(reset_options, ("reset-offsets",)),
        "topic": ("reset-offsets", "delete-offsets"),
        "group": ("describe", "delete", "reset-offsets", "delete-offsets"),
        "all-groups": ("describe", "delete", "reset-offsets"),
    }
    parser.warn_without(options, needs)
    if options.reset_offsets:
        parser.warn_with(options, "from-file", "topic", "all-topics")
        parser.warn_with(options, "all-topics", "topic")


def check_describe(parser: ToolParser, options: Namespace) -> None:
    """Exit if --describe cannot be combined with the others."""
    if options.members + options.offsets + (options.state is not None) > 1:
        parser.fail(
            "Option [describe] takes at most one of these options: [members], [offsets], [state]"
        )
    if options.state:
        parser.fail("Option [describe] does not take a value for [state]")


def check_names(
    parser: ToolParser, options: Namespace, option: str, kind: str, names: Sequence[str]
) -> None:
    """Parse the text of --state or --type into a list of Kafka's names, such as `options.states`.
    `kind` is what Kafka's error message calls the list."""
    text = getattr(options, option)
    known = {name.lower(): name for name in names}
    words = [word.strip().lower() for word in text.split(",")] if text else []
    if not known.keys() >= set(words):
        parser.fail(f"Invalid {kind} list '{text}'. Valid {option}s are: {', '.join(names)}")
    setattr(options, f"{option}s", [known[word] for word in words])


@contextmanager
def describing(name: str, options: Namespace) -> Iterator[None]:
    """With --all-groups, print a broker's error for this group and continue, so that one group
    cannot hide all the others.

    Raises:
        ApiError: From the block, if the user has named the groups.
    """
    from klamm_tools.admin_client.error_descriptions import java_text

    try:
        yield
    except ApiError as error:
        if not options.all_groups:
            raise
        print_error(f"Group '{name}' could not be described due to: {java_text(error)}")
