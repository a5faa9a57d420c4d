"""The state of the cluster for the console: nodes, failovers, topics, groups and decisions."""

import asyncio
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import Any

from klamm.admin_client import history
from klamm.admin_client.controllers import ControllerApi, bootstrap_servers_of
from klamm.admin_client.kafka_client import KafkaClient
from klamm.admin_client.same_cluster import Brokers
from klamm.common.errors import KlammError
from klamm.common.faults.fault import OBSERVER
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.common.quorum.status import LocalControllers, Process, QuorumStatus, combine
from klamm.common.quorum.survey import SURVEY_TIMEOUT_MS, Survey
from klamm.http import failovers, grid, group_lags, overview, strips
from klamm.local_cluster.processes import cluster_file

TIMEOUT_MS = 2_000
"""The timeout of requests. After it, the page shows a problem."""

UPDATE_INTERVAL_S = 1.0
"""The interval of updates without changes of the metadata."""

UPDATE_PAUSE_S = 0.1
"""The minimal interval, so that many changes are shown at once."""

GROUPS_INTERVAL_S = 2.0
"""The interval of updates of the consumer groups."""

GROUPS_CURRENT_S = 5.0
"""How long the groups count as current while the next update gets no response."""

GROUPS_TIMEOUT_S = 10.0
"""The timeout of all requests for such an update."""

TOPICS_MAX = 200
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
        self._groups_current_until_s = 0.0
        """The monotonic time from which `_groups` is shown as the last known state."""
        self._report: overview.Report | None = None
        self._problem: str | None = self.now["problem"]
        """Why the latest request for a report has failed."""
        self._survey: Survey | None = None
        """None until the controllers were asked."""
        self._running: set[int] = set()
        """The local controllers that were running when that survey began."""
        self._is_survey_due = asyncio.Event()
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
                if self._report.cluster.header.epoch != self._quorum().epoch:
                    self._is_survey_due.set()
            except KlammError as error:
                self._problem = str(error)
            await self._publish()
            await asyncio.sleep(UPDATE_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(UPDATE_INTERVAL_S):
                    await self._has_changes.wait()

    async def _update_controllers(self) -> None:
        """Has its own loop, so that a paused controller does not delay the rest of the page."""
        from klamm.v1.quorum_pb2 import DescribeQuorumRequest

        request = DescribeQuorumRequest(include_events=True, include_log=True)
        while True:
            self._is_survey_due.clear()
            running = self._running_controllers()
            known = {row.id: row.address for row in self._quorum().voters}
            try:
                survey = await self.controllers().describe_controllers(SURVEY_TIMEOUT_MS, request)
            except KlammError:  # `_update` shows the problem, if it lasts.
                survey = Survey()
            self._survey = replace(survey, last_known_voters=known)
            self._running = running
            await self._publish()
            await asyncio.sleep(UPDATE_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(UPDATE_INTERVAL_S):
                    await self._is_survey_due.wait()

    def _local_controllers(self) -> LocalControllers | None:
        with suppress(KlammError):  # The local cluster may have been deleted.
            return cluster_file.local_controllers(self.directory)
        return None

    def _can_cut(self) -> bool:
        with suppress(KlammError):
            return self.directory is not None and cluster_file.read(self.directory).can_cut
        return False

    def _running_controllers(self) -> set[int]:
        local = self._local_controllers()
        rows = () if local is None else local.controllers
        return {row.id for row in rows if row.process is Process.RUNNING}

    def _quorum(self) -> QuorumStatus:
        """The state of the quorum. What a controller said before it was killed does not count."""
        stopped = self._running - self._running_controllers()
        return combine((self._survey or Survey()).without(stopped), self._local_controllers())

    async def _publish(self) -> None:
        """Put together `now`, and tell the open pages if it has changed."""
        if self._survey is None:
            return
        found = self._processes_and_failovers()
        processes = found["processes"] or {}
        quorum = self._quorum()
        found |= overview.describe(self._report, quorum, processes, self._problem)
        found["raft"] = asdict(strips.draw(quorum))
        found["groups"] = self._groups
        found["are_groups_current"] = time.monotonic() < self._groups_current_until_s
        found["can_cut"] = self._can_cut()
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
        topics = await ask.describe_topics(
            pb.DescribeTopicsRequest(page_size=TOPICS_MAX), timeout_ms=TIMEOUT_MS
        )
        if self.directory is None:  # At the start, the controllers may have known no brokers.
            servers = bootstrap_servers_of(cluster.brokers, self.brokers.security.protocol)
            self.brokers = replace(self.brokers, servers=servers)
        if self.brokers.identity != ANY_CLUSTER:
            identity = Identity(cluster.header.cluster_id, cluster.header.cluster_uid)
            self.brokers = replace(self.brokers, identity=identity)
        return overview.Report(cluster, grid.of_topics(topics.topics, cluster.brokers))

    def _processes_and_failovers(self) -> Json:
        """Needs no controller, so that the page also shows the failure that costs the majority.

        `processes` has running, paused or down for each node of a local cluster; else it is None.
        """
        processes: dict[str, str] | None = None
        marks = list[failovers.Mark]()
        voters = list[str]()
        if self.directory is not None:
            processes = {}
            with suppress(KlammError):
                local = cluster_file.read(self.directory)
                processes = {node.name: node.state for node in local.nodes}
                voters = [node.name for node in local.controllers]
                # An earlier failure would look as if the cluster had never reacted to it.
                events = [event for event in local.events if event.at_ms >= self._known_since_ms]
                marks += map(failovers.of_process, events)
        found = failovers.group((*marks, *self._marks), voters)
        return {"processes": processes, "failovers": [asdict(failover) for failover in found]}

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
        while True:
            try:
                self._groups = await KafkaClient.call(
                    self.brokers.servers,
                    GROUPS_TIMEOUT_S,
                    self.brokers.security,
                    group_lags.read,
                    client_id=OBSERVER,
                    identity=self.brokers.identity,
                )
                self._groups_current_until_s = time.monotonic() + GROUPS_CURRENT_S
            except KlammError:
                self._groups_current_until_s = 0.0
            await asyncio.sleep(GROUPS_INTERVAL_S)
