"""The messages between a test process and the host process that runs its clusters.

Each call uses its own connection, which carries one `Call` and one `Response`. Threads therefore
need no lock, and a caller cancels its call by closing the connection. The caller creates a socket
pair, and passes one end over the control socket, which is the host's standard input.

A message is a pickle, preceded by its size. Pickles are safe here, because these sockets have no
address to which another process could connect.
"""

import io
import pickle
import signal
import struct
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from klamm.common.errors import KlammError

SIZE = struct.Struct(">Q")
"""The size of the pickle that follows, in bytes."""

CHUNK_BYTES = 256 * 1024
"""How much of a message is read at a time."""

NEW_CALL = b"!"
"""The data that accompanies a connection on the control socket."""

ROOT = 0
"""The number of the object that a server has from the start."""


class Call(NamedTuple):
    """Asks the host to run `function(its object, *arguments, **keywords)`."""

    target: int
    """The number of the object."""
    function: Callable[..., Any]
    """It is sent by name. If it returns an awaitable, the host awaits that."""
    arguments: Sequence[object]
    keywords: Mapping[str, object]
    keeps_result: bool
    """Whether the result stays in the host, which then responds with its number."""
    released: Sequence[int]
    """The numbers of objects that the caller no longer needs."""


class Response(NamedTuple):
    """The result of a call, or the error that it has raised."""

    result: Any = None
    error: BaseException | None = None


def encode(message: Call | Response) -> bytes:
    """The message with its size.

    Raises:
        TypeError: The message contains a value that cannot be sent to another process.
    """
    data = io.BytesIO()
    try:
        _Pickler(data, pickle.HIGHEST_PROTOCOL).dump(message)
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        raise TypeError(f"a value cannot be sent to the cluster's process: {error}") from None
    return SIZE.pack(data.tell()) + data.getvalue()


def decode(data: bytes) -> Any:
    """The message in a pickle, which is given without its size.

    Raises:
        TypeError: The message names a class that this process cannot import.
    """
    try:
        return pickle.loads(data)  # noqa: S301 - see the module's docstring
    except (ImportError, AttributeError) as error:
        raise TypeError(f"a value cannot be sent to the cluster's process: {error}") from None


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        """Send a test's own subclasses of strings and numbers as plain values, because the host
        cannot import the test's modules. Topic names are often enum members."""
        if isinstance(value, KlammError):  # Its constructor may take other arguments than `args`.
            return _error, (type(value), value.args), vars(value)
        is_own_type = type(value).__module__.startswith(("klamm.", "klamm_tools."))
        if is_own_type or isinstance(value, signal.Signals):
            return NotImplemented
        if isinstance(value, str):
            return str, (str.__str__(value),)
        for plain in (int, float):
            if isinstance(value, plain):
                return plain, (plain(value),)
        return NotImplemented


def _error(kind: type[KlammError], arguments: tuple[object, ...]) -> KlammError:
    return kind.__new__(kind, *arguments)
