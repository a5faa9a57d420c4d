"""Command lines are read as Kafka's tools read them, and no option is ignored silently."""

import shlex
from argparse import Action, Namespace
from importlib import import_module
from importlib.metadata import entry_points

import pytest

from docgen.kafka_commands import parser_of
from klamm.common.errors import StartError
from klamm.config.client import bootstrap_addresses
from klamm_tools.kafka_cli import command
from klamm_tools.kafka_cli.options import ToolParser, is_set

RESET = "--reset-offsets --group g --topic t --to-earliest --dry-run"
OF_RESOURCES = "group transactional-id delegation-token user-principal cluster"
OF_RULES = f"{OF_RESOURCES} resource-pattern-type allow-host deny-principal operation"
STATES = (
    "under-replicated-partitions unavailable-partitions under-min-isr-partitions "
    "at-min-isr-partitions topics-with-overrides"
)

EFFECTIVE = {
    "kafka-acls --list": f"topic {OF_RESOURCES} resource-pattern-type principal",
    "kafka-acls --add --topic t --allow-principal User:a": f"{OF_RULES} producer",
    "kafka-acls --remove --force --topic t --allow-principal User:a": f"{OF_RULES} producer",
    "kafka-broker-api-versions": "",
    "kafka-configs --describe --topic t": "all",
    "kafka-configs --describe --user a": "client client-defaults",
    "kafka-configs --alter --topic t --add-config a=b": "delete-config",
    "kafka-consumer-groups --list": "state type timeout",
    "kafka-consumer-groups --describe --group g": "members offsets state verbose timeout",
    "kafka-consumer-groups --delete --group g": "timeout",
    "kafka-consumer-groups --delete-offsets --group g --topic t": "timeout",
    f"kafka-consumer-groups {RESET}": "export timeout",
    "kafka-get-offsets": "topic partitions topic-partitions time exclude-internal-topics",
    "kafka-groups --list": "group-type protocol consumer share streams",
    "kafka-leader-election --election-type preferred --all-topic-partitions": "admin.config",
    "kafka-reassign-partitions --list": "",
    "kafka-reassign-partitions --verify --reassignment-json-file f": "preserve-throttles",
    "kafka-share-groups --list": "state timeout",
    "kafka-share-groups --describe --group g": "members offsets state verbose timeout",
    "kafka-share-groups --delete --group g": "timeout",
    "kafka-share-groups --delete-offsets --group g --topic t": "timeout",
    f"kafka-share-groups {RESET}": "export timeout",
    "kafka-topics --list": "topic exclude-internal",
    "kafka-topics --describe --topic t": (
        f"{STATES} if-exists exclude-internal partition-size-limit-per-response"
    ),
    "kafka-topics --create --topic t": (
        "partitions replication-factor replica-assignment config if-not-exists"
    ),
    "kafka-topics --alter --topic t --partitions 2": "replica-assignment if-exists",
    "kafka-topics --delete --topic t": "if-exists",
}
"""The options that have an effect if they are added to a command line."""

VALUES = {
    "--resource-pattern-type": "prefixed",
    "--operation": "Read",
    "--group-type": "share",
    "--principal": "User:a",
    "--deny-principal": "User:a",
}
"""For options that refuse the value 1."""


@pytest.mark.slow
@pytest.mark.parametrize("line", EFFECTIVE)
def test_an_option_has_an_effect_or_is_refused_or_warned_of(
    line: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    name, *words = line.split()
    (entry,) = entry_points(group="console_scripts", name=name)
    monkeypatch.setattr(command, "run_with_client", _reach)

    def is_silent(*more: str) -> bool:
        status = command.run_tool(
            import_module(entry.module).run, ["--bootstrap-server", "h:1", *words, *more]
        )
        return "has no effect" not in capsys.readouterr().err and status == REACHED

    assert is_silent()
    silent = {
        option.removeprefix("--")
        for action in parser_of(entry)._actions
        if (option := action.option_strings[0]) not in (*words, "--command-config")
        and is_silent(option, *_value(action))
    }
    assert silent == set(EFFECTIVE[line].split())


REACHED = 99


def _reach(*_: object, **__: object) -> None:
    """In place of the requests to the cluster."""
    raise SystemExit(REACHED)


def _value(action: Action) -> list[str]:
    return [] if action.nargs in (0, "?") else [VALUES.get(action.option_strings[0], "1")]


def _parse(line: str) -> Namespace:
    parser = ToolParser("tool", "")
    parser.add_argument("--list", action="store_true")
    parser.add_argument("--topic")
    parser.add_argument("--topic-id")
    parser.add_argument("--shift-by", type=int)
    parser.add_argument("--state", nargs="?", const="")
    return parser.parse(shlex.split(line))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("-list -topic=a", {"list": True, "topic": "a"}),
        ("--li --sh -2", {"list": True, "shift_by": -2}),
        ("--topic -a --shift-by 0", {"topic": "-a", "shift_by": 0}),
        ("--topic ''", {"topic": ""}),
        ("--state --list", {"state": "", "list": True}),
        ("--state Empty", {"state": "Empty"}),
        ("--list word -- --topic a", {"list": True}),
    ],
)
def test_forms_of_options(line: str, expected: dict[str, object]) -> None:
    options = _parse(line)
    found = {name: value for name, value in vars(options).items() if is_set(options, name)}
    assert found == expected


def test_a_word_of_no_option_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    _parse("--list orders password=secret")
    said = capsys.readouterr().err
    assert "WARN 'orders' has no effect" in said
    assert "secret" not in said


@pytest.mark.parametrize("line", ["--top a", "--none", "--topic", "--topic a --topic b"])
def test_wrong_options_are_refused(line: str) -> None:
    with pytest.raises(SystemExit, match="1"):
        _parse(line)


@pytest.mark.parametrize(
    "line", ["--list --zookeeper zk:2181", "-zookeeper=zk", "--authorizer-properties a=b"]
)
def test_options_for_zookeeper_say_what_to_write(
    line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="1"):
        _parse(line)
    assert "use --bootstrap-server" in capsys.readouterr().err


def test_bootstrap_servers_are_read_as_kafka_does() -> None:
    found = bootstrap_addresses("INTERNAL://one:9092, [::1]:9093,:9094,PLAINTEXT://:9095")

    assert found == [("one", 9092), ("::1", 9093), ("localhost", 9094), ("localhost", 9095)]


@pytest.mark.parametrize("text", ["", "one:9092,", "localhost", "http://one:9092/", "one:99999"])
def test_wrong_bootstrap_servers_are_refused(text: str) -> None:
    with pytest.raises(StartError, match=r"bootstrap\.servers"):
        bootstrap_addresses(text)
