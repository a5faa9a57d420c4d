"""Resolves host names in threads that do not delay the process's exit.

A lookup cannot be interrupted, and takes 20 s or more if the name server does not respond. Python
waits for its thread pools when an event loop closes and when the process exits, so using them would
keep a command running long past its timeout.
"""

import asyncio
import socket
import threading
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from functools import partial
from typing import Any, TypeVar

Result = TypeVar("Result")


def in_thread(look_up: Callable[[], Result]) -> Future[Result]:
    """Call a function in a new daemon thread. The future cannot be cancelled."""
    future = Future[Result]()
    future.set_running_or_notify_cancel()

    def work() -> None:
        try:
            future.set_result(look_up())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=work, name="lookup", daemon=True).start()
    return future


class _Loop(asyncio.SelectorEventLoop):
    """An event loop that has at most one such thread for each address."""

    def __init__(self) -> None:
        super().__init__()
        self._lookups: dict[object, Future[Any]] = {}

    async def getaddrinfo(self, host: Any, port: Any, **options: int) -> Any:
        self._lookups = {key: lookup for key, lookup in self._lookups.items() if not lookup.done()}
        key = (host, port, *options.items())
        if key not in self._lookups:
            self._lookups[key] = in_thread(partial(socket.getaddrinfo, host, port, **options))
        return await asyncio.wrap_future(self._lookups[key])


def runner() -> asyncio.Runner:
    """An `asyncio.Runner` for commands, which closes without waiting for lookups."""
    return asyncio.Runner(loop_factory=_Loop)


def run(work: Coroutine[Any, Any, Result]) -> Result:
    """As `asyncio.run`, but return without waiting for lookups."""
    with runner() as running:
        return running.run(work)
