"""Chooses free ports for a local cluster.

The ephemeral port range is avoided, because an outgoing connection could take the port of a node
that is briefly down. Nodes use only TCP, so a cluster binds the UDP ports with the same numbers as
locks. This keeps two clusters that start at the same time from choosing the same port.
"""

import random
import socket
from collections.abc import Iterator
from itertools import islice

from klamm.common.errors import StartError
from klamm_tools.local_cluster.processes.layout import HOST

BASE_PORT = 9_092
"""Kafka's default port."""
HTTP_PORT_STEP = 552
"""The difference between a node's port and its HTTP port. The first broker's HTTP port is 9644,
like that of Redpanda's admin API."""
FREE_PORTS = range(20_000, 32_000)
"""Below Linux's range for outgoing connections, and above the ports of most services."""


class PortLocks:
    """The ports that this process has locked for its cluster, until `close`."""

    def __init__(self) -> None:
        self._locks: dict[int, socket.socket] = {}
        self.busy_default_port: int | None = None
        """The default port that was in use, if that made the cluster choose other ports."""

    def close(self) -> None:
        self.release(*self._locks)

    def release(self, *ports: int) -> None:
        for port in ports:
            self._locks.pop(port).close()

    def try_lock(self, port: int) -> bool:
        """Lock a port. Returns False if it is in use, or locked already."""
        if not is_bindable(port):
            return False
        lock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            lock.bind((HOST, port))
        except OSError:
            lock.close()
            return False
        self._locks[port] = lock
        return True


def choose_ports(base_port: int | None, nodes: int, locks: PortLocks) -> tuple[int, ...]:
    """Choose and lock two ports for each node: first all Kafka or gRPC ports, then all HTTP ports.

    Args:
        base_port: The first port. 0 for any free ports; None for ports from 9092 on, or any if one
            of these is in use.
        nodes: The number of nodes.
        locks: Locks the ports.

    Raises:
        StartError: A port is in use, or there are not enough free ones.
    """
    if base_port == 0:
        return _lock_free_ports(2 * nodes, locks)
    base = BASE_PORT if base_port is None else base_port
    wanted = (
        *range(base, base + nodes),
        *range(base + HTTP_PORT_STEP, base + HTTP_PORT_STEP + nodes),
    )
    busy_port = next((port for port in wanted if not locks.try_lock(port)), None)
    if busy_port is None:
        return wanted
    if base_port is None:
        locks.close()
        locks.busy_default_port = busy_port
        return _lock_free_ports(2 * nodes, locks)
    raise StartError(
        f"Port {busy_port} is in use; with --base-port {base} the cluster needs {wanted[0]} to "
        f"{wanted[nodes - 1]} and {wanted[nodes]} to {wanted[-1]}. Stop the process or container "
        "using the port, or choose another base port, or 0 to pick free ports."
    )


def lock_ports(ports: tuple[int, ...], locks: PortLocks) -> None:
    """Lock the ports that the cluster used before.

    Raises:
        StartError: One is in use.
    """
    for port in ports:
        if not locks.try_lock(port):
            raise StartError(
                f"Port {port}, which this cluster used before, is in use by another process. Stop "
                "that process, or start a new cluster with --dir."
            )


def is_bindable(port: int) -> bool:
    """Whether a server could listen on this port now."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen()  # `bind` alone succeeds if the port is in use on another address.
        except (OSError, OverflowError):
            return False
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as client:
        # On macOS both succeed although another server listens on all addresses.
        return client.connect_ex((HOST, port)) != 0


def _lock_free_ports(count: int, locks: PortLocks) -> tuple[int, ...]:
    free = (port for port in _candidates() if locks.try_lock(port))
    chosen = tuple(islice(free, count))
    if len(chosen) < count:
        raise StartError(
            f"Cannot find {count} free ports between {FREE_PORTS.start} and {FREE_PORTS.stop - 1}."
        )
    return chosen


def _candidates() -> Iterator[int]:
    start = random.choice(FREE_PORTS)
    yield from range(start, FREE_PORTS.stop)
    yield from range(FREE_PORTS.start, start)
