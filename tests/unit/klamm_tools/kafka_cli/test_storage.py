"""`kafka-storage` formats what a node then opens, and refuses what it would not do."""

import re
from base64 import b64encode
from pathlib import Path

import pytest

from klamm.config.load import Arguments, load_broker
from klamm.directory import parse_meta
from klamm.metadata.access import ScramMechanism
from klamm.security import scram
from klamm_tools.kafka_cli import command, storage

DISK = "JEXY6aqzQY-32P5TStzaFg"
BROKER = "process.roles=broker\ncontroller.quorum.voters=2@h:9093"
BOTH = "process.roles=broker,controller\ncontroller.quorum.voters=1@h:9093"
DYNAMIC = "process.roles=controller\ncontroller.quorum.bootstrap.servers=localhost:9093"


@pytest.fixture
def config(tmp_path: Path) -> Path:
    return configured(tmp_path, BROKER)


def configured(directory: Path, roles: str) -> Path:
    path = directory / "server.properties"
    path.write_text(f"node.id=1\nlog.dirs={directory}/data\n{roles}\n")
    return path


def run(*arguments: object) -> int:
    return command.run_tool(storage.run, [str(argument) for argument in arguments])


def test_a_node_takes_the_cluster_id_from_its_formatted_directory(config: Path) -> None:
    assert run("format", "-t", "orders", "-c", config) == 0
    assert load_broker(Arguments(config), {}).cluster_id == "orders"
    assert load_broker(Arguments(config), {"CLUSTER_ID": "set"}).cluster_id == "set"


def test_info_shows_how_a_node_is_formatted(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = configured(tmp_path, BOTH)
    assert run("info", "-c", config) == 1
    broker = f"{tmp_path}/data/broker"
    controller = f"{tmp_path}/data/controller"
    problems = f"Found problems:\n  {broker} does not exist\n  {controller} does not exist\n\n"
    assert capsys.readouterr().out == problems
    run("format", "-t", "orders", "-c", config)
    capsys.readouterr()
    assert run("info", "-c", config) == 0
    said = capsys.readouterr().out
    assert said.startswith(
        f"Found log directories:\n  {broker}\n  {controller}\n\nFound metadata: "
    )
    assert "{cluster.id=orders, directory.id=" in said
    assert said.endswith(", node.id=1, version=1}\n\n")


def test_a_node_with_both_roles_looks_formatted_to_scripts(tmp_path: Path) -> None:
    config = configured(tmp_path, BOTH)
    assert run("format", "-t", "orders", "-c", config) == 0
    assert run("format", "-g", "-t", "bills", "-c", config) == 1
    lines = (tmp_path / "data/meta.properties").read_text().splitlines()
    assert {"cluster.id=orders", "node.id=1"} <= set(lines)


def test_a_formatted_node_can_give_up_a_role(tmp_path: Path) -> None:
    assert run("format", "-t", "orders", "-c", configured(tmp_path, BOTH)) == 0
    config = load_broker(Arguments(configured(tmp_path, BROKER)), {})
    assert config.settings.members("log.dirs") == (f"{tmp_path}/data/broker",)


def test_a_formatted_directory_is_kept(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    run("format", "-t", "orders", "-c", config)
    assert run("format", "-t", "orders", "-c", config) == 1
    assert "is already formatted. Use --ignore-formatted" in capsys.readouterr().err
    assert run("format", "-g", "-t", "orders", "-c", config) == 0
    assert capsys.readouterr().out == "All of the log directories are already formatted.\n"
    assert run("format", "-g", "-t", "bills", "-c", config) == 1
    assert "belongs to cluster orders" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("roles", "options", "why"),
    [
        (DYNAMIC, (), "must specify one of the following: --standalone"),
        (BOTH, ("--standalone",), "cannot specify controller.quorum.voters and format the node"),
        (BOTH, ("--standalone", "-N"), "not allowed with argument --standalone"),
        (BOTH, ("-r", "1.0"), "Unknown metadata.version '1.0'. Supported metadata.version are: "),
        (BOTH, ("-f", "other.version=1"), "Unsupported feature: other.version. Supported features"),
        (BOTH, ("-f", "transaction.version=1"), "A new cluster has transaction.version=2"),
        (BOTH, ("-S", "SCRAM-SHA-1=[name=a,password=b]"), "must be SCRAM-SHA-256=[name=NAME"),
        (BOTH, ("-S", "SCRAM-SHA-256=[name=a,password=b,c]"), "each as KEY=VALUE"),
        (BOTH, ("-S", "SCRAM-SHA-256=[password=b]"), "must supply 'name'"),
        (BOTH, ("-S", "SCRAM-SHA-256=[name=a]"), "one of 'password' or 'saltedpassword'"),
        (BOTH, ("-S", "SCRAM-SHA-256=[name=a,password=b,iterations=0]"), "between 4096 and 16384"),
        (BOTH, ("-S", "SCRAM-SHA-256=[name=a,salt=N3E=,saltedpassword=YCE=]"), "be 32 bytes long"),
        (BOTH, ("-I", f"1@h:9093:{DISK}"), "and format the node with --initial-controllers"),
        (DYNAMIC, ("-I", f"2@h:9093:{DISK}"), "does not include this node, node.id=1"),
        (DYNAMIC, ("-I", "1@h:9093"), "must be ID@HOST:PORT:DIRECTORY_ID"),
        (DYNAMIC, ("-I", f"1@h:9093:{DISK},1@h:9094:{DISK}"), "with distinct ids"),
        ("", (), "process.roles is required"),
    ],
)
def test_what_is_refused_formats_nothing(
    roles: str,
    options: tuple[str, ...],
    why: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert run("format", "-t", "orders", "-c", configured(tmp_path, roles), *options) == 1
    assert why in " ".join(capsys.readouterr().err.split())
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("roles", "options"),
    [
        (BOTH, ("--release-version", "4.1")),
        (BOTH, ("--feature", "share.version=1")),
        (BOTH, ("--feature", "metadata.version=27")),
        (BROKER, ("--add-scram", "SCRAM-SHA-256=[name=a,password=b]")),
        (DYNAMIC, ("--add-scram", "SCRAM-SHA-256=[name=a,password=b]", "-N")),
    ],
)
def test_what_has_no_effect_is_named(
    roles: str, options: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert run("format", "-t", "orders", "-c", configured(tmp_path, roles), *options) == 0
    assert re.search(f"WARN {options[0]} .*has no effect", capsys.readouterr().err)


@pytest.mark.parametrize(
    "values", [f"name={'a' * 1_025}", f"name=a,salt={'A' * 1_368}"], ids=["name", "salt"]
)
def test_initial_users_have_the_same_limits_as_others(
    values: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    user = f"SCRAM-SHA-256=[{values},password=b]"
    assert run("format", "-t", "orders", "-c", configured(tmp_path, BOTH), "-S", user) == 1
    assert "at most 1024" in " ".join(capsys.readouterr().err.split())


def test_the_controller_gets_users_without_their_passwords(tmp_path: Path) -> None:
    mechanism = ScramMechanism.SCRAM_SHA_512
    salt = b"salt"
    salted = scram.salted_password(mechanism, "se=cret", salt, 8_192)
    common = 'iterations=8192,salt="c2FsdA=="'
    users = (
        *("-S", f"SCRAM-SHA-512=[name=a:ü,password=se=cret,{common}]"),
        *("-S", f"SCRAM-SHA-512=[name=b,saltedpassword={b64encode(salted).decode()},{common}]"),
    )
    assert run("format", "-t", "orders", "-c", configured(tmp_path, BOTH), *users) == 0
    path = tmp_path / "data/controller/meta.properties"
    credential = scram.credential(mechanism, salted, salt, 8_192)
    assert parse_meta(path, path.read_bytes()).initial_users == (
        (("a:ü", mechanism), credential),
        (("b", mechanism), credential),
    )
    assert "se=cret" not in path.read_text()


def test_ids_and_versions(capsys: pytest.CaptureFixture[str]) -> None:
    assert run("random-uuid") == run("random-uuid") == 0
    one, other = capsys.readouterr().out.split()
    assert len(one) == len(other) == 22
    assert one != other
    assert run("version-mapping") == run("feature-dependencies", "-f", "transaction.version=2") == 0
    assert capsys.readouterr().out.splitlines() == [
        "metadata.version=25 (4.0-IV3)",
        "transaction.version=2",
        "eligible.leader.replicas.version=1",
        "group.version=1",
        "kraft.version=1",
        "share.version=2",
        "transaction.version=2 has no dependencies.",
    ]
