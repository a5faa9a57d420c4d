"""Lets a `with` block in the test process drive a context manager that runs in the host.

    block = remote.keep(Block.of)
    try:
        block.run(Block.enter, nodes.killed, "broker-1")
        …
    finally:
        block.run(Block.leave)

The caller obtains the block before entering it. It can therefore always leave the block, even if it
is interrupted or cancelled just as the host enters it.
"""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from typing import Any, Self


class Block:
    """One `with` block."""

    def __init__(self, target: object) -> None:
        self._target = target
        self._entered = AsyncExitStack()

    @classmethod
    async def of(cls, target: object, /) -> Self:
        """A block whose operation gets `target` as its first argument."""
        return cls(target)

    async def enter(
        self,
        operation: Callable[..., AbstractAsyncContextManager[Any]],
        /,
        *arguments: Any,
        **keywords: Any,
    ) -> Any:
        """Enter the operation, and return the value that it yields."""
        entering = operation(self._target, *arguments, **keywords)
        return await self._entered.enter_async_context(entering)

    async def leave(self) -> None:
        """Leave the operation. Does nothing if it was not entered."""
        await self._entered.aclose()
