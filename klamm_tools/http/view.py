"""The state of the cluster for the console: nodes, topics, history and groups."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from klamm.common.errors import KlammError
from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.faults.fault import OBSERVER
from klamm.quorum_status.status import LocalControllers, Process, QuorumStatus, combine
from klamm.quorum_status.survey import SURVEY_TIMEOUT_MS, Survey
from klamm_tools.admin_client.controllers import ControllerApi, bootstrap_servers_of
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.admin_client.same_cluster import Brokers
from klamm_tools.http import grid, group_lags, overview, strips
from klamm_tools.http.history_feed import HistoryFeed
from klamm_tools.local_cluster.processes import cluster_file

TIMEOUT_MS = 2_000
"""The timeout of requests. After it, the page shows a problem."""

UPDATE_INTERVAL_S = 1.0
"""The interval between updates while the metadata does not change."""

UPDATE_PAUSE_S = 0.1
"""The minimum interval between updates, so that many changes are shown together."""

FOLLOW_S = 1.0
"""How long the controllers get to follow a new leader, before the page says that one does not."""

GROUPS_INTERVAL_S = 2.0
"""The interval of updates of the consumer groups."""

GROUPS_CURRENT_S = 5.0
"""How long the groups count as current while the next update gets no response."""

GROUPS_TIMEOUT_S = 10.0
"""The timeout of all requests for such an update."""

TOPICS_MAX = 200

Json = dict[str, Any]


class View:
    """The state of a cluster. `run` keeps it up to date."""

    def __init__(
        self,
        controllers: Callable[[], ControllerApi],
        brokers: Brokers,
        directory: Path | None,
    ) -> None:
        """`controllers` returns the current client. `directory` is a local cluster's directory, or
        None."""
        self.now: Json = {"problem": "connecting to the cluster"}
        self.controllers = controllers
        self.brokers = brokers
        self.directory = directory
        self._history = HistoryFeed()
        self._groups = group_lags.Table([])
        self._groups_current_until_s = 0.0
        """The monotonic time from which `_groups` is shown as the last known state."""
        self._report: overview.Report | None = None
        self._problem: str | None = self.now["problem"]
        """Why the latest request for a report has failed."""
        self._survey: Survey | None = None
        """None until the controllers were asked."""
        self._running: set[int] = set()
        """The local controllers that were running when that survey began."""
        self._is_just_elected = False
        """Whether that survey began before its leader had been known for FOLLOW_S."""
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
            tasks.create_task(
                self._history.run(self.controllers, self.directory, self._has_changes.set)
            )
            tasks.create_task(self._update())
            tasks.create_task(self._update_controllers())
            tasks.create_task(self._update_groups())

    async def _update(self) -> None:
        while True:
            self._has_changes.clear()
            try:
                self._report = await self._query_leader()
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
        epoch = None
        followed_s = 0.0
        while True:
            self._is_survey_due.clear()
            began_s = time.monotonic()
            running = self._running_controllers()
            known_voters = {voter.id: voter.address for voter in self._quorum().voters}
            try:
                survey = await self.controllers().describe_controllers(SURVEY_TIMEOUT_MS, request)
            except KlammError:  # `_update` shows the problem, if it lasts.
                survey = Survey()
            self._survey = replace(survey, last_known_voters=known_voters)
            self._running = running
            if (latest_epoch := self._quorum().epoch) not in (None, epoch):
                epoch = latest_epoch
                followed_s = time.monotonic() + FOLLOW_S
            self._is_just_elected = began_s < followed_s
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
        controllers = () if local is None else local.controllers
        return {
            controller.id for controller in controllers if controller.process is Process.RUNNING
        }

    def _quorum(self) -> QuorumStatus:
        """The state of the quorum. What a controller said before it was killed does not count."""
        stopped = self._running - self._running_controllers()
        quorum = combine((self._survey or Survey()).without(stopped), self._local_controllers())
        return overview.just_elected(quorum) if self._is_just_elected else quorum

    async def _publish(self) -> None:
        """Put together `now`, and tell the open pages if it has changed."""
        if self._survey is None:
            return
        state: Json = {"processes": self._processes()}
        processes = state["processes"] or {}
        quorum = self._quorum()
        state |= overview.describe(self._report, quorum, processes, self._problem)
        state["raft"] = asdict(strips.draw(quorum))
        state["groups"] = self._groups.rows
        state["omitted_group_count"] = self._groups.omitted_count
        state["are_groups_current"] = time.monotonic() < self._groups_current_until_s
        state["can_cut"] = self._can_cut()
        state["history"] = self._history.to_json()
        if state != self.now:
            async with self._changed:
                self.now = state
                self._version = self._version + 1
                self._changed.notify_all()

    async def _query_leader(self) -> overview.Report:
        from klamm.v1 import metadata_pb2 as pb

        controllers = self.controllers()
        cluster = await controllers.describe_cluster(
            pb.DescribeClusterRequest(), timeout_ms=TIMEOUT_MS
        )
        topics = await controllers.describe_topics(
            pb.DescribeTopicsRequest(page_size=TOPICS_MAX), timeout_ms=TIMEOUT_MS
        )
        if self.directory is None:  # At the start, the controllers may have known no brokers.
            servers = bootstrap_servers_of(cluster.brokers, self.brokers.security.protocol)
            self.brokers = replace(self.brokers, servers=servers)
        if self.brokers.identity != ANY_CLUSTER:
            identity = Identity(cluster.header.cluster_id, cluster.header.cluster_uid)
            self.brokers = replace(self.brokers, identity=identity)
        return overview.Report(
            cluster, grid.of_topics(topics.topics, cluster.brokers), topics.topics
        )

    def _processes(self) -> dict[str, str] | None:
        """Return running, paused or down for each node, or None if the cluster is not local."""
        if self.directory is None:
            return None
        with suppress(KlammError):
            return {node.name: node.state for node in cluster_file.read(self.directory).nodes}
        return {}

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
