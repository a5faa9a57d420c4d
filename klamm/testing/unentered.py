"""Remembers the faults for a `with` block that were created, but not entered.

`kafka.cut(node)` as a statement looks like `kafka.kill(node)`, but has no effect. The pytest plugin
and `Cluster.close` report it, so that the test does not pass without its fault.
"""

import sys
from collections.abc import Callable

_blocks: dict[object, tuple[object, str]] = {}
"""The cluster and the error message of each such block."""


def add(cluster: object, method: str, statement: str) -> Callable[[], object]:
    """Remember a block. Returns the function to call when the block is entered.

    Args:
        cluster: The block's cluster.
        method: The name of the method that calls this function.
        statement: "with" or "async with".
    """
    test = sys._getframe(2)  # noqa: SLF001 - documented, and reads no source file
    message = (
        f"{test.f_code.co_filename}:{test.f_lineno}: {method}() had no effect, because its block "
        f"was never entered. Write `{statement} kafka.{method}(…):`."
    )
    key = object()
    _blocks[key] = (cluster, message)
    return lambda: _blocks.pop(key, None)


def take(cluster: object = None) -> str:
    """Forget the blocks of a cluster, or of all clusters. Returns a line about each of them."""
    keys = [key for key, (owner, _) in _blocks.copy().items() if cluster in (None, owner)]
    return "\n".join(_blocks.pop(key)[1] for key in keys)
