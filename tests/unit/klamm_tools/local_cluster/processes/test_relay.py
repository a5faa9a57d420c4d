"""The process that connects the nodes of a test, until the test ends."""

import asyncio
import base64
import socket
import subprocess
import sys
from concurrent.futures import Future
from typing import Any
from urllib.parse import urlsplit

import pytest

from klamm_tools.local_cluster.processes import relay
from tests.child_process import child_process
from tests.deadline import DEADLINE_S
from tests.loop_in_thread import loop_in_thread


@pytest.mark.slow
def test_the_process_ends_without_output_when_the_test_is_killed() -> None:
    """Although there are open connections."""
    with child_process(
        [sys.executable, "-I", "-S", relay.__file__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        port, password = process.stdout.readline().split()
        who = base64.b64encode(f"broker-1:{password}".encode()).decode()
        with (
            socket.create_server(("127.0.0.1", 0)) as node,
            socket.create_connection(("127.0.0.1", int(port)), DEADLINE_S) as caller,
        ):
            address = f"127.0.0.1:{node.getsockname()[1]}"
            request = f"CONNECT {address} HTTP/1.1\r\nProxy-Authorization: Basic {who}\r\n\r\n"
            caller.sendall(request.encode())
            assert caller.recv(100).startswith(b"HTTP/1.1 200")
            assert process.communicate(timeout=DEADLINE_S) == ("", "")
        assert process.returncode == 0


@pytest.mark.slow
@pytest.mark.parametrize("credentials", [None, b"broker-1:", b"broker-1:guessed"])
async def test_callers_without_the_password_are_not_connected(
    credentials: bytes | None, capfd: pytest.CaptureFixture[str]
) -> None:
    started = await relay.Relay.start()
    try:
        port = urlsplit(started.environment("broker-1")["KLAMM_GRPC_PROXY"]).port
        with socket.create_server(("127.0.0.1", 0)) as other:
            request = f"CONNECT 127.0.0.1:{other.getsockname()[1]} HTTP/1.1\r\n".encode()
            if credentials is not None:
                request += b"Proxy-Authorization: Basic %s\r\n" % base64.b64encode(credentials)
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(request + b"\r\n")
            assert await asyncio.wait_for(reader.read(100), DEADLINE_S) == b""
            writer.close()
    finally:
        await started.close()
    assert "Traceback" not in capfd.readouterr().err


@pytest.mark.slow
def test_an_interrupted_start_ends_the_process_before_its_loop_is_closed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise asyncio complains about the closed loop when the process ends, as after Ctrl-C."""
    create = asyncio.create_subprocess_exec
    started = Future[asyncio.subprocess.Process]()

    async def create_silent(*_: str, **options: Any) -> asyncio.subprocess.Process:
        started.set_result(await create("cat", **options))
        return started.result()

    monkeypatch.setattr(asyncio, "create_subprocess_exec", create_silent)
    with loop_in_thread() as loop:
        starting = asyncio.run_coroutine_threadsafe(relay.Relay.start(), loop)
        process = started.result(DEADLINE_S)
        starting.cancel()
    assert process.returncode is not None
