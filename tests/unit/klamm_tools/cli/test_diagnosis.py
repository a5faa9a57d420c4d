"""If no controller responds, the error says what is known about the reason, and what to do."""

import asyncio
import os
import socket
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from klamm.common.errors import HandshakeError, UnreachableError
from klamm.config.security import PLAIN_TEXT, LinkSecurity, Login
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.metadata import MetadataResponse
from klamm.quorum_status.reasons import NoVoteReason
from klamm.quorum_status.survey import OwnView, Survey
from klamm_tools.admin_client.reachability import check_access, check_controllers, check_listening
from klamm_tools.cli.app import run
from klamm_tools.cli.network import Network
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.local_cluster.processes.layout import new_layout
from tests.deadline import DEADLINE_S
from tests.unit.broker.listener.live import listening
from tests.unit.klamm.quorum_status.views import follower, leader, leaderless
from tests.unit.klamm_tools.cli.fake_controllers import FakeControllers


@pytest.fixture(autouse=True)
def state_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KLAMM_STATE_DIR", str(tmp_path))


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A local cluster of three controllers, of which the first is down."""
    where = tmp_path / "cluster"
    where.mkdir()
    layout = new_layout(
        directory=where, cluster_id="c", controllers=3, ports=tuple(range(9092, 9104)), overrides={}
    )
    names = [controller.name for controller in (*layout.controllers, *layout.brokers)]
    pids = dict.fromkeys(names, os.getpid()) | {"controller-1": None}
    cluster_file.write(layout, pids)
    return where


def network(*views: OwnView) -> Network:
    """Controllers that say this about themselves. All other requests fail."""
    return FakeControllers(down=True, survey=Survey(views) if views else None).network()


def local(view: OwnView) -> OwnView:
    """The view of a controller in a local cluster, whose ids begin at 101."""
    return replace(view, id=100 + view.id, voters=dict.fromkeys((101, 102, 103), ""))


def with_processes(directory: Path, *running: str) -> None:
    layout = new_layout(
        directory=directory, cluster_id="c", controllers=3, ports=tuple(range(1, 13)), overrides={}
    )
    cluster_file.write(layout, dict.fromkeys(running, os.getpid()))


def said(capsys: pytest.CaptureFixture[str], it: Network, *words: str) -> str:
    assert run([*words, "--timeout", "0.2"], it) == 3
    return capsys.readouterr().err


def test_missing_voters_are_named_with_the_commands_that_start_them(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The survivor has not noticed the loss yet. The command sends no request of its own."""
    with_processes(directory, "controller-3")
    controllers = FakeControllers(survey=Survey((local(leaderless(3)),)))
    told = said(capsys, controllers.network(), "brokers", "list", "--dir", str(directory))
    assert told == (
        "klamm: The quorum has no majority: 2 of 3 voters are needed, but controller-1 and "
        "controller-2 are down. To start the stopped nodes, run "
        f"`klamm start controller-1 controller-2 --dir {directory}`. "
        "If too many controllers are permanently lost, see `klamm quorum recover --help`.\n"
    )
    assert controllers.asked == ["close"]


def test_suggested_commands_quote_the_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = tmp_path / "my cluster"
    directory.mkdir()
    with_processes(directory, "controller-3")
    told = said(capsys, network(local(leaderless(3))), "status", "--dir", str(directory))
    assert f"`klamm start controller-1 controller-2 --dir '{directory}'`" in told


def test_missing_voters_are_named_outside_of_local_clusters(
    capsys: pytest.CaptureFixture[str],
) -> None:
    told = said(capsys, network(leaderless(1, 2, 3)), "brokers", "list", "--controller", "a:1")
    assert told.startswith(
        "klamm: The quorum has no majority, as far as controller-1 can tell: 2 of 3 voters are "
        "needed, and it cannot reach controller-2 at c2:9093, controller-3 at c3:9093."
    )


def test_a_controller_that_is_cut_off_does_not_speak_for_the_quorum(
    capsys: pytest.CaptureFixture[str],
) -> None:
    views = (leaderless(1, 2, 3), follower(2, 3), leader(3, hears=(2,)))
    told = said(capsys, network(*views), "brokers", "list", "--controller", "a:1,b:2,c:3")
    assert "The quorum has a leader now, controller-3. Try again" in told


def test_a_leader_that_does_not_respond_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    standby = follower(1, 2, is_confirmed=False)
    told = said(capsys, network(standby), "brokers", "list", "--controller", "a:1,b:2,c:3")
    assert "The leader of epoch 2, controller-2, does not respond" in told
    assert "--timeout" in told


def test_a_leader_whose_address_is_unknown_outside_of_its_network(
    capsys: pytest.CaptureFixture[str],
) -> None:
    told = said(capsys, network(follower(1, 3)), "brokers", "list", "--controller", "a:1,b:2")
    assert "The leader, controller-3, cannot be reached at its advertised address" in told
    assert "set --controller to the addresses of all controllers" in told


def test_full_disks_get_no_advice_to_recover(capsys: pytest.CaptureFixture[str]) -> None:
    full = (leaderless(node, no_vote=NoVoteReason.DISK_FULL) for node in (2, 3))
    told = said(capsys, network(leaderless(1), *full), "brokers", "list", "--controller", "a:1")
    assert told.endswith("full disks. Free some disk space for controller-2 and controller-3.\n")


def test_no_controller_responds(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    told = said(capsys, network(), "brokers", "list", "--controller", "a:1,b:2")
    assert "No controller responded: a:1: timed out; b:2: timed out." in told
    told = said(capsys, network(), "brokers", "list", "--dir", str(directory))
    assert "No controller responded: 127.0.0.1:" in told
    assert "`klamm start controller-1" in told


def test_the_command_does_not_wait_for_a_stopped_cluster(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with_processes(directory)
    controllers = FakeControllers(survey=Survey())
    told = said(capsys, controllers.network(), "brokers", "list", "--dir", str(directory))
    assert told == (
        f"klamm: The cluster in {directory} is down. Start it with `klamm up --dir {directory}`.\n"
    )
    assert controllers.asked == ["close"]


def test_the_command_that_starts_stopped_controllers_is_named(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """`klamm up` would refuse, because brokers are running."""
    with_processes(directory, "broker-1")
    told = said(capsys, network(), "brokers", "list", "--dir", str(directory))
    assert "To start the stopped nodes, run `klamm start controller-1" in told
    assert "klamm up" not in told


def test_status_shows_the_processes_without_a_leader(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    electing = network(local(leaderless(3)))
    assert run(["status", "--dir", str(directory), "--timeout", "0.1"], electing) == 3
    out, err = capsys.readouterr()
    assert "The quorum has not elected a leader yet" in err
    rows = [line.split() for line in out.splitlines() if "  " in line]
    states = {row[0]: row[1:3] for row in rows}
    assert states["controller-1"] == ["101", "down"]
    assert states["controller-2"] == ["102", "unreachable"]
    assert states["controller-3"] == ["103", "leaderless"]
    assert states["broker-1"] == ["1", "unknown"]


def test_the_shell_completes_names_of_nodes(
    directory: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    typed = f"klamm kill --dir {directory} contr"
    monkeypatch.setenv("_KLAMM_COMPLETE", "complete_bash")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", "4")
    assert run([]) == 0
    assert capsys.readouterr().out.split() == ["controller-1", "controller-2", "controller-3"]


def test_no_controller_is_added_to_a_quorum_without_a_leader(
    directory: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """No process is started either."""
    monkeypatch.setattr("klamm_tools.local_cluster.lifecycle.change_controllers", None)
    monkeypatch.setattr("klamm_tools.local_cluster.lifecycle.is_supervised", lambda directory: True)
    told = said(capsys, network(local(leaderless(3))), "quorum", "add", "--dir", str(directory))
    assert "The quorum has not elected a leader yet" in told


@pytest.mark.slow
async def test_an_address_without_a_server_is_reported_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("klamm_tools.admin_client.reachability.TIMEOUT_S", DEADLINE_S)
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))  # The port is reserved, but without a server.
        port = taken.getsockname()[1]
        with pytest.raises(UnreachableError) as caught:
            await check_listening([f"127.0.0.1:{port}", "a.invalid:9092", "b.invalid:9092"])
    assert str(caught.value) == (
        f"Nothing is listening on 127.0.0.1:{port}. "
        "Cannot resolve a.invalid:9092 and b.invalid:9092."
    )
    with socket.create_server(("127.0.0.1", 0)) as server:
        await check_listening([f"127.0.0.1:{port}", f"127.0.0.1:{server.getsockname()[1]}"])


async def test_the_error_after_a_refused_connection_names_what_is_missing() -> None:
    async def close(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    server = await asyncio.start_server(close, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    login = LinkSecurity(login=Login(mechanism="PLAIN", user="alice", password="secret"))
    with pytest.raises(UnreachableError, match=r"pass --command-config FILE"):
        await check_access(PLAIN_TEXT, [address])
    with pytest.raises(UnreachableError, match=r"uses security\.protocol=SASL_PLAINTEXT"):
        await check_access(login, [address])
    server.close()
    await check_access(PLAIN_TEXT, [address])  # The broker is down, and may come back.


async def test_the_addresses_of_brokers_and_controllers_are_distinguished() -> None:
    """A broker sees a too large request, and a controller one that is no HTTP/2."""

    async def controller(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(b"\0\0\0\4\0\0\0\0\0")
        with closing(writer):
            if (await reader.read(24)).startswith(b"PRI"):
                with suppress(ConnectionError):
                    await reader.read()

    server = await asyncio.start_server(controller, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    await check_controllers([address])
    with pytest.raises(UnreachableError, match="is the address of a controller"):
        await check_access(PLAIN_TEXT, [address])
    server.close()
    async with listening({ApiKey.METADATA: lambda *_: MetadataResponse()}) as broker:
        with pytest.raises(UnreachableError, match="is the address of a broker"):
            await check_controllers([f"127.0.0.1:{broker.ports['PLAINTEXT']}"])


@pytest.mark.parametrize("change", ["add", "remove --id 102", "replace --id 102"])
def test_a_change_of_the_voters_does_not_wait_for_a_missing_majority(
    change: str, directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cut = network(local(leaderless(2, 1, 3)), local(leaderless(3, 1, 2)))
    assert run(["quorum", *change.split(), "--dir", str(directory)], cut) == 3
    assert "The quorum has no majority" in capsys.readouterr().err


def test_a_user_whom_controllers_refuse_gets_to_the_brokers(
    directory: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    class Refusing(FakeControllers):
        async def has_leader(self, timeout_ms: int) -> bool:
            raise HandshakeError("the controllers require a certificate")

    async def at_brokers(_addresses: Sequence[str]) -> None:
        raise UnreachableError("the brokers were asked")

    refusing = replace(Refusing().network(), check_access=at_brokers)
    status = run(["topics", "create", "orders", "--dir", str(directory)], refusing)
    assert (status, capsys.readouterr().err) == (3, "klamm: the brokers were asked\n")
