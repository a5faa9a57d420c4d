"""Ends the sessions of clients whose application has ended, without waiting for their timeouts.

A consumer that was killed remains a member of its group for 45 s by default, and its open
transaction blocks readers for a minute. A test does not have that time. Brokers cannot tell which
process a client belongs to, so they end the sessions whose connections are closed.
"""

import asyncio
from collections.abc import Awaitable
from contextlib import suppress
from typing import Any, NamedTuple

from broker.api.context import Answer, BrokerServices, Handler, RequestContext
from broker.groups.share import ShareGroup
from klamm.common.errors import KlammError
from klamm.common.faults.messages import EndSessions
from klamm.common.protocol.api import ApiKey

GROUP_APIS = (
    *(ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP),
    *(ApiKey.HEARTBEAT, ApiKey.CONSUMER_GROUP_HEARTBEAT),
)
SESSION_APIS = (*GROUP_APIS, ApiKey.INIT_PRODUCER_ID, ApiKey.END_TXN)
"""The requests that show which connection a member or a transactional producer uses."""

SESSIONS_MAX = 10_000
"""The limit for watched sessions. Further sessions end only by their timeouts."""

CLOSING_S = 0.5
"""A broker may notice this much later than the test that a process has ended."""


class _Session(NamedTuple):
    """A member of a group, or a transactional id."""

    group: str = ""
    member_id: str = ""
    transactional_id: str = ""


class Sessions:
    """The sessions that this broker coordinates, and their connections."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._closed: dict[_Session, asyncio.Event] = {}
        """For each session: set when the connection of its latest request is closed."""
        self._ending: set[asyncio.Task[None]] = set()

    def forget(self) -> None:
        """Forget all connections."""
        self._closed.clear()

    def handle(
        self, handle: Handler, services: BrokerServices, context: RequestContext, request: Any
    ) -> Answer | Awaitable[Answer]:
        """Handle a request of SESSION_APIS, and note its connection."""
        if context.api_key in GROUP_APIS:
            session = _Session(request.group_id, request.member_id)
        else:
            session = _Session(transactional_id=request.transactional_id or "")
        has_room = session in self._closed or len(self._closed) < SESSIONS_MAX
        if has_room and (session.member_id or session.transactional_id):
            self._closed[session] = closed = asyncio.Event()
            context.connection.on_closed[session] = closed.set
        return handle(services, context, request)

    async def carry_out(self, _: EndSessions) -> None:
        """End the sessions whose connections are closed. Those whose connections are closed within
        CLOSING_S are ended in the background."""
        for session, closed in list(self._closed.items()):
            if closed.is_set():
                await self._end_when(session, closed)
            else:
                self._ending.add(task := asyncio.create_task(self._end_when(session, closed)))
                task.add_done_callback(self._ending.discard)

    async def _end_when(self, session: _Session, closed: asyncio.Event) -> None:
        # An error means that the session has ended already, or has another coordinator.
        with suppress(TimeoutError, KlammError):
            async with asyncio.timeout(CLOSING_S):
                await closed.wait()
            if self._closed.get(session) is not closed:
                return  # It has another connection by now.
            del self._closed[session]
            if session.transactional_id:
                await self._services.transactions.coordinator.abort(session.transactional_id)
            else:
                self._expel(session.group, session.member_id)

    def _expel(self, group_id: str, member_id: str) -> None:
        """Remove a member from its group. Raises: ApiError: It is not a member at this broker."""
        partition = self._services.groups.partitions.of(group_id)
        entry, now = partition.groups.get(group_id), partition.now(group_id)
        if entry is not None and not isinstance(entry.group, ShareGroup):
            partition.carry_out(entry, entry.group.leave(member_id, None, now), now)
