"""Follows a cluster's history for the console's History section."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from klamm.common.errors import KlammError
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.history.entries import is_internal
from klamm_tools.admin_client.history.reader import Freshness, Reader
from klamm_tools.http.timeline import Json, Timeline
from klamm_tools.local_cluster.history import open_history

TIMEOUT_MS = 2_000
"""How long to wait for a controller's response."""

RETRY_INTERVAL_S = 1.0


class HistoryFeed:
    """A timeline that `run` keeps up to date."""

    def __init__(self) -> None:
        self._reader: Reader | None = None
        self._timeline: Timeline | None = None

    def to_json(self) -> Json:
        """Return the timeline and its freshness, for history.js."""
        reader = self._reader
        timeline = self._timeline
        without_reader = Freshness.LAST_KNOWN if timeline else Freshness.UNAVAILABLE
        return {
            "freshness": reader.freshness if reader else without_reader,
            "is_compacted": bool(reader and reader.history.log_start_offset),
            "is_truncated": bool(timeline and timeline.is_truncated),
            "episodes": timeline.draw() if timeline else [],
        }

    async def run(
        self,
        controllers: Callable[[], ControllerApi],
        directory: Path | None,
        on_change: Callable[[], None],
    ) -> None:
        """Follow the history until cancelled, and start over if the cluster is replaced.

        Args:
            controllers: Returns the current client.
            directory: The cluster's directory, or None if the cluster is not local.
            on_change: Called after each new row.
        """
        while True:
            with suppress(KlammError):
                reader, wording = open_history(controllers(), directory, TIMEOUT_MS)
                timeline = Timeline(wording, round(1_000 * time.time()))
                if self._timeline is None:  # Otherwise, keep the old rows until new rows arrive.
                    self._reader = reader
                async for entry in reader.read(follow=True):
                    self._reader = reader
                    self._timeline = timeline
                    if not is_internal(entry):
                        timeline.add(entry, reader.history.outages.voters)
                        on_change()
            self._reader = None
            # Pause, so that a cluster that stays down does not cause a busy loop.
            await asyncio.sleep(RETRY_INTERVAL_S)
