"""Typical mistakes of new users: each gets one sentence that says what is wrong and what to do."""

import fcntl
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from klamm.common.errors import CommandError, CommitUnknownError
from klamm_tools.admin_client import producer_consumer
from klamm_tools.cli import tour_script
from klamm_tools.cli.app import run
from klamm_tools.local_cluster.processes import state
from tests.deadline import DEADLINE_S
from tests.unit.klamm_tools.cli.cluster_json import write_cluster_json
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers

MOCKED: dict[str, Any] = {"test.mock.num.brokers": 1}
"""A mock broker in librdkafka, which has no topics."""


@pytest.fixture(autouse=True)
def state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path / "state"))


def test_ctrl_c_during_the_import_prints_nothing() -> None:
    """While the command is still being imported."""
    interrupted = """
import sys

class Impatient:
    def find_spec(self, name, path, target=None):
        if name == "typer":
            raise KeyboardInterrupt

sys.meta_path.insert(0, Impatient())
from klamm_tools.cli import main
main()
"""
    done = subprocess.run([sys.executable, "-c", interrupted], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (130, b"")


@pytest.mark.parametrize(
    "main",
    [
        "from klamm_tools import cli; from klamm_tools.cli import app; app.app = wait; cli.main()",
        "from klamm_tools.kafka_cli import command; command.main(wait)",
    ],
    ids=["klamm", "kafka"],
)
def test_ctrl_c_in_a_finalizer_ends_the_command(main: str) -> None:
    """Python ignores an exception there."""
    waiting = f"""
import signal, threading

class Interrupted:
    def __del__(self):
        signal.raise_signal(signal.SIGINT)

def wait(*_, **__):
    Interrupted()
    threading.Event().wait({DEADLINE_S})

{main}
"""
    done = subprocess.run([sys.executable, "-c", waiting], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (130, b"")


@pytest.mark.parametrize("option", [["--controllers", "0"], ["--brokers", "101"]])
def test_invalid_numbers_of_nodes(option: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert run(["up", *option]) == 2
    assert option[0] in capsys.readouterr().err


@pytest.mark.parametrize("more", [[], ["--detach"]])
def test_a_file_in_the_place_of_a_directory(
    more: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "file"
    path.write_text("mine")
    assert run(["up", "--dir", str(path), *more]) == 1
    said = capsys.readouterr().err
    assert said.startswith(f"klamm: Cannot use the directory {path}: Not a directory")
    assert said.endswith("Choose another with --dir.\n")
    assert path.read_text() == "mine"


@pytest.mark.parametrize(
    "command",
    [
        "down",
        "kill broker-1",
        "logs broker-1",
        "status",
        "console",
        "events",
        "verify",
        "produce orders",
        "topics delete orders",
        "quorum describe",
    ],
)
def test_commands_ask_for_a_directory_if_several_clusters_run(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The one that was started last may belong to somebody else."""
    directories = [tmp_path / "mine", tmp_path / "theirs"]
    with ExitStack() as running:
        for directory in directories:
            directory.mkdir()
            (directory / "cluster.json").write_text("{}")
            lock = running.enter_context((directory / state.LOCK_NAME).open("w"))
            fcntl.flock(lock, fcntl.LOCK_EX)
            state.remember(directory)
        assert run(command.split()) == 2
    said = capsys.readouterr().err
    assert "2 clusters are running" in said
    assert "--dir" in said
    assert all(str(directory) in said.replace("\n", "") for directory in directories)


@pytest.mark.parametrize("words", [["kill", "broker-1"], ["start", "broker-1"]])
def test_nodes_without_a_supervisor_cannot_be_started(
    words: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    write_cluster_json(
        tmp_path,
        [{"id": 1, "pid": None, "grpc": "a:1"}],
        [{"id": 1, "pid": None, "kafka": "b:1", "rack": "r"}],
    )
    assert run([*words, "--dir", str(tmp_path)], FakeControllers(down=True).network()) == 1
    assert capsys.readouterr().err == (
        f"klamm: No cluster is running in {tmp_path}: start it with `klamm up --dir {tmp_path}`.\n"
    )


def test_an_unknown_topic(monkeypatch: pytest.MonkeyPatch) -> None:
    config = producer_consumer.client_config("nowhere:1", **MOCKED)
    sentence = "Topic nosuch does not exist .*Create it with `klamm topics create nosuch`"
    monkeypatch.setattr(producer_consumer, "POLL_S", 0.01)
    with pytest.raises(CommandError, match=sentence):
        producer_consumer.produce(config, "nosuch", [(None, b"value")], None, DEADLINE_S)
    with pytest.raises(CommandError, match=sentence):
        next(
            producer_consumer.consume(
                config, "nosuch", None, from_beginning=True, timeout_s=DEADLINE_S
            )
        )


def test_the_message_says_that_a_change_may_have_happened(
    capsys: pytest.CaptureFixture[str],
) -> None:
    controllers = FakeControllers(refusal=CommitUnknownError("epoch 2 ended before it was known"))
    assert (
        run(["quorum", "transfer", "--to", "3", "--controller", "c:1"], controllers.network()) == 1
    )
    assert capsys.readouterr().err == (
        "klamm: epoch 2 ended before it was known. The change may have been applied, or may still "
        "be: check before retrying.\n"
    )


def test_the_tour_shows_commands_that_can_be_copied(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", [".venv/bin/klamm", "tour"])
    monkeypatch.setattr(shutil, "which", lambda _: "/usr/bin/klamm")
    assert tour_script._command() == "klamm"
    monkeypatch.setattr(shutil, "which", lambda _: None)
    assert tour_script._command() == ".venv/bin/klamm"


def test_the_commands_that_the_tour_suggests_name_its_cluster() -> None:
    commands = tour_script.suggested_commands(Path("/my tour"))
    assert {tuple(shlex.split(command)[-2:]) for command in commands} == {("--dir", "/my tour")}
