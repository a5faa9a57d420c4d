"""Detects faults that never took effect because the test forgot a `with` or an `await`.

A bare `kafka.cut(node)` looks like `kafka.kill(node)` but does nothing, and neither does an
unawaited `async_kafka.kill(node)`. The pytest plugin and `Cluster.close` report these mistakes, so
that a test cannot pass without its fault.
"""

import inspect
import sys
from collections.abc import Callable, Coroutine
from functools import wraps
from typing import Any, NamedTuple

from klamm_tools.local_cluster.host.remote import P, Result


class _Call(NamedTuple):
    """A call whose fault may never begin."""

    cluster: object
    message: str
    coroutine: Coroutine[Any, Any, object] | None = None
    """None for a block."""


_calls: dict[object, _Call] = {}


def add(cluster: object, method: str, statement: str) -> Callable[[], object]:
    """Remember a block. Returns the function to call when the block is entered.

    Args:
        cluster: The block's cluster.
        method: The name of the method that calls this function.
        statement: "with" or "async with".
    """
    message = (
        f"{_caller(depth=2)}: {method}() had no effect, because its block was never entered. "
        f"Write `{statement} kafka.{method}(…):`."
    )
    key = object()
    _calls[key] = _Call(cluster, message)
    return lambda: _calls.pop(key, None)


def must_be_awaited(
    method: Callable[P, Coroutine[Any, Any, Result]],
) -> Callable[P, Coroutine[Any, Any, Result]]:
    """Remember the coroutines of a method. Python only warns if one is never awaited."""

    @wraps(method)
    def remembering(*args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, Result]:
        coroutine = method(*args, **kwargs)
        message = (
            f"{_caller(depth=1)}: {method.__name__}() had no effect, because it was never awaited. "
            "Write `await` before it."
        )
        cluster = getattr(args[0], "blocking", None)  # Only `AsyncCluster` knows its cluster.
        _calls[coroutine] = _Call(cluster, message, coroutine)
        return coroutine

    return remembering


def blocks() -> list[str]:
    """A line about each block that has not been entered yet."""
    return [call.message for call in _calls.copy().values() if call.coroutine is None]


def take(cluster: object = None) -> str:
    """Forget the calls of a cluster, or of all clusters. Returns a line about each call whose fault
    has not begun."""
    keys = [key for key, call in _calls.copy().items() if cluster in (None, call.cluster)]
    lines = []
    for call in [_calls.pop(key) for key in keys]:
        if call.coroutine is None:
            lines.append(call.message)
        elif inspect.getcoroutinestate(call.coroutine) == inspect.CORO_CREATED:
            call.coroutine.close()
            lines.append(call.message)
    return "\n".join(lines)


def _caller(depth: int) -> str:
    """The file and line of the frame that is `depth` calls above the calling function."""
    frame = sys._getframe(depth + 1)  # noqa: SLF001 - documented, and reads no source file
    return f"{frame.f_code.co_filename}:{frame.f_lineno}"
