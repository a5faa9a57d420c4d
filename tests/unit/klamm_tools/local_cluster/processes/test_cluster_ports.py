"""The choice of free ports for a local cluster."""

import random
import socket
from collections.abc import Iterator

import pytest

from klamm.common.errors import StartError
from klamm_tools.local_cluster.processes import ports
from klamm_tools.local_cluster.processes.ports import (
    FREE_PORTS,
    HTTP_PORT_STEP,
    PortLocks,
    choose_ports,
    is_bindable,
    lock_ports,
)


@pytest.fixture
def locks() -> Iterator[PortLocks]:
    held = PortLocks()
    yield held
    held.close()


@pytest.fixture
def other() -> Iterator[PortLocks]:
    held = PortLocks()
    yield held
    held.close()


UNUSED_PORTS = range(12_000, 18_000)
"""A range in which no other test listens, so that free ports stay free."""


@pytest.fixture
def free_base() -> int:
    """Returns the first of four free ports, whose HTTP ports are free too."""
    wanted = (0, 1, 2, 3)
    return next(
        base
        for base in random.sample(UNUSED_PORTS, len(UNUSED_PORTS))
        if all(
            is_bindable(base + number) and is_bindable(base + number + HTTP_PORT_STEP)
            for number in wanted
        )
    )


def test_free_ports_are_different_and_locked(locks: PortLocks, other: PortLocks) -> None:
    first = choose_ports(0, 6, locks)
    second = choose_ports(0, 6, other)
    assert len({*first, *second}) == 24
    assert all(port in FREE_PORTS for port in first)


def test_ports_from_a_given_one_on(locks: PortLocks, free_base: int) -> None:
    assert choose_ports(free_base, 2, locks) == (
        free_base,
        free_base + 1,
        free_base + 552,
        free_base + 553,
    )


def test_a_port_in_use_is_named(locks: PortLocks, free_base: int) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", free_base + 1))
        taken.listen()
        with pytest.raises(StartError, match=f"Port {free_base + 1} is in use"):
            choose_ports(free_base, 2, locks)
        with pytest.raises(StartError, match="which this cluster used before"):
            lock_ports((free_base + 1,), locks)


def test_default_ports_that_are_in_use_are_replaced_and_named(
    locks: PortLocks, free_base: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ports, "BASE_PORT", free_base)
    with socket.create_server(("127.0.0.1", free_base + 1)):
        chosen = choose_ports(None, 2, locks)
    assert locks.busy_default_port == free_base + 1
    assert all(port in FREE_PORTS for port in chosen)


def test_ports_are_unlocked_when_their_process_ends(locks: PortLocks, other: PortLocks) -> None:
    ports = choose_ports(0, 1, locks)
    assert not other.try_lock(ports[0])
    locks.close()
    assert other.try_lock(ports[0])
