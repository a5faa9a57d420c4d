"""Calls to a host's server, which here runs in a thread, with a `Shop` in place of a cluster."""

import asyncio
import enum
import gc
import socket
import sys
import threading
import weakref
from collections.abc import Iterator
from itertools import count
from types import FrameType
from typing import Any
from unittest.mock import Mock

import pytest

from klamm.common.errors import ApiError, ErrorCode, NotControllerError
from klamm.common.ids import Epoch, NodeId
from klamm.faults.fault import InvalidFaultError
from klamm_tools.local_cluster.host.messages import ROOT
from klamm_tools.local_cluster.host.remote import HostEndedError, Link, Remote
from klamm_tools.local_cluster.host.server import Server
from tests.deadline import DEADLINE_S, wait_until
from tests.loop_in_thread import loop_in_thread


class Topic(str, enum.Enum):  # noqa: UP042 - `str` gives the member's name, unlike with StrEnum.
    ORDERS = "orders"


class Partitions(enum.IntEnum):
    FEW = 3


class Shop:
    def __init__(self) -> None:
        self.error: Exception = Exception()
        self.waiting = 0
        self.is_cancelled = threading.Event()
        self.branches = weakref.WeakSet[Shop]()

    async def echo(self, value: object) -> object:
        return value

    async def fail(self) -> None:
        raise self.error

    async def wait_for_ever(self) -> None:
        self.waiting += 1
        try:
            await asyncio.Event().wait()
        finally:
            self.is_cancelled.set()

    async def open_branch(self) -> "Shop":
        self.branches.add(branch := Shop())
        return branch


@pytest.fixture
def shop() -> Shop:
    return Shop()


@pytest.fixture
def control(shop: Shop) -> Iterator[socket.socket]:
    ours, theirs = socket.socketpair()
    with loop_in_thread() as loop, ours:
        serving = asyncio.run_coroutine_threadsafe(Server(theirs, shop).serve(), loop)
        yield ours
        ours.shutdown(socket.SHUT_WR)
        serving.result(DEADLINE_S)


@pytest.fixture
def remote(control: socket.socket) -> Remote[Shop]:
    return Remote(Link(control), ROOT)


@pytest.mark.parametrize(
    ("sent", "received"),
    [
        (Topic.ORDERS, "orders"),
        (Partitions.FEW, 3),
        (True, True),
        (ErrorCode.NOT_CONTROLLER, ErrorCode.NOT_CONTROLLER),
        pytest.param(bytes(5_000_000), bytes(5_000_000), id="large"),
    ],
)
def test_the_host_needs_no_class_of_the_test(
    remote: Remote[Shop], sent: object, received: object
) -> None:
    result = remote.run(Shop.echo, sent)
    assert (type(result), result) == (type(received), received)


def test_an_argument_that_cannot_be_sent_is_refused(remote: Remote[Shop]) -> None:
    with pytest.raises(TypeError, match="cannot be sent to the cluster's process"):
        remote.run(Shop.echo, lambda: None)


@pytest.mark.parametrize(
    "error",
    [
        ApiError(ErrorCode.TOPIC_ALREADY_EXISTS, "orders exists"),
        NotControllerError(NodeId(2), Epoch(7)),
        InvalidFaultError("api", "unknown value"),
        ValueError("unknown field"),
        TimeoutError("timed out waiting for orders"),
    ],
    ids=lambda error: type(error).__name__,
)
def test_an_error_keeps_its_type_its_text_and_its_fields(
    shop: Shop, remote: Remote[Shop], error: Exception
) -> None:
    shop.error = error
    with pytest.raises(type(error)) as raised:
        remote.run(Shop.fail)
    assert (raised.type, str(raised.value)) == (type(error), str(error))
    assert vars(raised.value) == vars(error)


@pytest.mark.parametrize(
    ("error", "kind", "text"),
    [
        (TimeoutError(), TimeoutError, "a step of fail timed out"),
        (KeyError("orders"), KeyError, r"(?s)In the cluster's process:.*in fail"),
        (asyncio.InvalidStateError("a bug"), RuntimeError, r"(?s)in fail.*a bug"),
        (KeyError(threading.Lock()), RuntimeError, "KeyError"),
        (asyncio.CancelledError(), RuntimeError, "CancelledError"),
    ],
)
def test_other_errors_say_where_they_come_from(
    shop: Shop, remote: Remote[Shop], error: Exception, kind: type[Exception], text: str
) -> None:
    shop.error = error
    with pytest.raises(kind, match=text):
        remote.run(Shop.fail)


def test_a_call_that_takes_too_long_is_named_and_cancelled(
    shop: Shop, remote: Remote[Shop], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("klamm_tools.local_cluster.host.remote.OPERATION_TIMEOUT_S", 0.01)
    while not shop.waiting:  # On a busy machine, a call may be cancelled before it has begun.
        with pytest.raises(TimeoutError, match=r"after 0\.01 s .* to finish wait_for_ever"):
            remote.run(Shop.wait_for_ever)
    assert shop.is_cancelled.wait(DEADLINE_S)


def test_a_timeout_that_the_test_raises_itself_keeps_its_text(
    remote: Remote[Shop], monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a handler of SIGALRM does."""
    interrupted = Mock(side_effect=TimeoutError("the test's own alarm"))
    monkeypatch.setattr("klamm_tools.local_cluster.host.remote._wait_for_response", interrupted)
    with pytest.raises(TimeoutError, match="own alarm"):
        remote.run(Shop.wait_for_ever)


async def test_many_calls_wait_at_once_and_are_cancelled_with_their_callers(
    shop: Shop, remote: Remote[Shop]
) -> None:
    calls = [asyncio.create_task(remote.run_async(Shop.wait_for_ever)) for _ in range(40)]
    await wait_until(lambda: shop.waiting == len(calls))
    assert await remote.run_async(Shop.echo, "served") == "served"
    assert not shop.is_cancelled.is_set()
    for call in calls:
        call.cancel()
    await asyncio.wait(calls)
    await wait_until(shop.is_cancelled.is_set)


def test_the_host_keeps_an_object_as_long_as_the_caller_does(
    shop: Shop, remote: Remote[Shop]
) -> None:
    branch = remote.keep(Shop.open_branch)
    assert branch.read("waiting") == 0
    assert len(shop.branches) == 1
    del branch
    remote.run(Shop.echo, None)
    assert not shop.branches


def test_the_end_of_the_host_is_an_error_for_running_and_later_calls(
    shop: Shop, control: socket.socket
) -> None:
    remote: Remote[Shop] = Remote(Link(control, lambda: "It was killed."), ROOT)

    async def end_during_a_call() -> None:
        call = asyncio.create_task(remote.run_async(Shop.wait_for_ever))
        await wait_until(lambda: shop.waiting)
        control.shutdown(socket.SHUT_WR)
        await call

    with pytest.raises(HostEndedError, match=r"has ended\. It was killed\."):
        asyncio.run(end_during_a_call())
    with pytest.raises(HostEndedError):
        remote.run(Shop.echo, None)


def is_interrupted(remote: Remote[Shop], at_step: int) -> bool:
    """Make a call, and interrupt it at this step of the caller, if it has that many."""
    steps = count()
    before = sys.gettrace()

    def trace(_frame: FrameType, _event: str, _argument: object) -> Any:
        if next(steps) == at_step:
            raise KeyboardInterrupt
        return trace

    sys.settrace(trace)
    try:
        remote.run(Shop.echo, "interrupted")
    except KeyboardInterrupt:
        return True
    finally:
        sys.settrace(before)
    return False


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # In a `__del__`.
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_calls_go_on_wherever_ctrl_c_has_interrupted_one(remote: Remote[Shop]) -> None:
    steps = count()
    while is_interrupted(remote, step := next(steps)):
        assert remote.run(Shop.echo, step) == step
    assert step > 20
    gc.collect()  # The sockets of interrupted calls.


def test_a_call_outside_of_asyncio_names_trio(remote: Remote[Shop]) -> None:
    with pytest.raises(RuntimeError, match="do not support trio"):
        remote.run_async(Shop.echo, 1).send(None)
