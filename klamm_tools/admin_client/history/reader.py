"""Reads a cluster's history from its controllers, even while the quorum has no majority."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from enum import StrEnum
from typing import TYPE_CHECKING, NamedTuple

from klamm.common.errors import HandshakeError, KlammError, NoMetadataError, UnreachableError
from klamm.common.ids import Offset
from klamm_tools.admin_client.controllers import ControllerApi, all_pages
from klamm_tools.admin_client.history.entries import Entry
from klamm_tools.admin_client.history.folding import Folder
from klamm_tools.admin_client.history.node_events import NodeEvent, NodeFailures
from klamm_tools.admin_client.history.state import History

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1 import metadata_pb2 as pb

READ_INTERVAL_MS = 100
FOLLOW_INTERVAL_MS = 1_000
"""How often a watched controller reports its position in the log when there are no new records."""

LEADER_WAIT_MS = 4_000
"""How long to wait for an active controller before reading the log from any controller."""

PROBE_WAIT_MS = 500
"""The timeout for a request that is expected to fail."""

SURVIVOR_WAIT_MS = 3_000
"""How long to wait for any controller when node events show that there is no majority. This is long
enough to skip two paused controllers."""

COPIES_MAX = 4
"""How many times to look for a controller with a longer copy of the log."""

POLL_INTERVAL_S = 0.25
"""How often to check for node events while the controllers are silent."""


class Freshness(StrEnum):
    """How much of the metadata log a reader has seen."""

    CURRENT = "current"
    """An active controller confirmed that no decision is missing."""
    LAST_KNOWN = "last known"
    """The latest decisions may be missing."""
    UNAVAILABLE = "unavailable"
    """No controller has returned any part of the log."""


class _LogChunk(NamedTuple):
    """Consecutive records of the log."""

    events: "Sequence[pb.WatchEvent]"
    is_at_end: bool
    """Whether there is nothing more to read for now."""


class _Batch(NamedTuple):
    """The entries for a part of the log, and for the node events up to then."""

    entries: list[Entry]
    is_at_end: bool
    """Whether there is nothing more to read for now."""


class Reader:
    """Feeds the metadata log and the node events into a `History`.

    Args:
        history: An empty history. After reading, it holds the current facts.
        timeout_ms: How long to wait for each response.
        node_events: Returns everything that has happened to the nodes of a local cluster so far.
    """

    def __init__(
        self,
        controllers: ControllerApi,
        history: History,
        timeout_ms: int,
        node_events: Callable[[], Iterable[NodeEvent]] = tuple,
    ) -> None:
        self.history = history
        self._controllers = controllers
        self._timeout_ms = timeout_ms
        self._node_events = node_events
        self._next_offset = Offset(0)
        self._confirmed_end: Offset | None = None
        """The committed log's end according to the active controller, while one is reachable."""

    @property
    def freshness(self) -> Freshness:
        if self._confirmed_end is not None and self._next_offset >= self._confirmed_end:
            return Freshness.CURRENT
        return Freshness.LAST_KNOWN if self._next_offset else Freshness.UNAVAILABLE

    async def read(self, *, follow: bool = False) -> AsyncIterator[Entry]:
        """Yield the entries of the whole log, oldest first.

        Without an active controller, read the longest copy of the log that can be reached, and then
        yield an UNREACHABLE notice.

        Args:
            follow: Keep yielding new entries forever, even across outages.

        Raises:
            UnreachableError: No controller responded in time. The node events and the notice are
                yielded first. With `follow`, only a failed TLS handshake raises this error.
        """
        async with aclosing(self._batches(follow=follow)) as batches:
            async for batch in batches:
                for entry in batch.entries:
                    yield entry

    async def read_folded(
        self, is_wanted: Callable[[Entry], bool], *, follow: bool = False
    ) -> AsyncIterator[Entry]:
        """Like `read`, but skip unwanted entries and fold repeated config changes; see `Folder`."""
        folder = Folder()
        try:
            async with aclosing(self._batches(follow=follow)) as batches:
                async for batch in batches:
                    now_ms = _monotonic_ms()
                    for entry in filter(is_wanted, batch.entries):
                        folder.add(entry, now_ms)
                    is_live = follow and batch.is_at_end
                    for entry in folder.take_all(now_ms) if is_live else folder.take_final():
                        yield entry
        except KlammError:
            for entry in folder.finish():
                yield entry
            raise
        for entry in folder.finish():
            yield entry

    async def _batches(self, *, follow: bool) -> AsyncGenerator[_Batch, None]:
        """Yield the entries of `read`. At the end of the log, a batch that may be empty follows at
        least every POLL_INTERVAL_S."""
        chunks = self._chunks(follow=follow)
        merged_events = set[NodeEvent]()
        is_at_end = False

        async def receive() -> _LogChunk | None:
            return await anext(chunks, None)

        receiving = asyncio.create_task(receive())
        try:
            while True:
                await asyncio.wait([receiving], timeout=POLL_INTERVAL_S if is_at_end else None)
                has_chunk = receiving.done()
                chunk = receiving.result() if has_chunk else _LogChunk((), is_at_end=True)
                if chunk is None:
                    return
                is_at_end = chunk.is_at_end
                until_ms = chunk.events[-1].timestamp_ms if chunk.events else 0
                new_events = (event for event in self._node_events() if event not in merged_events)
                due = [event for event in new_events if is_at_end or event.at_ms <= until_ms]
                merged_events.update(due)
                entries = self.history.merge(chunk.events, due)
                if has_chunk and is_at_end:
                    entries += self.history.outages.on_read(
                        round(1_000 * time.time()), is_confirmed=self._confirmed_end is not None
                    )
                yield _Batch(entries, is_at_end)
                if has_chunk:
                    receiving = asyncio.create_task(receive())
        finally:
            receiving.cancel()

    async def _chunks(self, *, follow: bool) -> AsyncIterator[_LogChunk]:
        from klamm.rpc.status import CompactedError

        log_start_offset = Offset(0)
        while True:
            self._confirmed_end = None
            try:
                if follow and self._next_offset:  # No stale copy has much that is still unread.
                    end = await self._confirm_end(min(self._timeout_ms, LEADER_WAIT_MS))
                else:
                    end = await self._find_end()
                if log_start_offset > self._next_offset:
                    await self._start_at(log_start_offset)
                async for chunk in self._watch(end, follow=follow):
                    yield chunk
            except CompactedError as error:
                log_start_offset = error.first_offset
                continue
            except HandshakeError:
                raise
            except UnreachableError as error:
                # An ordinary failover also breaks the watch, so retry before reporting an outage.
                will_retry = follow and self._confirmed_end is not None
                self._confirmed_end = None
                if not will_retry:
                    yield _LogChunk((), is_at_end=True)
                if not follow and not isinstance(error, NoMetadataError):
                    raise
            if not follow:
                return
            # Nothing announces that a controller is back, so poll.
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _watch(self, end: Offset, *, follow: bool) -> AsyncIterator[_LogChunk]:
        """Read the log up to `end`, or indefinitely when following an active controller."""
        is_stale = self._confirmed_end is None
        is_endless = follow and not is_stale
        timeout_ms = min(self._timeout_ms, FOLLOW_INTERVAL_MS) if is_endless else self._timeout_ms
        async for response in self._controllers.watch(
            self._next_offset,
            progress_interval_ms=FOLLOW_INTERVAL_MS if is_endless else READ_INTERVAL_MS,
            timeout_ms=timeout_ms,
            # If stale reads were always allowed, the watch would stay on an isolated controller.
            allow_stale=is_stale,
        ):
            self._next_offset = Offset(response.header.offset)
            events: Sequence[pb.WatchEvent] = response.events
            is_at_end = self._next_offset >= end
            if is_stale:  # Any later records were committed after the outage.
                self._next_offset = min(self._next_offset, end)
                events = [event for event in events if event.offset < end]
                is_at_end = is_at_end or not events
            yield _LogChunk(events, is_at_end)
            if is_at_end and not is_endless:
                return

    async def _confirm_end(self, timeout_ms: int) -> Offset:
        """Ask the active controller where the committed log ends.

        These queries read no configs, so they work even if a stored value breaks DescribeCluster.
        """
        from klamm.v1 import metadata_pb2 as pb

        features_response = await self._controllers.describe_features(
            pb.DescribeFeaturesRequest(), timeout_ms
        )
        voters_response = await self._controllers.find_controller(
            pb.FindControllerRequest(), timeout_ms
        )
        self.history.set_voters(controller.node_id for controller in voters_response.controllers)
        self._confirmed_end = Offset(features_response.header.offset)
        return self._confirmed_end

    async def _find_end(self) -> Offset:
        """Find the end of the committed log or, without a leader, the end of its longest copy.

        Raises:
            NoMetadataError: The controllers that responded have not applied any records.
            UnreachableError: No controller responded in time.
        """
        failures = NodeFailures()
        for event in self._node_events():
            failures.apply(event)
        expects_leader = failures.has_majority(self.history.outages.voters)
        if expects_leader:
            with suppress(UnreachableError):
                return await self._confirm_end(min(self._timeout_ms, LEADER_WAIT_MS))
        end = await self._end_of_copy(0, self._timeout_ms if expects_leader else SURVIVOR_WAIT_MS)
        with suppress(UnreachableError):  # That controller may have been cut off before the others.
            for _ in range(COPIES_MAX):
                end = await self._end_of_copy(end + 1, PROBE_WAIT_MS)
        with suppress(UnreachableError):
            return await self._confirm_end(PROBE_WAIT_MS)
        # The client sends the watch to whichever controller responded last.
        await self._end_of_copy(end, self._timeout_ms)
        return end

    async def _end_of_copy(self, min_offset: int, timeout_ms: int) -> Offset:
        """Return the applied offset of any controller that has reached `min_offset`."""
        from klamm.v1 import metadata_pb2 as pb

        level = pb.CONSISTENCY_LEVEL_BOUNDED if min_offset else pb.CONSISTENCY_LEVEL_LOCAL
        consistency = pb.Consistency(level=level, min_offset=min_offset, timeout_ms=1)
        request = pb.DescribeFeaturesRequest(consistency=consistency)
        response = await self._controllers.describe_features(request, timeout_ms)
        return Offset(response.header.offset)

    async def _start_at(self, offset: Offset) -> None:
        """Skip to the first offset of a compacted log, and load the topics as of that offset."""
        from klamm.v1 import metadata_pb2 as pb

        consistency = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=offset)
        request = pb.DescribeTopicsRequest(consistency=consistency)
        response = await all_pages(self._controllers.describe_topics, request, self._timeout_ms)
        self.history.start_at(offset, response.topics)
        self._next_offset = offset


def _monotonic_ms() -> int:
    return round(1_000 * time.monotonic())
