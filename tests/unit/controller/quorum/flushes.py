"""Lets tests await a flush of the log."""

import asyncio

from controller.quorum.driver_interfaces import Store
from controller.quorum.errors import fail, resolve
from klamm.common.ids import Offset


def flushed(store: Store) -> asyncio.Future[Offset]:
    """Flush the log. Returns the end of what is durable."""
    future: asyncio.Future[Offset] = asyncio.get_running_loop().create_future()

    def done(end: Offset | BaseException) -> None:
        if isinstance(end, Exception):
            fail(future, end)
        elif not isinstance(end, BaseException):
            resolve(future, end)

    store.flush(done)
    return future
