"""Lets the concurrent reads of a standby share requests for the read index.

A request for the read index costs the leader about as much as serving the read itself. So a standby
has only one request in progress, and all reads that arrive in the meantime share the next one.

A read must never use a request that began before the read arrived:

    1. The standby sends a request, and the leader responds with offset 10.
    2. While the response is on its way, the leader commits offset 11 and acknowledges it.
    3. The writer starts a read at the standby. With offset 10, it could miss its own write.

The leader groups its reads in the same way; see `controller/raft/reads.py`.
"""

import asyncio
from collections.abc import Awaitable, Callable

from klamm.common.ids import Offset


class SharedReads:
    """Holds at most two requests: the one in progress, and the next one, which reads can join.

    Each request has its own task, so it does not depend on the read that caused it. Nothing is kept
    for a read that has stopped waiting.
    """

    def __init__(self, request: Callable[[], Awaitable[Offset | None]]) -> None:
        """Create an instance without requests.

        Args:
            request: Asks the leader for the read index, and returns None if that fails. The next
                request waits for it, so it must have a short timeout, and must return as soon as
                the leader is replaced or the connections are closed.
        """
        self._request = request
        self._current: asyncio.Task[Offset | None] | None = None
        self._next: asyncio.Task[Offset | None] | None = None

    async def read_index(self) -> Offset | None:
        """Return the result of a request that begins after this call.

        The caller must enforce its own timeout. Cancelling this call does not affect other reads.
        """
        if self._next is None:
            self._next = asyncio.create_task(self._send_next())
        return await asyncio.shield(self._next)

    async def _send_next(self) -> Offset | None:
        if self._current is not None:
            await asyncio.wait([self._current])
        self._current = self._next
        self._next = None  # From now on, a read is too late for this request.
        try:
            return await self._request()
        finally:
            self._current = None
