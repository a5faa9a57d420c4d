"""Exposes the operations of the `kafka` pytest fixture over HTTP.

    curl -X POST localhost:9099/api/nodes/broker-1/kill
    curl -X POST localhost:9099/api/faults -H 'content-type: application/json' \
         -d '{"api": "Produce", "topic": "orders", "then": "response lost"}'

The routes call operations of `klamm_tools.local_cluster`, which run in the cluster's event loop.
"""

import asyncio
from collections.abc import Awaitable, Callable
from enum import StrEnum
from itertools import count
from typing import Annotated, Any, Generic, Self, TypeVar

from fastapi import APIRouter, HTTPException, Path
from pydantic import BaseModel, ConfigDict, Field, model_validator

from klamm.common.errors import CommandError, KlammError
from klamm.faults.fault import Fault, check_known
from klamm_tools.http.consumer_api import consumer_routes
from klamm_tools.http.paths import GroupId
from klamm_tools.local_cluster import cuts, faults, groups, nodes, status
from klamm_tools.local_cluster.faults import ActiveFault
from klamm_tools.local_cluster.harness import TIMEOUT_S, Harness
from klamm_tools.local_cluster.processes import network
from klamm_tools.local_cluster.reset import reset
from klamm_tools.local_cluster.timeline import timeline

WAIT_S_MAX = 300.0

Id = Annotated[int, Path(alias="id")]


class Model(BaseModel):
    """A JSON object. Unknown fields are errors."""

    model_config = ConfigDict(extra="forbid", use_attribute_docstrings=True)


class Action(StrEnum):
    """What can be done to a node."""

    KILL = "kill"
    STOP = "stop"
    PAUSE = "pause"
    RESUME = "resume"
    START = "start"
    RESTART = "restart"


class Node(Model):
    name: str
    """controller-1, controller-2, …, broker-1, broker-2, …"""
    state: str
    """running, paused or down"""


class ClusterState(Model):
    bootstrap_servers: str
    """The brokers' addresses, for Kafka clients."""
    nodes: list[Node]
    state: list[str]
    """The active controller, nodes that are down, partitions without a leader or with replicas that
    are not in sync, and faults that have not been triggered."""


class Partition(Model):
    partition: int
    leader: str | None
    """The name of a broker."""
    in_sync: list[str]
    replicas: list[str]


class GroupState(Model):
    coordinator: str
    """The name of a broker."""
    state: str
    members: int
    lag: int
    """The number of records that the group has yet to read. While the group's topics are unknown,
    for example while its members are joining, all topics count."""


class FaultState(Model):
    id: int
    fault: dict[str, Any]
    hits: int
    """The number of requests that the fault has affected."""


class Cut(Model):
    node: str
    others: list[str] = []
    """Names of other nodes, or "clients". An empty list means all nodes and clients."""
    along_with: list[str] = []
    """Names of further nodes on the side of `node`. These nodes still reach each other."""


class CutState(Cut):
    id: int
    description: str
    """The cut in words, as `klamm cut` prints it."""


class Advance(Model):
    """The time is the sum of the first four fields."""

    days: float = 0
    hours: float = 0
    minutes: float = 0
    seconds: float = 0
    clients: bool = False
    """Also advance the clocks for client timeouts, so that group sessions, rebalances and
    transactions can time out."""


REQUIRED_WITH = {
    "partition": "topic",
    "leader_not": "topic",
    "group_state": "group",
    "members": "group",
    "lag_max": "group",
    "hits": "fault",
}
"""The fields of a condition that are only valid together with another field."""


class Condition(Model):
    """What to wait for. All given fields must be true at the same time."""

    topic: str | None = None
    """All partitions of this topic have leaders."""
    in_sync: bool = False
    """All replicas of the topic, or of all topics, are in sync."""
    partition: int = Field(0, ge=0)
    """The partition of the topic that `leader_not` refers to."""
    leader_not: str | None = None
    """The partition's leader is not the broker with this name."""
    group: str | None = None
    group_state: str | None = None
    """stable, empty, preparing_rebalancing, …"""
    members: int | None = None
    """The group has this many members. Without `group_state`, each must also have received its
    assignment."""
    lag_max: int | None = None
    """The group's lag is at most this. With 0, it has committed all records of its topics."""
    fault: int | None = None
    """The id of a fault."""
    hits: int = Field(1, ge=1)
    """The fault has affected at least this many requests."""
    timeout_s: float = Field(TIMEOUT_S, gt=0, le=WAIT_S_MAX)

    @model_validator(mode="after")
    def _check(self) -> Self:
        """Reject an incomplete condition, which would be true immediately."""
        fields_set = self.model_fields_set
        if not fields_set & {"topic", "in_sync", "group", "fault"}:
            raise ValueError("the condition requires one of topic, in_sync, group and fault")
        for field, required_field in REQUIRED_WITH.items():
            if field in fields_set and required_field not in fields_set:
                raise ValueError(f"{field} requires {required_field}")
        return self


def node_routes(
    states: Callable[[], dict[str, str]], act: Callable[[str, Action], Awaitable[None]]
) -> APIRouter:
    """Routes for nodes alone.

    Args:
        states: Returns running, paused or down for each node.
        act: Does something to a node.
    """
    routes = APIRouter(prefix="/api/nodes", tags=["nodes"])

    @routes.get("")
    def list_nodes() -> list[Node]:
        """List the nodes with their states."""
        return [Node(name=name, state=state) for name, state in states().items()]

    @routes.post("/{node}/{action}")
    async def change_node(node: str, action: Action) -> Node:
        """Kill, stop, pause, resume, start or restart a node. Responds when the process has exited,
        or when a started node is ready. If that node cannot reach a majority of the controllers,
        the request that brings the majority back waits for it instead."""
        node_states = states()
        if node not in node_states:
            raise HTTPException(404, f"unknown node {node}; the nodes are {', '.join(node_states)}")
        try:
            await act(node, action)
        except CommandError as error:
            state = states()[node]
            code = 504 if action is Action.START and state == "running" else 409
            raise HTTPException(code, str(error)) from error
        return Node(name=node, state=states()[node])

    return routes


Item = TypeVar("Item")


class Registry(Generic[Item]):
    """Things that exist until they are deleted, by their ids."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._items: dict[int, Item] = {}
        self._ids = count(1)

    def add(self, item: Item) -> tuple[int, Item]:
        number = next(self._ids)
        self._items[number] = item
        return number, item

    def all(self) -> list[tuple[int, Item]]:
        return list(self._items.items())

    def find(self, number: int) -> Item:
        """The item with this id.

        Raises:
            HTTPException: There is no such item.
        """
        if number not in self._items:
            choices = ", ".join(map(str, self._items)) or "none"
            raise HTTPException(404, f"unknown {self._kind} {number}; choose from {choices}")
        return self._items[number]

    def remove(self, number: int) -> Item:
        """Remove and return an item. Raises the errors of `find`."""
        item = self.find(number)
        self._items.pop(number, None)
        return item

    def clear(self) -> None:
        """Remove all. Ids begin with 1 again."""
        self._items.clear()
        self._ids = count(1)


def cluster_routes(harness: Harness) -> APIRouter:
    """All routes for a cluster."""
    injected = Registry[ActiveFault]("fault")

    async def act(node: str, action: Action) -> None:
        await harness.call(nodes.ACTIONS[action](harness, node))

    routes = APIRouter()
    for router in (
        node_routes(lambda: harness.nodes, act),
        _fault_routes(harness, injected),
        cut_routes(
            lambda: harness.local.network.cuts,
            lambda side, others: harness.call(cuts.disconnect(harness, side, others)),
            lambda cut_id: harness.call(cuts.reconnect_by_id(harness, cut_id)),
        ),
        consumer_routes(harness),
        _state_routes(harness),
        _test_routes(harness, injected),
    ):
        routes.include_router(router)
    return routes


def _fault_routes(harness: Harness, injected: Registry[ActiveFault]) -> APIRouter:
    routes = APIRouter(prefix="/api/faults", tags=["faults"])

    @routes.post("", status_code=201)
    async def create_fault(fault: Fault) -> FaultState:
        """Inject a fault: fail the next client requests that match all of `api` (its name in Kafka,
        such as "Produce"), `topic`, `partition`, `group`, `transactional_id`, `client_id` and
        `node`.

        `then` says what happens: "request lost" (the broker closes the connection without handling
        the request), "response lost" (it handles the request, then closes the connection), "request
        held" or "response held" (until the fault is released), "request late" or "response late"
        (by `delay_ms`), "broker killed" (after it has handled the request), or the name of a Kafka
        error. `after`: this many matching requests are handled as usual first. `times`: this many
        requests fail in the whole cluster; null means all.

        For consumers, `then` can be "rebalance", "member expelled", "application killed" or
        "application stopped", with `when` ("before" or "after" the request); or "production log",
        "tombstone", "no key", "null header" or "undecodable value"."""
        return _fault_state(*injected.add(await harness.call(faults.inject(harness, fault))))

    @routes.get("")
    def list_faults() -> list[FaultState]:
        """List the injected faults that have not been deleted."""
        return [_fault_state(number, fault) for number, fault in injected.all()]

    @routes.get("/{id}")
    def describe_fault(id_: Id) -> FaultState:
        """Describe a fault."""
        return _fault_state(id_, injected.find(id_))

    @routes.post("/{id}/release")
    async def release_fault(id_: Id) -> FaultState:
        """Release the requests and responses that the fault is holding, and stop holding new
        ones."""
        fault = injected.find(id_)
        await harness.call(fault.release())
        return _fault_state(id_, fault)

    @routes.delete("/{id}")
    async def end_fault(id_: Id) -> FaultState:
        """End the fault, and release the requests that it holds. Returns its final state."""
        fault = injected.remove(id_)
        await harness.call(fault.end())
        return _fault_state(id_, fault)

    return routes


def cut_routes(
    current: Callable[[], list[network.Cut]],
    disconnect: Callable[[list[str], list[str]], Awaitable[network.Cut]],
    reconnect: Callable[[int], Awaitable[None]],
) -> APIRouter:
    """Routes for network partitions.

    Args:
        current: Returns the current cuts. It is called in a thread.
        disconnect: Cuts one side off from the other.
        reconnect: Ends the cut with an id.
    """
    routes = APIRouter(prefix="/api/cuts", tags=["faults"])

    @routes.post("", status_code=201)
    async def create_cut(cut: Cut) -> CutState:
        """Simulate a network partition between some nodes and others, until it is deleted. The
        status is 409 if the same cut exists already."""
        return _cut_state(await disconnect([cut.node, *cut.along_with], cut.others))

    @routes.get("")
    def list_cuts() -> list[CutState]:
        """List the simulated network partitions, including those of `klamm cut`."""
        return [_cut_state(cut) for cut in current()]

    @routes.delete("/{id}", status_code=204)
    async def end_cut(id_: Id) -> None:
        """End a simulated network partition."""
        ids = [cut.id for cut in await asyncio.to_thread(current)]
        if id_ not in ids:
            choices = ", ".join(map(str, ids)) or "none"
            raise HTTPException(404, f"unknown cut {id_}; choose from {choices}")
        await reconnect(id_)

    return routes


def _cut_state(cut: network.Cut) -> CutState:
    node, *along_with = cut.side
    return CutState(
        id=cut.id, node=node, others=list(cut.others), along_with=along_with, description=str(cut)
    )


def _state_routes(harness: Harness) -> APIRouter:
    routes = APIRouter(prefix="/api", tags=["cluster"])

    @routes.get("/cluster")
    async def describe_cluster() -> ClusterState:
        """Describe the cluster's addresses, nodes and state."""
        return ClusterState(
            bootstrap_servers=harness.local.bootstrap_servers,
            nodes=[Node(name=name, state=state) for name, state in harness.nodes.items()],
            state=(await harness.call(status.state(harness))).splitlines(),
        )

    @routes.get("/active-controller")
    async def active_controller() -> Node:
        """The active controller. Waits until a controller is active."""
        name = await harness.call(status.active_controller(harness))
        return Node(name=name, state=harness.nodes[name])

    @routes.get("/topics/{topic}")
    async def describe_topic(topic: str) -> list[Partition]:
        """The leader, in-sync replicas and replicas of each partition of a topic."""
        topics = await harness.call(status.topics(harness, topic))
        if not topics:
            raise HTTPException(404, f"topic {topic} does not exist")
        return [
            Partition(
                partition=partition.partition,
                leader=None if partition.leader_id < 0 else f"broker-{partition.leader_id}",
                in_sync=[f"broker-{broker}" for broker in partition.isr],
                replicas=[f"broker-{broker}" for broker in partition.replicas],
            )
            for partition in topics[0].partitions
        ]

    @routes.get("/groups/{group}")
    async def describe_group(group: GroupId) -> GroupState:
        """The coordinator, state, number of members and lag of a consumer group."""
        description = await harness.call(groups.group(harness, group))
        return GroupState(
            coordinator=await harness.call(groups.coordinator(harness, group)),
            state=description.state,
            members=description.members,
            lag=description.lag,
        )

    return routes


def _test_routes(harness: Harness, injected: Registry[ActiveFault]) -> APIRouter:
    routes = APIRouter(prefix="/api", tags=["cluster"])

    @routes.post("/wait", status_code=204)
    async def wait(condition: Condition) -> None:
        """Wait until a condition is true. If the wait times out, the status is 504."""
        fault = None if condition.fault is None else injected.find(condition.fault)
        if condition.leader_not is not None:
            check_known("leader_not", condition.leader_not, harness.brokers)
        timeout_s = condition.timeout_s + harness.extra_wait_s

        async def is_known_to_be_true() -> bool:
            try:
                return await _is_true(harness, condition, fault)
            except KlammError:  # No node responds.
                return False

        try:
            async with asyncio.timeout(timeout_s):
                while not await harness.call(is_known_to_be_true()):  # noqa: ASYNC110 - no Event
                    await asyncio.sleep(status.POLL_S)
        except TimeoutError:
            what = condition.model_dump(exclude_unset=True)
            state = await harness.call(status.state(harness))
            raise status.timed_out(str(what), timeout_s, f" {state}") from None

    @routes.post("/advance", status_code=204)
    async def advance(time: Advance) -> None:
        """Advance the brokers' clocks for stored data, as if this much time had passed. Responds
        when the brokers have applied retention and compaction, and have removed expired committed
        offsets, producer ids and transactional ids. Data that is stored later ages normally."""
        await harness.call(faults.advance(harness, **time.model_dump()))

    @routes.get("/timeline", name="timeline")
    async def list_timeline(since: float = 0.0) -> list[str]:
        """What was done to the cluster, over HTTP or by commands such as `klamm kill`, and how the
        cluster reacted: one line for each event. Events before `since`, in seconds since the Unix
        epoch, are omitted."""
        return (await harness.call(timeline(harness, since))).splitlines()

    @routes.post("/reset", status_code=204, name="reset")
    async def reset_cluster() -> None:
        """End all faults, and start all nodes. Delete all topics, groups, users, ACLs, quotas and
        changed configs, whoever created them."""
        injected.clear()
        await harness.call(reset(harness))

    return routes


def _fault_state(number: int, fault: ActiveFault) -> FaultState:
    return FaultState(id=number, fault=fault.fault.to_dict(), hits=fault.hits)


async def _is_true(harness: Harness, condition: Condition, fault: ActiveFault | None) -> bool:
    if fault is not None and fault.hits < condition.hits:
        return False
    names = () if condition.topic is None else (condition.topic,)
    if names or condition.in_sync or condition.leader_not:
        partitions = [
            partition
            for topic in await status.topics(harness, *names)
            for partition in topic.partitions
        ]
        if (names and not partitions) or any(partition.leader_id < 0 for partition in partitions):
            return False
        if condition.in_sync and any(
            set(partition.isr) != set(partition.replicas) for partition in partitions
        ):
            return False
        leaders = {partition.partition: f"broker-{partition.leader_id}" for partition in partitions}
        if names and leaders.get(condition.partition) in (None, condition.leader_not):
            return False
    if condition.group is None:
        return True
    group_condition = groups.GroupCondition(
        condition.members, condition.lag_max, condition.group_state
    )
    return group_condition.is_met_by(await groups.group(harness, condition.group))
