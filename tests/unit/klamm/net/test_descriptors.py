"""Connections leave enough file descriptors for the node's files."""

import asyncio
import errno
import os
import resource
import socket
from types import SimpleNamespace
from typing import cast

import pytest

from klamm.net import descriptors
from tests.deadline import wait_until


def transport(number: int) -> asyncio.BaseTransport:
    sock = SimpleNamespace(fileno=lambda: number)
    return cast("asyncio.BaseTransport", SimpleNamespace(get_extra_info=lambda name: sock))


@pytest.mark.parametrize(
    ("soft", "number", "scarce"),
    [
        (1_024, 895, False),
        (1_024, 896, True),
        (1_024, 1_023, True),
        (100, 74, False),
        (100, 75, True),
        (resource.RLIM_INFINITY, 1_000_000, False),
    ],
)
def test_the_last_descriptors_are_reserved(
    soft: int, number: int, scarce: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda which: (soft, soft))
    assert descriptors.uses_reserve(transport(number)) is scarce


@pytest.mark.parametrize(
    ("limits", "raised"),
    [
        ((1_024, 4_096), (4_096, 4_096)),
        ((4_096, 4_096), None),
        ((256, resource.RLIM_INFINITY), (10_240, resource.RLIM_INFINITY)),  # On macOS.
        ((20_000, resource.RLIM_INFINITY), None),
        ((resource.RLIM_INFINITY, resource.RLIM_INFINITY), None),
    ],
)
def test_the_soft_limit_is_raised(
    limits: tuple[int, int], raised: tuple[int, int] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests: list[object] = []
    monkeypatch.setattr(resource, "getrlimit", lambda which: limits)
    monkeypatch.setattr(resource, "setrlimit", lambda which, limits: requests.append(limits))
    descriptors.raise_limit()
    assert requests == ([] if raised is None else [raised])


def test_no_partition_is_added_if_few_descriptors_are_free(monkeypatch: pytest.MonkeyPatch) -> None:
    with open(os.devnull) as lowest:
        free = lowest.fileno()
    for soft, few in ((4 * free, False), (free + 1, True), (resource.RLIM_INFINITY, False)):
        monkeypatch.setattr(resource, "getrlimit", lambda which, soft=soft: (soft, soft))
        assert descriptors.is_running_low() is few


async def test_a_lack_of_descriptors_is_found_once_a_second(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """asyncio tries again for each time that it was found."""
    tried = 0

    def accept(_: socket.socket) -> None:
        nonlocal tried
        tried += 1
        raise OSError(errno.EMFILE, "Too many open files")

    errors: list[object] = []
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(lambda _, context: errors.append(context["exception"]))
    with descriptors.ListeningSocket() as sock, socket.socket() as client:
        sock.bind(("127.0.0.1", 0))
        server = await descriptors.accept(asyncio.Protocol, sock, 10)
        monkeypatch.setattr(socket.socket, "accept", accept)
        client.connect(sock.getsockname())
        await wait_until(lambda: errors)
        server.close()
    assert tried == len(errors) == 1
