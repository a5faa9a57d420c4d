"""The end of a node's process: its exit code, and one sentence with the reason."""

import asyncio
import errno
import os
import signal
import socket
import subprocess
import sys
from asyncio.constants import ACCEPT_RETRY_DELAY
from collections.abc import Mapping

import pytest

from klamm import node
from klamm.common.errors import StartError
from klamm.config.controller import ControllerConfig
from klamm.config.load import Arguments
from tests.deadline import DEADLINE_S


def load(arguments: Arguments, environment: Mapping[str, str]) -> ControllerConfig:
    return ControllerConfig.for_tests()


def test_a_normal_stop_exits_with_0(capsys: pytest.CaptureFixture[str]) -> None:
    stopped: list[bool] = []

    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        await stop.wait()
        stopped.append(True)

    assert node.main("controller", [], load, serve) == 0
    assert stopped == [True]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    ("signals", "expected"),
    [
        ("SIGTERM SIGTERM SIGTERM", "stop stop stop"),
        ("SIGTERM SIGINT SIGTERM", "stop stop stop"),
        ("SIGINT SIGTERM SIGINT", "stop stop abort"),
    ],
)
def test_only_a_second_ctrl_c_aborts(signals: str, expected: str) -> None:
    async def reactions() -> list[str]:
        calls: asyncio.Queue[str] = asyncio.Queue()
        node.handle_signals(lambda _: calls.put_nowait("stop"), lambda: calls.put_nowait("abort"))
        seen = []
        for name in signals.split():
            signal.raise_signal(signal.Signals[name])
            seen.append(await calls.get())
        return seen

    assert asyncio.run(reactions()) == expected.split()


def test_sighup_stays_ignored_under_nohup() -> None:
    async def disposition() -> object:
        node.handle_signals(lambda _: None, lambda: None)
        return signal.getsignal(signal.SIGHUP)

    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        assert asyncio.run(disposition()) is signal.SIG_IGN
    finally:
        signal.signal(signal.SIGHUP, before)


def test_a_failed_start_prints_one_sentence(capsys: pytest.CaptureFixture[str]) -> None:
    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        raise StartError("port 9093 is in use.")

    assert node.main("controller", [], load, serve) == 1
    assert capsys.readouterr().err == "klamm controller: port 9093 is in use.\n"


def test_an_unexpected_error_prints_no_traceback(capsys: pytest.CaptureFixture[str]) -> None:
    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        raise RuntimeError("boom")

    assert node.main("controller", [], load, serve) == 1
    err = capsys.readouterr().err
    assert err == "klamm controller: stopped: RuntimeError: boom. See the log for details.\n"


@pytest.mark.parametrize("error", [ValueError, StopIteration])
def test_an_error_in_a_thread_ends_the_node(
    capsys: pytest.CaptureFixture[str], error: type[Exception]
) -> None:
    def fail() -> None:
        raise error

    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        async with asyncio.timeout(DEADLINE_S):
            await asyncio.to_thread(fail)

    assert node.main("controller", [], load, serve) == 1
    assert error.__name__ in capsys.readouterr().err


def test_invalid_arguments_exit_with_2() -> None:
    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        raise AssertionError("never reached")

    with pytest.raises(SystemExit) as caught:
        node.main("controller", ["--no-such-flag"], load, serve)
    assert caught.value.code == 2


async def test_a_task_that_fails_ends_the_wait() -> None:
    async def fail() -> None:
        raise StartError("the cluster is another")

    async def run() -> None:
        await asyncio.Event().wait()

    tasks = [asyncio.create_task(run()), asyncio.create_task(fail())]
    with pytest.raises(StartError):
        await node.while_running(tasks, asyncio.Event().wait())
    await node.cancel_and_wait(tasks)
    assert all(task.done() for task in tasks)


async def test_a_requested_stop_is_no_error() -> None:
    stop = asyncio.Event()
    tasks = [asyncio.create_task(asyncio.sleep(3_600))]
    stop.set()
    await node.while_running(tasks, stop.wait())
    await node.cancel_and_wait(tasks)


def test_a_node_refuses_to_run_without_assertions() -> None:
    program = "import sys; from klamm import node; sys.exit(node.main('broker', [], None, None))"
    done = subprocess.run(
        [sys.executable, "-O", "-c", program], capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert done.stderr == "klamm broker: requires assertions: run it without python -O.\n"


WITHOUT_MEMORY = """
import asyncio, sys
from klamm import node
from klamm.config.controller import ControllerConfig

async def fails():
    raise MemoryError

async def in_a_task(stop):
    await node.while_running([asyncio.create_task(fails())], stop.wait())

async def in_a_call(stop):
    asyncio.get_running_loop().call_exception_handler({"exception": MemoryError()})

async def serve(config, stop):
    try:
        await globals()[sys.argv[1]](stop)
    finally:
        print("went on")

sys.exit(node.main("broker", [], lambda *_: ControllerConfig.for_tests(), serve))
"""


@pytest.mark.parametrize("where", ["in_a_task", "in_a_call"])
def test_a_node_without_memory_ends_at_once(where: str) -> None:
    """With a message."""
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_MEMORY, where], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == node.NO_MEMORY.decode()


@pytest.mark.slow
def test_a_lack_of_descriptors_for_connections_is_logged_in_one_line(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """This also holds if the listener is closed before asyncio tries to accept again."""
    accept_failed = asyncio.Event()

    def accept(_: socket.socket) -> None:
        accept_failed.set()
        raise OSError(errno.EMFILE, "Too many open files")

    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(asyncio.Protocol, "127.0.0.1", backlog=1)
        with socket.create_connection(server.sockets[0].getsockname()):
            await accept_failed.wait()
            server.close()
        # Timers run in order, so this one follows the retry.
        loop.call_later(ACCEPT_RETRY_DELAY, stop.set)
        await stop.wait()

    monkeypatch.setattr(socket.socket, "accept", accept)
    assert node.main("controller", [], load, serve) == 0
    (line,) = "".join(capsys.readouterr()).splitlines()
    assert "ulimit" in line
    assert "Traceback" not in line


def test_an_error_in_a_callback_is_logged(capsys: pytest.CaptureFixture[str]) -> None:
    async def serve(config: ControllerConfig, stop: asyncio.Event) -> None:
        loop = asyncio.get_running_loop()
        loop.call_soon(loop.add_reader, -1, stop.set)
        loop.call_soon(stop.set)
        await stop.wait()

    assert node.main("controller", [], load, serve) == 0
    logged = "".join(capsys.readouterr())
    assert "Traceback" in logged
    assert "ValueError: Invalid file descriptor" in logged
