"""Merges what was done to a cluster with the decisions in its metadata log, ordered by time."""

import asyncio
import time
from datetime import datetime

from klamm.common.errors import KlammError, UnreachableError
from klamm_tools.admin_client.history.entries import Decision, is_internal
from klamm_tools.admin_client.history.outages import Notice, Phase
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.history import open_history

CONTROLLER_TIMEOUT_MS = 5_000
"""How long to wait for a controller's response. A failed test may have killed the controllers."""

NOTE_DELAY_S = 0.1
"""The longest that the harness usually takes to note an action."""

INDENT = "\n" + 14 * " "
"""Precedes each result of a decision."""


async def timeline(harness: Harness, since: float = 0.0) -> str:
    """What was done to the cluster, and how the cluster reacted. There is one line per event, with
    its results indented below it. Changes to internal topics are omitted. The last lines list the
    faults that have not affected any request.

    Args:
        since: Omit events before this time, in seconds since the Unix epoch, like `time.time()`
            if the test has not frozen its clock.
    """
    events = [*harness.actions, *await _decisions(harness)]
    events += [event for application in harness.applications for event in application.events]
    for injected in harness.faults:
        events += [
            (at_s, f"fault at {broker}: {injected.fault}") for at_s, broker in injected.first_hits
        ]
    lines = [
        f"{datetime.fromtimestamp(at_s).astimezone():%H:%M:%S.%f}"[:-3] + f"  {text}"
        for at_s, text in sorted(events, key=lambda event: event[0])
        if at_s >= since
    ]
    return "\n".join((*lines, *unused_faults(harness)))


def unused_faults(harness: Harness) -> list[str]:
    """A line for each fault that has affected no request."""
    return [f"fault was not triggered: {fault.fault}" for fault in harness.faults if not fault.hits]


def _time_after_cause(harness: Harness, notice: Notice) -> float:
    """The time to give a notice, so that it follows the note of the action that caused it."""
    at_s = notice.at_ms / 1_000
    if notice.phase not in (Phase.MAJORITY_LOST, Phase.MAJORITY_BACK):
        return at_s
    noted = [noted_s for noted_s, _ in harness.actions if 0 <= noted_s - at_s < NOTE_DELAY_S]
    return min(noted, default=at_s)


async def _decisions(harness: Harness) -> list[tuple[float, str]]:
    """The time and text of each decision. If no controller responds, the last text says so, because
    an error in a pytest hook would end the whole session."""
    directory = harness.local.layout.directory
    events = []
    try:
        async with harness.client() as client, asyncio.timeout(TIMEOUT_S):
            reader, wording = open_history(client, directory, CONTROLLER_TIMEOUT_MS)
            async for entry in reader.read():
                text = INDENT.join((wording.sentence(entry).text, *wording.changes(entry)))
                if isinstance(entry, Notice):
                    events.append((_time_after_cause(harness, entry), text))
                # Skip node events, because the harness keeps its own notes about them.
                elif isinstance(entry, Decision) and not is_internal(entry):
                    events.append((entry.at_ms / 1_000, text))
    except (KlammError, TimeoutError) as error:
        is_silent = isinstance(error, UnreachableError | TimeoutError)
        why = "no controller is responding" if is_silent else str(error)
        last_s = max([time.time(), *(at_s for at_s, _ in events)])
        events.append((last_s, f"later events are unknown: {why}"))
    return events
