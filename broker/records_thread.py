"""A background thread for decoding batches, which may contain very many records.

Decoding in a thread keeps the event loop responsive. Each broker has only one such thread, which
limits the share of the CPU that large batches can take.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import ParamSpec, TypeVar

Parameters = ParamSpec("Parameters")
Result = TypeVar("Result")

_thread = ThreadPoolExecutor(1, thread_name_prefix="records")


async def run(
    work: Callable[Parameters, Result], *args: Parameters.args, **kwargs: Parameters.kwargs
) -> Result:
    """Queue `work` for the thread and return its result. `work` must not use shared state."""
    loop = asyncio.get_running_loop()
    return await loop.run_in_executor(_thread, partial(work, *args, **kwargs))
