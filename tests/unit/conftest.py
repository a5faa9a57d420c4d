"""What holds for all unit tests."""

import asyncio
import gc
import socket
import sys
import warnings
from asyncio.selector_events import BaseSelectorEventLoop
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from klamm.rpc import channel
from klamm.security import handshake
from tests.deadline import DEADLINE_MS, DEADLINE_S


def pytest_itemcollected(item: pytest.Item) -> None:
    """Make warnings errors, also those about unraisable exceptions, unclosed resources and
    coroutines that are never awaited. The filters in pyproject.toml and in marks take precedence.

    pytest calls this hook only for the tests in this directory.
    """
    filters = ("error", *item.config.getini("filterwarnings"))
    item.add_marker(pytest.mark.filterwarnings(*filters), append=False)


@pytest.fixture(scope="module", autouse=True)
def keeps_leaks_within_the_file() -> Iterator[None]:
    """A leak is reported when the garbage collector finds it, which may be many tests later. So
    collect after each file, and silently before it: tests in other directories may leak."""
    _collect_silently()
    yield
    gc.collect()


@pytest.fixture(autouse=True)
def ignores_the_leaks_of_a_failed_test() -> None:
    """A test that fails does not get to close its sockets and files. The warnings about them would
    fail whichever test is running when the garbage collector finds them."""
    if hasattr(sys, "last_value"):
        _collect_silently()


def _collect_silently() -> None:
    with warnings.catch_warnings(action="ignore"), patch("sys.unraisablehook", lambda _: None):
        # pytest keeps the last failure here for debuggers, and with it the test's variables.
        for name in ("last_exc", "last_type", "last_value", "last_traceback"):
            vars(sys).pop(name, None)
        gc.collect()


@pytest.fixture(autouse=True)
def patient_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow more than Klamm's second for an attempt to connect. Nodes try again, but a test's
    single call would fail if the machine stood still at that moment."""
    longer = ("grpc.min_reconnect_backoff_ms", DEADLINE_MS)
    monkeypatch.setattr(channel, "CHANNEL_OPTIONS", (*channel.CHANNEL_OPTIONS, longer))
    monkeypatch.setattr(handshake, "TIMEOUT_S", DEADLINE_S)


@pytest.fixture(autouse=True)
def ignores_grpc_events_of_earlier_tests(monkeypatch: pytest.MonkeyPatch) -> None:
    """gRPC has one poller for the whole process. If a call completes after its test's event loop
    has closed, the poller raises in the loop of a later test, which had nothing to do with it."""
    report = asyncio.BaseEventLoop.call_exception_handler

    def report_own(loop: asyncio.BaseEventLoop, context: dict[str, Any]) -> None:
        is_from_poller = "PollerCompletionQueue" in context.get("message", "")
        if not (is_from_poller and str(context.get("exception")) == "Event loop is closed"):
            report(loop, context)

    monkeypatch.setattr(asyncio.BaseEventLoop, "call_exception_handler", report_own)


@pytest.fixture(autouse=True)
def closes_connections_that_arrive_too_late(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a server closes just after it has accepted a connection, asyncio leaves the socket to the
    garbage collector (https://github.com/python/cpython/issues/109564). That does a node no harm,
    but it can fail any test that stops a server while a client keeps reconnecting."""
    name = "_accept_connection2"
    accept = getattr(BaseSelectorEventLoop, name)

    async def accept_or_close(
        loop: BaseSelectorEventLoop,
        protocol_factory: object,
        connection: socket.socket,
        extra: object,
        tls_context: object,
        server: asyncio.Server,
        *others: object,
    ) -> None:
        if server.is_serving():
            await accept(loop, protocol_factory, connection, extra, tls_context, server, *others)
        else:
            connection.close()

    monkeypatch.setattr(BaseSelectorEventLoop, name, accept_or_close)
