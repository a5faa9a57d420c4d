"""Spares a producer the refusal of its EndTxn after its coordinator has changed.

A new coordinator refuses an EndTxn on a connection that it accepted before the takeover, because
the request may be late (see `broker.coordination.late_requests`). Most clients retry. KafkaJS does
not, but it reconnects if it finds its connection closed. So the coordinator closes such connections
when it takes over. Clients that name their software in ApiVersions, which KafkaJS does not, are
left alone. This module does no I/O.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Protocol

from broker.moments import Moment


class Connection(Protocol):
    """See `ConnectionState`."""

    accepted_at: Moment
    names_software: bool
    on_closed: dict[object, Callable[[], None]]
    end: Callable[[], None] | None


class ProducerConnections:
    """The open connections on which a request has named a transactional id."""

    def __init__(self) -> None:
        self._transactional_ids: dict[Connection, str] = {}

    def note(self, connection: Connection, transactional_id: str) -> None:
        if connection.end is not None and not connection.names_software:
            self._transactional_ids[connection] = transactional_id
            connection.on_closed[self] = partial(self._forget, connection)

    def _forget(self, connection: Connection) -> None:
        del self._transactional_ids[connection]

    def end_older(self, starts: Mapping[str, Moment]) -> None:
        """Close the connections that are older than their producer's open transaction.

        Args:
            starts: When each open transaction was loaded, by transactional id.
        """
        for connection, transactional_id in list(self._transactional_ids.items()):
            start = starts.get(transactional_id)
            if start is not None and connection.accepted_at < start and connection.end is not None:
                connection.end()
