"""The state of the cluster for the console: nodes, failovers, topics, groups and decisions."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from klamm.admin_client import controller_states, history
from klamm.admin_client.controllers import ControllerApi, bootstrap_servers_of
from klamm.admin_client.same_cluster import Brokers
from klamm.common.errors import ApiError, KlammError
from klamm.common.faults.fault import OBSERVER
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.http import failovers, grid, overview
from klamm.local_cluster.processes import cluster_file

if TYPE_CHECKING:
    from klamm.admin_client.groups import Group
    from klamm.admin_client.kafka_client import KafkaClient

TIMEOUT_MS = 2_000
"""The timeout of requests. After it, the page shows a problem."""

UPDATE_INTERVAL_S = 1.0
"""The interval of updates without changes of the metadata."""

UPDATE_PAUSE_S = 0.1
"""The minimal interval, so that many changes are shown at once."""

GROUPS_INTERVAL_S = 2.0
"""The interval of updates of the consumer groups."""

GROUPS_TIMEOUT_S = 10.0
"""The timeout of all requests for such an update."""

TOPICS_MAX = 200
GROUPS_MAX = 50
DECISIONS_MAX = 60

MARKS_MAX = 2_000
"""The time line is made from so many of the latest marks of the metadata log."""

Json = dict[str, Any]


class View:
    """The state of a cluster. `run` keeps it up to date."""

    def __init__(
        self,
        controllers: Callable[[], ControllerApi],
        brokers: Brokers,
        directory: Path | None,
    ) -> None:
        """`controllers` returns the current client. `directory`: of a local cluster; else None."""
        self.now: Json = {"problem": "connecting to the cluster", "decisions": []}
        self.controllers = controllers
        self.brokers = brokers
        self.directory = directory
        self._decisions: deque[Json] = deque(maxlen=DECISIONS_MAX)
        self._marks = deque[failovers.Mark]()
        self._known_since_ms = round(1_000 * time.time())
        """From then on, all decisions are known. The log may have been compacted before."""
        self._groups: list[Json] = []
        self._are_groups_current = False
        self._report: overview.Report | None = None
        self._problem: str | None = self.now["problem"]
        """Why the latest request for a report has failed."""
        self._states: list[controller_states.ControllerState] = []
        self._has_changes = asyncio.Event()
        self._changed = asyncio.Condition()
        self._version = 0

    async def wait_for_change(self, since: int) -> int:
        """Wait until the version of `now` differs from `since`, and return it."""
        async with self._changed:
            await self._changed.wait_for(lambda: self._version != since)
            return self._version

    async def run(self) -> None:
        """Update the state until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._follow())
            tasks.create_task(self._update())
            tasks.create_task(self._update_controllers())
            tasks.create_task(self._update_groups())

    async def _update(self) -> None:
        while True:
            self._has_changes.clear()
            try:
                self._report = await self._ask_leader()
                self._problem = None
            except KlammError as error:
                self._problem = overview.problem(error)
            await self._publish()
            await asyncio.sleep(UPDATE_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(UPDATE_INTERVAL_S):
                    await self._has_changes.wait()

    async def _update_controllers(self) -> None:
        """Has its own loop, so that a paused controller does not delay the rest of the page."""
        while True:
            timeout_ms = controller_states.RESPONSE_TIMEOUT_MS
            try:
                responses = await self.controllers().describe_controllers(timeout_ms)
            except KlammError:  # `_update` shows the problem, if it lasts.
                responses = {}
            expected = {} if responses else {state.id: state.address for state in self._states}
            with suppress(KlammError):  # The local cluster may have been deleted.
                expected |= cluster_file.controller_addresses(self.directory)
            self._states = controller_states.combine(responses, expected)
            await self._publish()
            await asyncio.sleep(UPDATE_INTERVAL_S)

    async def _publish(self) -> None:
        """Put together `now`, and tell the open pages if it has changed."""
        found = self._processes_and_failovers()
        found |= overview.describe(
            self._report,
            self._states,
            found["processes"] or {},
            self._controller,
            has_failed=self._problem is not None,
        )
        found["problem"] = self._problem
        found["groups"] = self._groups
        found["are_groups_current"] = self._are_groups_current
        found["decisions"] = list(self._decisions)
        if found != self.now:
            async with self._changed:
                self.now = found
                self._version = self._version + 1
                self._changed.notify_all()

    async def _ask_leader(self) -> overview.Report:
        from klamm.v1 import metadata_pb2 as pb

        ask = self.controllers()
        cluster = await ask.describe_cluster(pb.DescribeClusterRequest(), timeout_ms=TIMEOUT_MS)
        quorum = await controller_states.describe_by(ask, cluster.header.leader_id, TIMEOUT_MS)
        topics = await ask.describe_topics(
            pb.DescribeTopicsRequest(page_size=TOPICS_MAX), timeout_ms=TIMEOUT_MS
        )
        if self.directory is None:  # At the start, the controllers may have known no brokers.
            servers = bootstrap_servers_of(cluster.brokers, self.brokers.security.protocol)
            self.brokers = replace(self.brokers, servers=servers)
        if self.brokers.identity != ANY_CLUSTER:
            identity = Identity(cluster.header.cluster_id, cluster.header.cluster_uid)
            self.brokers = replace(self.brokers, identity=identity)
        return overview.Report(cluster, quorum, grid.of_topics(topics.topics, cluster.brokers))

    def _processes_and_failovers(self) -> Json:
        """Needs no controller, so that the page also shows the failure that costs the majority.

        `processes` has running, paused or down for each node of a local cluster; else it is None.
        """
        processes: dict[str, str] | None = None
        marks = list[failovers.Mark]()
        if self.directory is not None:
            processes = {}
            with suppress(KlammError):
                local = cluster_file.read(self.directory)
                processes = {node.name: node.state for node in local.nodes}
                # An earlier failure would look as if the cluster had never reacted to it.
                events = [event for event in local.events if event.at_ms >= self._known_since_ms]
                marks += map(failovers.of_process, events)
        found = failovers.group((*marks, *self._marks))
        return {"processes": processes, "failovers": [asdict(failover) for failover in found]}

    def _controller(self, node_id: int) -> str:
        with suppress(KlammError):  # The local cluster may have been deleted.
            return cluster_file.controller_label(node_id, self.directory)
        return cluster_file.controller_label(node_id, None)

    async def _follow(self) -> None:
        """Collect decisions and their marks. If the cluster was replaced, begin again."""
        while True:
            decisions = deque[Json](maxlen=DECISIONS_MAX)
            marks = deque[failovers.Mark](maxlen=MARKS_MAX)
            with suppress(KlammError):
                past = history.History(
                    cluster_file.controller_labels(self.directory),
                    cluster_file.controller_names(self.directory),
                )
                of_nodes = partial(cluster_file.node_events, self.directory)
                async for decision in history.read(
                    self.controllers(), past, TIMEOUT_MS, node_events=of_nodes, follow=True
                ):
                    if decision.offset is not None or (decision.outage and not past.begins_at):
                        self._known_since_ms = min(self._known_since_ms, decision.at_ms)
                    marks += failovers.of_decision(decision)
                    self._marks = marks
                    if not decision.is_internal:
                        decisions.appendleft(decision.to_json())
                        self._decisions = decisions
                        self._has_changes.set()
            await asyncio.sleep(UPDATE_INTERVAL_S)

    async def _update_groups(self) -> None:
        from klamm.admin_client.kafka_client import KafkaClient

        while True:
            try:
                self._groups = await KafkaClient.call(
                    self.brokers.servers,
                    GROUPS_TIMEOUT_S,
                    self.brokers.security,
                    _lags,
                    client_id=OBSERVER,
                    identity=self.brokers.identity,
                )
                self._are_groups_current = True
            except KlammError:
                self._are_groups_current = False
            await asyncio.sleep(GROUPS_INTERVAL_S)


async def _lags(client: "KafkaClient") -> list[Json]:
    from klamm.admin_client import groups, share_groups

    found = []
    for listed in (await groups.list_groups(client))[:GROUPS_MAX]:
        with suppress(ApiError):  # The group may have been deleted.
            group, positions = await groups.progress(client, listed.group_id)
            lag = sum(position.unread for position in positions)
            found.append(_group(group, "consumer-groups", lag))
    for listed in (await share_groups.list_groups(client))[:GROUPS_MAX]:
        with suppress(ApiError):
            group = await share_groups.describe(client, listed.group_id)
            starts = await share_groups.offsets(client, listed.group_id)
            lag = sum(start.lag or 0 for start in starts.values() if start is not None)
            found.append(_group(group, "share-groups", lag))
    return found


def _group(group: "Group", kind: str, lag: int) -> Json:
    """`kind`: the name of the collection over REST."""
    from klamm.admin_client import groups

    return {
        "group": group.name,
        "kind": kind,
        "state": groups.snake_case(group.state),
        "members": len(group.members),
        "lag": lag,
    }
