"""Tells a test where clients begin to read, and when they go back.

A group's committed offsets then show what none of its members can have read.
"""

from collections.abc import Awaitable, Callable
from typing import Any
from weakref import WeakKeyDictionary

from broker.api.context import Answer, BrokerServices, ConnectionState, Handler, RequestContext
from broker.faults.affected import topic_name
from klamm.common.faults.recorded import ReadStart

POSITIONS_MAX = 10_000
"""Partitions of a connection. Where it reads the others is told each time."""


class Reads:
    """The fetch offsets of all connections."""

    def __init__(self, tell: Callable[[ReadStart], None]) -> None:
        self._tell = tell
        self._positions: WeakKeyDictionary[ConnectionState, dict[object, int]] = WeakKeyDictionary()

    def handle(
        self, handle: Handler, services: BrokerServices, context: RequestContext, request: Any
    ) -> Answer | Awaitable[Answer]:
        """Handle a Fetch request of a client. In a fetch session, it only has the partitions whose
        offset has changed."""
        positions = self._positions.setdefault(context.connection, {})
        for topic in request.topics:
            for row in topic.partitions:
                key, offset = (topic.topic_id, topic.topic, row.partition), row.fetch_offset
                if offset < positions.get(key, offset + 1):
                    name = topic_name(services, topic.topic, topic.topic_id)
                    if name is not None:
                        client_id = context.client_id or ""
                        self._tell(ReadStart(client_id, name, row.partition, offset))
                if key in positions or len(positions) < POSITIONS_MAX:
                    positions[key] = offset
        return handle(services, context, request)
