"""Enters and leaves an operation that is a context manager, in two calls."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack

from klamm.local_cluster.harness import Harness


async def enter(
    harness: Harness,
    operation: Callable[..., AbstractAsyncContextManager[None]],
    arguments: Sequence[object],
    keywords: Mapping[str, object],
) -> AsyncExitStack:
    """Begin the operation's block. The result's `aclose` ends it."""
    block = AsyncExitStack()
    await block.enter_async_context(operation(harness, *arguments, **keywords))
    return block
