"""`klamm config check` agrees with a node, and leaves its directories and ports alone."""

import json
import os
import socket
from pathlib import Path
from typing import Any

import pytest

from klamm.common.errors import StartError
from klamm.config.load import Arguments, load_broker
from klamm_tools.cli.app import run
from klamm_tools.cli.config_check import NO_CLUSTER_ID
from klamm_tools.local_cluster.processes.certificate_authority import Authority

COMBINED = """
process.roles=broker,controller
node.id=1
cluster.id=checked
listeners=PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093
controller.quorum.voters=1@127.0.0.1:9093
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in list(os.environ):
        if name.startswith("KAFKA_") or name == "CLUSTER_ID":
            monkeypatch.delenv(name)
    path = tmp_path / "server.properties"
    path.write_text(f"{COMBINED}log.dirs={tmp_path / 'data'}\n")
    return path


def checked(capsys: pytest.CaptureFixture[str], file: Path, *overrides: str) -> Any:
    options = [f"--override={override}" for override in overrides]
    status = run(["config", "check", str(file), "-o", "json", *options])
    verdict = json.loads(capsys.readouterr().out)
    assert (status, verdict["valid"]) == ((1, False) if verdict["problems"] else (0, True))
    return verdict


def test_it_needs_neither_the_port_nor_the_directory(
    file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        in_use = f"klamm.http.port={taken.getsockname()[1]}"
        assert run(["config", "check", str(file), "--override", in_use]) == 0
    assert capsys.readouterr() == (f"{file} is valid for a broker and controller.\n", "")
    assert list(file.parent.iterdir()) == [file]


def test_it_lists_each_of_the_nodes_problems_once(
    file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    overrides = ("num.partitons=3", "log.retention.ms=soon", "inter.broker.listener.name=OTHER")
    with pytest.raises(StartError) as refusal:
        load_broker(Arguments(file, overrides), {})
    _, *sentences = (line.strip() for line in str(refusal.value).splitlines())
    assert len(sentences) == 3
    assert checked(capsys, file, *overrides)["problems"] == sentences


def test_problems_go_to_standard_error_and_include_the_environment(
    file: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_NODE_ID", "2")
    assert run(["config", "check", str(file)]) == 1
    printed, errors = capsys.readouterr()
    assert not printed
    assert "does not include this node, node.id=2" in errors


def test_a_missing_cluster_id_is_a_warning_because_the_directory_may_have_one(
    file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file.write_text(COMBINED.replace("cluster.id=checked", ""))
    verdict = checked(capsys, file)
    assert (verdict["problems"], verdict["warnings"]) == ([], [NO_CLUSTER_ID])


def test_a_node_needs_a_file_and_a_role(file: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (problem,) = checked(capsys, file.with_name("missing"))["problems"]
    assert problem.startswith("Cannot read the configuration file")
    file.write_text("node.id=1")
    (problem,) = checked(capsys, file)["problems"]
    assert problem.startswith("process.roles must be")


@pytest.mark.parametrize("role", ["broker", "controller"])
def test_it_loads_the_certificates(
    role: str, file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    keystore = file.with_name("node.pem")
    tls = (
        f"process.roles={role}",
        "listener.security.protocol.map=PLAINTEXT:SSL,CONTROLLER:SSL",
        f"ssl.keystore.location={keystore}",
    )
    (problem,) = checked(capsys, file, *tls)["problems"]
    assert str(keystore) in problem
    issued = Authority.new("tests").issue("CN=node")
    keystore.write_bytes(issued.key + issued.certificate)
    assert checked(capsys, file, *tls)["valid"]
    (problem,) = checked(capsys, file, *tls, "ssl.principal.mapping.rules=RULE:(")["problems"]
    assert problem.startswith("ssl.principal.mapping.rules")


@pytest.mark.parametrize("port", [9_091, 9_093, 65_535])
def test_it_finds_a_clash_of_the_nodes_own_ports(
    port: int, file: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    listeners = "listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093"
    keys = ("process.roles=broker,controller", listeners, f"klamm.http.port={port}")
    (problem,) = checked(capsys, file, *keys)["problems"]
    assert problem.startswith("klamm.http.port")
