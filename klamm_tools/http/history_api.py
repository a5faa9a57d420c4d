"""The HTTP routes for a cluster's history: the equivalents of `klamm events` and `klamm why`."""

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Annotated

from fastapi import APIRouter, HTTPException, Query, Response

from klamm.common.errors import ApiError, UnreachableError
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.history.entries import Decision, Entry, is_internal
from klamm_tools.admin_client.history.reader import Freshness
from klamm_tools.admin_client.history.wording import is_cut
from klamm_tools.http.cluster_api import Model
from klamm_tools.local_cluster.history import open_history

TIMEOUT_MS = 10_000
"""How long to wait for a controller."""

EVENTS_MAX = 1_000
"""The maximum number of events in a response. Older events are left out."""

OMITTED_HEADER = "Klamm-Omitted-Events"


class Earlier(Model):
    offset: int
    at_ms: int
    what: str


class Election(Model):
    cause: str | None
    previous_leader: str | None
    last_heard_ms_ago: int | None
    granting_voters: list[str]


class Event(Model):
    """A decision of the controllers, something that happened to a node, or a step of an outage."""

    offset: int | None
    """The offset of the event's first record in the metadata log; null if it has no record."""
    at_ms: int
    """The time of the event, in milliseconds since the Unix epoch."""
    what: str
    """The cause, in words."""
    changes: list[str]
    """What the event changed: one line for each node, topic and partition."""
    are_changes_cut: bool
    """Whether the last line of `changes` only counts further ones. `/api/changes` lists all."""
    times: int
    """The number of repeated config changes to one topic that the event stands for; otherwise 1."""
    who: str
    """The node or user that requested the change."""
    request: str
    """The name of the request."""
    after: Earlier | None
    """The earlier event that led to this event; null if none is known."""
    link: str
    """The page of the documentation that explains the event."""
    election: Election | None
    """For the election of an active controller: its `cause`, such as `connection_closed`,
    `pings_ended` or `transfer`, the `previous_leader`, the time from that leader's last message to
    the election in `last_heard_ms_ago`, and the `granting_voters`. Null for other events."""


class Fact(Model):
    """A value, and the event that set it."""

    topic: str
    partition: int | None
    """The partition's number; null if the value belongs to the whole topic."""
    field: str
    """leader, ISR, replicas, partitions, or the name of a config."""
    value: str
    decision: Event | None
    """The event that set the value; null if the metadata log no longer has it."""


def history_routes(controllers: Callable[[], ControllerApi], directory: Path | None) -> APIRouter:
    """Create the routes. `controllers` returns the current client. `directory` is the
    cluster's directory if it is a local cluster."""
    routes = APIRouter(prefix="/api", tags=["cluster"])

    @routes.get("/events")
    async def list_events(
        response: Response, since: float = 0.0, internal: bool = False
    ) -> list[Event]:
        """The cluster's latest events, at most 1,000, oldest first. The header
        `Klamm-Omitted-Events` counts the older ones beyond that limit. Events before `since`, in
        seconds since the Unix epoch, are omitted. With `internal`, events of internal topics are
        included. If no active controller can be reached, the last event says so, and newer events
        may be missing."""

        def is_wanted(entry: Entry) -> bool:
            return entry.at_ms >= 1_000 * since and (internal or not is_internal(entry))

        events = deque[Event](maxlen=EVENTS_MAX)
        count = 0
        reader, wording = open_history(controllers(), directory, TIMEOUT_MS)
        try:
            async for entry in reader.read_folded(is_wanted):
                event = wording.entry_json(entry, internal=internal)
                events.append(Event(**event, are_changes_cut=is_cut(entry, internal=internal)))
                count += 1
        except UnreachableError:
            is_reported = events and reader.history.outages.unreachable is not None
            if not is_reported:
                raise
        response.headers[OMITTED_HEADER] = str(count - len(events))
        return list(events)

    @routes.get("/changes")
    async def list_changes(
        offset: Annotated[list[int], Query(max_length=EVENTS_MAX)], internal: bool = False
    ) -> list[str]:
        """All changes of the event at `offset`, which can be repeated. With `internal`, those of
        internal topics are included. The status is 404 if the metadata log has no such event."""
        missing = set(offset)
        decisions = []
        reader, wording = open_history(controllers(), directory, TIMEOUT_MS)
        async for entry in reader.read():
            if isinstance(entry, Decision) and entry.offset in missing:
                missing.remove(entry.offset)
                decisions.append(entry)
        if missing:
            raise HTTPException(404, f"The metadata log has no event at offset {min(missing)}.")
        changes = tuple(change for decision in decisions for change in decision.changes)
        return wording.changes(replace(decisions[0], changes=changes), internal=internal, full=True)

    @routes.get("/why/{topic}/{partition}")
    async def explain(topic: str, partition: int) -> list[Fact]:
        """Why a partition has its leader, ISR and replicas, and why the topic has its configs.
        Returns status 503 if no active controller can confirm that the values are current."""
        reader, wording = open_history(controllers(), directory, TIMEOUT_MS)
        async for _ in reader.read():
            pass
        if reader.freshness is not Freshness.CURRENT:
            raise HTTPException(503, "No active controller can be reached to confirm the values.")
        try:
            facts = reader.history.explain(topic, partition)
        except ApiError as error:
            raise HTTPException(404, error.message) from error
        # Thousands of facts can share one large decision.
        decisions = {fact.decision.offset: fact.decision for fact in facts if fact.decision}
        cut = {offset for offset, each in decisions.items() if is_cut(each, internal=True)}
        facts_json = wording.facts_json(facts)
        for event in filter(None, (fact["decision"] for fact in facts_json)):
            event["are_changes_cut"] = event["offset"] in cut
        return [Fact(**fact) for fact in facts_json]

    return routes
