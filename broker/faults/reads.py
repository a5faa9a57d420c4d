"""Reports to a test the offsets at which clients begin to read, or to which they seek back.

Together with a group's committed offsets, the reports show which records the group has skipped.
"""

from collections.abc import Awaitable, Callable
from typing import Any
from weakref import WeakKeyDictionary

from broker.api.context import AnyResponse, BrokerServices, ConnectionState, Handler, RequestContext
from broker.faults.affected import topic_name
from klamm.faults.recorded import ReadStart

POSITIONS_MAX = 10_000
"""How many fetch offsets are remembered per connection. For any further partitions, every fetch is
reported."""


class Reads:
    """The fetch offsets of all connections."""

    def __init__(self, report: Callable[[ReadStart], None]) -> None:
        self._report = report
        self._positions: WeakKeyDictionary[ConnectionState, dict[object, int]] = WeakKeyDictionary()

    def handle(
        self, handle: Handler, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        """Handle a Fetch request of a client. In a fetch session, the request has only the
        partitions whose offset has changed."""
        positions = self._positions.setdefault(context.connection, {})
        for topic in request.topics:
            for partition_data in topic.partitions:
                key = (topic.topic_id, topic.topic, partition_data.partition)
                offset = partition_data.fetch_offset
                if offset < positions.get(key, offset + 1):
                    name = topic_name(services, topic.topic, topic.topic_id)
                    if name is not None:
                        client_id = context.client_id or ""
                        self._report(ReadStart(client_id, name, partition_data.partition, offset))
                if key in positions or len(positions) < POSITIONS_MAX:
                    positions[key] = offset
        return handle(services, context, request)
