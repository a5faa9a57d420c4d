"""Tells a request that its sender has given up from a current one, by the age of its connection.

    connection 1   commit offset 1 ····· delayed ······························▶ refused
    connection 2                         commit offset 1 ──▶ commit offset 5 ──▶

A client that gets no response closes its connection, and continues on a new one. The first request
may still arrive, for example when TCP retransmits it after an outage. It is refused with a
retriable error, and its connection is closed. If the client was still there, it retries on a new
connection, which passes. So a wrong guess costs one reconnect. This module does no I/O.

See docs/decisions/077-late-requests.md.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterable
from typing import NamedTuple

from broker.moments import LONG_AGO, Moment
from klamm.common.errors import DefiniteError

SENDERS_MAX = 50_000
"""The senders that a broker remembers, in about 150 bytes each. It forgets the one that has been
silent the longest."""


class LateRequestError(DefiniteError):
    """The client may have given this request up. It is not an ApiError, because it has to pass the
    handlers and reach the dispatcher, which closes the connection."""


class TransactionStart(NamedTuple):
    """How this coordinator has learned of an open transaction."""

    at: Moment
    connection: Moment | None = None
    """When the connection that began it was accepted; None if a producer did not begin it here."""


def check_end(start: TransactionStart, connection: Moment) -> None:
    """Check that an EndTxn was sent after the open transaction began. Before transaction version 2,
    the request itself does not say which transaction it ends.

    Args:
        connection: When the request's connection was accepted.

    Raises:
        LateRequestError.
    """
    if connection != start.connection and connection < start.at:
        raise LateRequestError("the connection is older than the open transaction")


class Committers:
    """The newest connection on which each recent sender has committed offsets."""

    def __init__(self) -> None:
        self._connections = OrderedDict[int, Moment]()
        """By the sender's hash, since ids can be long. A collision costs one reconnect."""

    def __len__(self) -> int:
        return len(self._connections)

    def check_and_note(self, senders: Iterable[Hashable], connection: Moment) -> None:
        """Note a commit, unless one of its senders has moved on to a newer connection.

        Raises:
            LateRequestError.
        """
        connections = self._connections
        keys = [hash(sender) for sender in senders]
        if any(connections.get(key, LONG_AGO) > connection for key in keys):
            raise LateRequestError("its sender has since committed on a newer connection")
        for key in keys:
            connections[key] = connection
            connections.move_to_end(key)
        while len(connections) > SENDERS_MAX:
            connections.popitem(last=False)
