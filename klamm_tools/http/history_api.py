"""The HTTP routes for a cluster's history: the equivalents of `klamm events` and `klamm why`."""

from collections import deque
from collections.abc import Callable
from pathlib import Path

from fastapi import APIRouter, HTTPException

from klamm.common.errors import ApiError, UnreachableError
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.admin_client.history.entries import Entry, is_internal
from klamm_tools.admin_client.history.reader import Freshness
from klamm_tools.http.cluster_api import Model
from klamm_tools.local_cluster.history import open_history

TIMEOUT_MS = 10_000
"""How long to wait for a controller."""

EVENTS_MAX = 1_000
"""The maximum number of events in a response. Older events are left out."""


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
    async def list_events(since: float = 0.0, internal: bool = False) -> list[Event]:
        """The cluster's latest events, at most 1,000, oldest first. Events before `since`, in
        seconds since the Unix epoch, are omitted. With `internal`, events of internal topics are
        included. If no active controller can be reached, the last event says so, and newer events
        may be missing."""

        def is_wanted(entry: Entry) -> bool:
            return entry.at_ms >= 1_000 * since and (internal or not is_internal(entry))

        events = deque[Event](maxlen=EVENTS_MAX)
        reader, wording = open_history(controllers(), directory, TIMEOUT_MS)
        try:
            async for entry in reader.read_folded(is_wanted):
                events.append(Event(**wording.entry_json(entry, internal=internal)))
        except UnreachableError:
            is_reported = events and reader.history.outages.unreachable is not None
            if not is_reported:
                raise
        return list(events)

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
        return [Fact(**fact) for fact in wording.facts_json(facts)]

    return routes
