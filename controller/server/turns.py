"""Spreads the work of concurrent calls over the iterations of the event loop.

asyncio runs all tasks that are ready before it reads from any socket again. So forty calls that
take 0.1 s each would keep the quorum waiting for 4 s, which causes an election.
"""

import asyncio


class Turns:
    """Lets one of its callers go on in an iteration of the event loop, in the order of arrival."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def wait(self) -> None:
        """Wait for a turn. It lasts until the caller awaits anything again."""
        async with self._lock:
            await asyncio.sleep(0)
