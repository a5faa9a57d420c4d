"""Listening sockets on all addresses of a host name, some of which the machine may lack."""

import asyncio
import socket
from typing import Any

import pytest

from klamm.common.errors import StartError
from klamm.config.listeners import Listener
from klamm.net.listening import open_sockets, warn_of_plain_text

HERE = (socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 0))
ELSEWHERE = (socket.AF_INET, socket.SOCK_STREAM, 0, "", ("203.0.113.1", 0))
"""From a range for documentation (RFC 5737), so no machine has this address."""


@pytest.mark.parametrize(
    ("addresses", "count"), [([HERE], 1), ([ELSEWHERE, HERE], 1), ([ELSEWHERE], 0)]
)
def test_addresses_that_the_machine_lacks_are_ignored(
    monkeypatch: pytest.MonkeyPatch, addresses: list[Any], count: int
) -> None:
    """For example ::1 in containers, although it is in /etc/hosts."""
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: addresses)
    at = Listener(name="PLAINTEXT", host="localhost", port=0, security_protocol="PLAINTEXT")

    async def bound() -> int:
        sockets = await open_sockets(at, backlog=1)
        for one_socket in sockets:
            one_socket.close()
        return len(sockets)

    if count:
        assert asyncio.run(bound()) == count
    else:
        with pytest.raises(StartError, match="does not belong to this machine"):
            asyncio.run(bound())


def test_listeners_without_tls_are_reported_once(caplog: pytest.LogCaptureFixture) -> None:
    within = [
        Listener(name="A", host="127.0.0.1", port=1),
        Listener(name="B", host="localhost", port=2),
        Listener(name="C", host="", port=3, security_protocol="SASL_SSL"),
    ]
    warn_of_plain_text(within)
    assert caplog.records == []
    outside = [Listener(name="D", host="", port=4), Listener(name="E", host="kafka", port=5)]
    warn_of_plain_text([*within, *outside])
    (said,) = caplog.records
    assert said.__dict__["fields"] == {"listeners": "D on *:4, E on kafka:5"}
