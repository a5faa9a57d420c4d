"""A broker counts as ended if its listener refuses connections."""

import socket

import pytest

from controller.active import listener_check
from controller.active.listener_check import is_gone
from klamm.common.metadata.records import Endpoint


def endpoint(host: str, port: int) -> Endpoint:
    return Endpoint(name="PLAINTEXT", host=host, port=port, security_protocol="PLAINTEXT")


async def test_a_listener_without_responses_counts_as_running() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        assert not await is_gone(endpoint("127.0.0.1", port))
    assert await is_gone(endpoint("127.0.0.1", port))


async def test_a_host_that_does_not_resolve_counts_as_running() -> None:
    assert not await is_gone(endpoint("no-such-host.invalid", 9092))


async def test_a_host_that_does_not_respond_counts_as_ended(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """For example a machine that is off. No machine has an address in 192.0.2.0/24 (RFC 5737)."""
    monkeypatch.setattr(listener_check, "CONNECT_TIMEOUT_S", 0.01)
    assert await is_gone(endpoint("192.0.2.1", 9092))
