"""Rebalances groups, expels members, and expires the sessions of an application that has exited.

By default, a killed consumer stays in its group for 45 s, and an open transaction blocks readers
for a minute. Tests cannot wait that long. A broker cannot tell which process a client belonged to,
so it expires the sessions whose connections are closed.
"""

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import suppress
from typing import Any, NamedTuple

from broker.api.context import AnyResponse, BrokerServices, Handler, RequestContext
from broker.groups.classic import Member
from broker.groups.group_partition import GroupEntry, GroupPartition
from broker.groups.share import ShareGroup
from klamm.common.errors import KlammError
from klamm.faults.fault import TEST_PRODUCER
from klamm.faults.messages import CLIENT_REACTION_S, EndSessions, Rebalance
from klamm.protocol.api import ApiKey

GROUP_APIS = (
    *(ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP),
    *(ApiKey.HEARTBEAT, ApiKey.CONSUMER_GROUP_HEARTBEAT),
)
SESSION_APIS = (*GROUP_APIS, ApiKey.INIT_PRODUCER_ID, ApiKey.END_TXN)
"""The requests that show which connection a member or a transactional producer uses."""

SESSIONS_MAX = 10_000
"""The maximum number of watched sessions. Any others end only when they time out."""

CLOSE_WAIT_S = 0.5
"""How much later than the test a broker may notice that a process has exited."""

HEARTBEAT_WAIT_S = 3.5
"""How long to wait for a member's next heartbeat. Most clients send one every 3 s."""


class _Session(NamedTuple):
    """A member of a group, or a transactional id."""

    group: str = ""
    member_id: str = ""
    transactional_id: str = ""


class Sessions:
    """The sessions that this broker coordinates, and their connections."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._close_events: dict[_Session, asyncio.Event] = {}
        """For each session, an event that is set when the connection of its latest request
        closes."""
        self._pending_notifications: dict[str, tuple[asyncio.Future[None], Rebalance]] = {}
        """The groups that have not yet learned of a rebalance, by group id."""
        self._expiry_tasks: set[asyncio.Task[None]] = set()

    def forget(self) -> None:
        """Forget all connections."""
        self._close_events.clear()

    def handle(
        self, handle: Handler, services: BrokerServices, context: RequestContext, request: Any
    ) -> AnyResponse | Awaitable[AnyResponse]:
        """Handle a request of SESSION_APIS, and note its connection."""
        if context.api_key in GROUP_APIS:
            session = _Session(request.group_id, request.member_id)
        else:
            session = _Session(transactional_id=request.transactional_id or "")
        has_capacity = session in self._close_events or len(self._close_events) < SESSIONS_MAX
        if has_capacity and (session.member_id or session.transactional_id):
            self._close_events[session] = close_event = asyncio.Event()
            context.connection.on_closed[session] = close_event.set
        if session.group in self._pending_notifications:
            notified, command = self._pending_notifications.pop(session.group)
            notified.set_result(None)
            if command.fetched:
                return _handle_after_delay(handle, services, context, request)
        return handle(services, context, request)

    async def carry_out(self, command: EndSessions | Rebalance) -> int:
        """Carry out a command. For a `Rebalance`, returns the number of affected members."""
        if isinstance(command, Rebalance):
            return await self._rebalance(command)
        await self._expire_disconnected()
        return 0

    async def _rebalance(self, command: Rebalance) -> int:
        member_count = 0
        notifications = []
        topics = command.fetched or set(self._services.image.topics.by_name) - set(command.written)
        for partition in self._services.groups.partitions.loaded():
            for group_id, entry in list(partition.groups.items()):
                if not _is_selected(entry, command, topics):
                    continue
                member_count += len(entry.group.members)
                with suppress(KlammError):  # The write failed, so the group gets a new coordinator.
                    _revoke_partitions(partition, entry, expels=command.expels)
                if command.fetched or command.written:
                    notifications.append(asyncio.get_running_loop().create_future())
                    self._pending_notifications[group_id] = notifications[-1], command
        if notifications:
            await asyncio.wait(notifications, timeout=HEARTBEAT_WAIT_S)
            self._pending_notifications = {
                key: pending
                for key, pending in self._pending_notifications.items()
                if pending[1] is not command
            }
            if command.written:
                await asyncio.sleep(CLIENT_REACTION_S)
        return member_count

    async def _expire_disconnected(self) -> None:
        """End the sessions whose connections are closed. Those whose connections are closed within
        CLOSE_WAIT_S are ended in the background."""
        for session, close_event in list(self._close_events.items()):
            if close_event.is_set():
                await self._expire_when_closed(session, close_event)
            else:
                self._expiry_tasks.add(
                    task := asyncio.create_task(self._expire_when_closed(session, close_event))
                )
                task.add_done_callback(self._expiry_tasks.discard)

    async def _expire_when_closed(self, session: _Session, close_event: asyncio.Event) -> None:
        # An error means that the session has ended already, or has another coordinator.
        with suppress(TimeoutError, KlammError):
            async with asyncio.timeout(CLOSE_WAIT_S):
                await close_event.wait()
            if self._close_events.get(session) is not close_event:
                return  # The session has moved to another connection.
            del self._close_events[session]
            if session.transactional_id:
                await self._services.transactions.coordinator.abort(session.transactional_id)
            else:
                self._expel(session.group, session.member_id)

    def _expel(self, group_id: str, member_id: str) -> None:
        """Remove a member from its group.

        Raises:
            ApiError: It is not a member at this broker.
        """
        partition = self._services.groups.partitions.for_key(group_id)
        entry = partition.groups.get(group_id)
        now = partition.context(group_id)
        if entry is not None and not isinstance(entry.group, ShareGroup):
            partition.apply_result(entry, entry.group.leave(member_id, None, now), now)


def _is_selected(entry: GroupEntry, command: Rebalance, topics: Iterable[str]) -> bool:
    group = entry.group
    if isinstance(group, ShareGroup) or not group.members:
        return False
    if command.group:
        return group.group_id == command.group
    client_ids = {
        member.client.client_id if isinstance(member, Member) else member.client_id
        for member in group.members.values()
    }
    return client_ids != {TEST_PRODUCER} and bool(group.subscribed_among(set(topics)))


def _revoke_partitions(partition: GroupPartition, entry: GroupEntry, *, expels: bool) -> None:
    """Take all partitions from the group's members. With `expels`, remove the members.

    Raises:
        ApiError: The change cannot be written.
    """
    now = partition.context(entry.group.group_id)
    for member_id in list(entry.group.members) if expels else ():
        if member_id in entry.group.members:  # The rebalance may have removed it already.
            partition.apply_result(entry, entry.group.leave(member_id, None, now), now)
    if not expels and not isinstance(entry.group, ShareGroup):
        partition.apply_result(entry, entry.group.revoke_all(now), now)


async def _handle_after_delay(
    handle: Handler, services: BrokerServices, context: RequestContext, request: Any
) -> AnyResponse:
    await asyncio.sleep(CLIENT_REACTION_S)
    response = handle(services, context, request)
    return await response if isinstance(response, Awaitable) else response
