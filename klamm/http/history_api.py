"""What has happened, and why the metadata is as it is, over HTTP: see
`klamm.admin_client.history`."""

from collections import deque
from collections.abc import Callable
from functools import partial
from pathlib import Path

from fastapi import APIRouter, HTTPException

from klamm.admin_client import history
from klamm.admin_client.controllers import ControllerApi
from klamm.common.errors import ApiError, UnreachableError
from klamm.http.cluster_api import Model
from klamm.local_cluster.processes import cluster_file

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
    """A value, and the event that has set it."""

    topic: str
    partition: int | None
    """The partition's number; null if the value belongs to the whole topic."""
    field: str
    """leader, ISR, replicas, partitions, or the name of a config."""
    value: str
    decision: Event | None
    """The event that set the value; null if the metadata log no longer has it."""


def history_routes(controllers: Callable[[], ControllerApi], directory: Path | None) -> APIRouter:
    """Routes for any cluster. `controllers` returns the current client. `directory` is the
    cluster's directory if it is a local cluster."""
    routes = APIRouter(prefix="/api", tags=["cluster"])

    @routes.get("/events")
    async def list_events(since: float = 0.0, internal: bool = False) -> list[Event]:
        """The cluster's latest events, at most 1,000, oldest first. Events before `since`, in
        seconds since the Unix epoch, are omitted. With `internal`, events of internal topics are
        included."""
        found = deque[Event](maxlen=EVENTS_MAX)
        past = history.History(
            cluster_file.controller_labels(directory), cluster_file.controller_names(directory)
        )
        of_nodes = partial(cluster_file.node_events, directory)
        try:
            async for event in history.read(controllers(), past, TIMEOUT_MS, node_events=of_nodes):
                if event.at_ms >= 1_000 * since and (internal or not event.is_internal):
                    found.append(Event(**event.to_json(internal=internal)))
        except UnreachableError:
            if past.is_current or not found:  # Otherwise, the last event says so.
                raise
        return list(found)

    @routes.get("/why/{topic}/{partition}")
    async def explain(topic: str, partition: int) -> list[Fact]:
        """Why a partition has its leader, ISR and replicas, and why the topic has its configs."""
        past = history.History(cluster_file.controller_labels(directory))
        async for _ in history.read(controllers(), past, TIMEOUT_MS):
            pass
        if not past.is_current:
            raise HTTPException(503, "No active controller can be reached to confirm the values.")
        try:
            return [Fact(**fact.to_json()) for fact in past.explain(topic, partition)]
        except ApiError as error:
            raise HTTPException(404, error.message) from error

    return routes
