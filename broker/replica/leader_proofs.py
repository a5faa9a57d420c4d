"""Proves that this broker still led a partition when a request arrived.

A leader that was frozen or cut off can be replaced long before it finds out, and would report old
offsets. Any of these shows that it was not:

- A lease (`broker.control.lease`), because no other leader is elected while it lasts.
- A lease that was requested after the request arrived, even if a slow link has let it expire.
- A fetch in the current leader epoch from each replica that could have been elected.

    request ─▶ the followers' polls are answered ─▶ they fetch again ─▶ response

A fetch counts only if it was *sent* after the request arrived, because it may have waited in a
socket during a freeze. A follower sends one fetch at a time, so the previous response tells.

The followers are asked first. A lease costs the controllers work, and delays a failover.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import NamedTuple

from broker.fetch.caches import FetchSessions
from broker.fetch.session import FetchSession
from broker.moments import Moment
from broker.replica.context import Session
from broker.replica.partition import Partition
from klamm.common.ids import NodeId

WAIT_S_MAX = 5.0
"""How long a request waits for a proof. Clients' timeouts are longer."""

FOLLOWERS_FIRST_S = 0.2
"""How long only the followers are asked, before a lease is requested as well."""

CHECK_S = 0.05
"""How often a waiting request looks for changes that do not wake it, such as a new ISR."""

FOLLOWERS_MAX = 1_000
"""The followers whose last fetch is remembered. Beyond that, all are forgotten until their next."""


class _Fetch(NamedTuple):
    session: FetchSession
    sent_after: Moment


class LeaderProofs:
    """The proofs of one broker."""

    def __init__(self, session: Session, fetch_sessions: FetchSessions) -> None:
        self._session = session
        self._fetch_sessions = fetch_sessions
        self._last_fetches: dict[NodeId, _Fetch] = {}
        self._waiters: dict[asyncio.Event, None] = {}

    def on_follower_fetch(self, session: FetchSession, sent_after: Moment) -> None:
        """Note a fetch that has just been applied to `session`."""
        if len(self._last_fetches) > FOLLOWERS_MAX:
            self._last_fetches.clear()
        self._last_fetches[session.replica_id] = _Fetch(session, sent_after)
        self.wake()

    def wake(self) -> None:
        """Let the waiting requests look for their proofs again."""
        for changed in self._waiters:
            changed.set()

    def is_proven(self, partition: Partition, since: Moment) -> bool:
        """Whether this broker leads the partition, and nobody had replaced it at `since`."""
        return partition.leader is not None and (
            self._session.has_lease
            or self._session.confirmed_at > since
            or not self._missing_followers(partition, since)
        )

    async def wait(self, partitions: Iterable[Partition], since: Moment) -> None:
        """Wait until each partition `is_proven`, or is unlikely to become so."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        changed = asyncio.Event()
        self._waiters[changed] = None
        try:
            while partitions := [one for one in partitions if self._is_awaited(one, since)]:
                waited_s = loop.time() - began_s
                if waited_s >= WAIT_S_MAX:
                    return
                self._ask(partitions, since, is_slow=waited_s >= FOLLOWERS_FIRST_S)
                changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(CHECK_S):
                        await changed.wait()
        finally:
            del self._waiters[changed]

    def _is_awaited(self, partition: Partition, since: Moment) -> bool:
        return not (self.is_proven(partition, since) or partition.may_be_replaced)

    def _ask(self, partitions: list[Partition], since: Moment, *, is_slow: bool) -> None:
        missing = {node for one in partitions for node in self._missing_followers(one, since)}
        for follower in sorted(missing):
            fetch = self._last_fetches.get(follower)
            # A recent fetch can lack a partition, which is then being flushed. The follower adds it
            # again by itself, so answering at once would only start a busy loop.
            if fetch is None or fetch.sent_after <= since:
                self._fetch_sessions.end_poll(follower)
        if is_slow:
            self._session.use_lease()

    def _missing_followers(self, partition: Partition, since: Moment) -> list[NodeId]:
        return [
            follower
            for follower in partition.possible_successors
            if (fetch := self._last_fetches.get(follower)) is None
            or fetch.sent_after <= since
            or fetch.session.requested_epoch(partition) != partition.leader_epoch
        ]
