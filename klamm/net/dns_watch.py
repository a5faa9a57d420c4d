"""Notices that a host name has a new IP address, as when a container or a pod was replaced.

An open connection cannot detect this by itself. It may point to a machine that is gone, which takes
seconds to notice, or to a different node that now has the address. In addition, gRPC waits up to
two minutes before retrying a name that failed to resolve. Code that keeps a connection to another
node therefore awaits `wait_address_change`, and then reconnects. Each watched name is resolved once
per second.
"""

import asyncio
import ipaddress
import socket
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import TypeVar

from klamm.net import lookups
from klamm.telemetry import logs

_log = logs.logger(__name__)

Connection = TypeVar("Connection")

INTERVAL_S = 1.0
"""Between two lookups of a name."""

FAILURES_BEFORE_WARNING = 5
"""While a cluster starts, some of its names do not resolve for a moment."""

NAMES_MAX = 1_024
"""The most names whose latest lookup is remembered."""


@dataclass(slots=True)
class _LookupState:
    lookup: Future[frozenset[str]] | None = None
    """The latest one."""
    began_s: float = 0.0
    failures: int = 0


async def wait_address_change(
    host: str, ip: str | None = None, is_connected: Callable[[], bool] = lambda: False
) -> None:
    """Wait until `host` resolves to different IP addresses than before, or resolves again after
    failing to. This never returns unless `is_host_name(host)`.

    Args:
        host: The host name.
        ip: The address of an open connection. If given, wait until the name no longer resolves to
            it.
        is_connected: While this is true, failed lookups are ignored, because a brief name server
            outage is no reason to replace a connection.
    """
    if not is_host_name(host):
        await asyncio.get_running_loop().create_future()
    before = frozenset([ip]) if ip else await _look_up(host)
    while True:
        # All waiters wake up together and share one lookup.
        await asyncio.sleep(INTERVAL_S - time.monotonic() % INTERVAL_S)
        found = await _look_up(host)
        if found and found.isdisjoint(before) and (before or not is_connected()):
            return
        if not ip and (found or not is_connected()):
            before = found


async def connect(host: str, attempt: Callable[[], Awaitable[Connection]]) -> Connection:
    """Return the result of `attempt`, which connects to `host`. The attempt is restarted if the
    name moves in the meantime, because an abandoned address may not even refuse connections."""
    while is_host_name(host):
        timeout = asyncio.timeout(None)
        watch = asyncio.create_task(_expire_when_moved(host, timeout))
        try:
            async with timeout:
                return await attempt()
        except TimeoutError:
            if not timeout.expired():
                raise
        finally:
            watch.cancel()
    return await attempt()


async def _expire_when_moved(host: str, timeout: asyncio.Timeout) -> None:
    await wait_address_change(host)
    timeout.reschedule(0)


def is_host_name(host: str) -> bool:
    """Whether `host` can move to another IP address, which is true unless it is an IP address or
    localhost."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host != "localhost"
    return False


@lru_cache(NAMES_MAX)
def _lookup_state(host: str) -> _LookupState:
    return _LookupState()


async def _look_up(host: str) -> frozenset[str]:
    """The IP addresses of `host`; none if it does not resolve."""
    state = _lookup_state(host)
    now_s = time.monotonic()
    if state.lookup is None or (state.lookup.done() and now_s - state.began_s > INTERVAL_S / 2):
        state.lookup = lookups.in_thread(partial(_resolve, host))
        state.began_s = now_s
    return await asyncio.shield(asyncio.wrap_future(state.lookup))


def _resolve(host: str) -> frozenset[str]:
    state = _lookup_state(host)
    try:
        found = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        state.failures += 1
        if state.failures == FAILURES_BEFORE_WARNING:
            _log.warning("the host name of another node does not resolve", host=host, error=error)
        return frozenset()
    if state.failures >= FAILURES_BEFORE_WARNING:
        _log.info("the host name of another node resolves again", host=host)
    state.failures = 0
    return frozenset(str(info[4][0]) for info in found)
