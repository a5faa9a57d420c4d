"""A timeout whose error says what it was waiting for, unlike `asyncio.timeout`."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager


@asynccontextmanager
async def time_limit(timeout_s: float, what: str) -> AsyncIterator[None]:
    """Cancel the block after `timeout_s` seconds. `what` completes "waiting for …".

    Raises:
        TimeoutError: The block took too long.
    """
    try:
        async with asyncio.timeout(timeout_s) as limit:
            yield
    except TimeoutError:
        if not limit.expired():
            raise
        raise TimeoutError(f"timed out after {timeout_s:g} s waiting for {what}") from None
