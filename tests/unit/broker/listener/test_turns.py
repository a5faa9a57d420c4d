"""Busy clients take turns, so that others need not wait long."""

import asyncio
import socket
import ssl
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from broker.api import sasl
from klamm.net import connection_scheduler
from klamm.net.connection_scheduler import CONTENDED_REQUESTS_MAX, TIME_SLICE_S, ConnectionScheduler
from klamm.protocol import codec, header
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.delete_groups import DeleteGroupsRequest
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import wait_until
from tests.unit.broker.listener.live import (
    COORDINATOR,
    SASL_KEYS,
    VERSION,
    answer,
    ask,
    connect,
    listening,
    log_in,
)

BUSY = 40
"""The number of clients. Each has more pending requests than are handled during the test."""

REQUEST_S = TIME_SLICE_S / 10
"""How long a request occupies the event loop. With a fixed amount of work instead, a faster machine
would fit more requests into each of the time slices that a login needs."""


@pytest.mark.slow
async def test_busy_clients_do_not_delay_others() -> None:
    handled = 0

    def handle(services: Any, context: Any, request: Any) -> Any:
        nonlocal handled
        handled += 1
        end_s = time.monotonic() + REQUEST_S
        while time.monotonic() < end_s:
            pass
        return answer(request.key)

    handlers = {
        COORDINATOR: handle,
        ApiKey.SASL_HANDSHAKE: sasl.handshake,
        ApiKey.SASL_AUTHENTICATE: sasl.authenticate,
    }
    async with listening(handlers, **SASL_KEYS) as listeners:
        busy = [await connect(listeners, "SASL_PLAINTEXT") for _ in range(BUSY)]
        for client in busy:
            assert await log_in(client, b"secret") == 0
        for client in busy:
            client.writer.write(client.frame(COORDINATOR, VERSION, ask("busy")) * 1_000)
        await busy[-1].receive()
        before = handled
        newcomer = await connect(listeners, "SASL_PLAINTEXT")
        assert await log_in(newcomer, b"secret") == 0
        assert handled - before < BUSY * CONTENDED_REQUESTS_MAX, (
            "the login had to wait for a round of the other clients"
        )
        before = handled
        await newcomer.ask(COORDINATOR, VERSION, ask("new"))
        assert handled - before < 3 * BUSY * CONTENDED_REQUESTS_MAX, (
            "the login had to wait for more than a round of the other clients"
        )
        for client in (*busy, newcomer):
            client.writer.transport.abort()


async def test_time_used_in_earlier_turns_does_not_count() -> None:
    turns_of_all = ConnectionScheduler(asyncio.get_running_loop())
    for _ in range(10):
        turns_of_all.add_time_spent(TIME_SLICE_S * 0.4)
        assert turns_of_all.allowance() > CONTENDED_REQUESTS_MAX
        await asyncio.sleep(0)
    turns_of_all.add_time_spent(TIME_SLICE_S)
    assert turns_of_all.allowance() == 0, "in the same turn, the share must be used up"


async def test_waiting_work_is_done_in_order_even_if_some_of_it_fails() -> None:
    loop = asyncio.get_running_loop()
    taken = ConnectionScheduler(loop)
    served = list[int]()
    failed = list[Any]()
    loop.set_exception_handler(lambda _, context: failed.append(context["exception"]))
    assert taken.allowance() > CONTENDED_REQUESTS_MAX, (
        "without other clients, the share must not be used up"
    )
    taken.add_time_spent(TIME_SLICE_S)

    def work(number: int) -> None:
        served.append(number)
        if number == 1:
            raise ZeroDivisionError
        if len(served) < 10:
            taken.wait(lambda: work(number))

    for number in range(3):
        assert taken.allowance() == 0
        taken.wait(lambda number=number: work(number))  # type: ignore[misc]
    while len(served) < 10:
        await asyncio.sleep(0)
    assert served == [0, 1, 2, 0, 2, 0, 2, 0, 2, 0]
    assert [type(row) for row in failed] == [ZeroDivisionError]


async def test_requests_before_the_end_of_a_tls_connection_are_handled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example, a member commits, leaves its group and disconnects. asyncio would close the
    connection at once."""
    monkeypatch.setattr(connection_scheduler, "TIME_SLICE_S", 0.0)  # One connection in each turn.
    authority = Authority.new("tests")
    store = tmp_path / "broker.pem"
    issued = authority.issue("CN=broker", ("127.0.0.1",))
    store.write_bytes(issued.key + issued.certificate)
    context = ssl.create_default_context(cadata=authority.pem.certificate.decode())
    seen: list[str] = []
    sent = [str(number) for number in range(20)]

    def handle(services: Any, context: Any, request: Any) -> None:
        seen.append(request.key)

    def change(services: Any, context: Any, request: Any) -> Any:
        # Takes longer than the client is connected.
        return asyncio.get_running_loop().create_future()

    keys = {
        "listeners": "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0",
        "ssl_keystore_location": str(store),
    }
    async with listening({COORDINATOR: handle, ApiKey.DELETE_GROUPS: change}, **keys) as listeners:
        plain = socket.create_connection(("127.0.0.1", listeners.ports["SSL"]))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client = await asyncio.to_thread(context.wrap_socket, plain, server_hostname="127.0.0.1")
        busy = [await connect(listeners) for _ in range(5)]
        for busy_client in busy:
            busy_client.writer.write(frame("busy") * 10_000)
        await wait_until(lambda: len(seen) > 100)
        # Written together, so that they are read together.
        body = codec.encode_request(ApiKey.DELETE_GROUPS, 0, DeleteGroupsRequest())
        changed = header.request_frame(ApiKey.DELETE_GROUPS, 0, 1, "test", body)
        client.sendall(b"".join([*changed, *map(frame, sent)]))
        client.setblocking(False)
        with suppress(ssl.SSLWantReadError):
            client.unwrap()
        await wait_until(lambda: listeners.count == len(busy))
        client.close()
        assert [name for name in seen if name != "busy"] == sent
        for busy_client in busy:
            busy_client.writer.transport.abort()


def frame(key: str) -> bytes:
    body = codec.encode_request(COORDINATOR, VERSION, ask(key))
    return b"".join(header.request_frame(COORDINATOR, VERSION, 1, "test", body))
