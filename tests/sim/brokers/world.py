"""A simulated world: three brokers, the controllers, clients and time."""

import asyncio
import itertools
import random
from collections.abc import Callable, Coroutine, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from typing import Any, ClassVar
from unittest import mock

from broker.control import publications
from broker.coordination.coordinated_partition import CoordinatedPartition
from broker.fetch import incremental
from broker.listener import dispatch
from broker.replica import fetcher, task_failures
from klamm.common.errors import KlammError
from klamm.common.ids import NodeId
from klamm.config.broker import BrokerConfig
from klamm.config.broker_keys import RACK_AWARE
from klamm.storage import segment_indexes
from tests.sim.brokers.broker import Obstacle, SimBroker, SimClock
from tests.sim.brokers.claims import FlushClaims
from tests.sim.brokers.controllers import LeaseHeldError, SimulatedControllers
from tests.sim.brokers.leases import LeaseChecks
from tests.sim.brokers.metadata_follower import IMMEDIATE_STEPS_MAX, SlowTimeSlices
from tests.sim.brokers.network import Network
from tests.sim.brokers.quorum import Quorum, SimController
from tests.sim.brokers.transaction_log import TransactionLog
from tests.sim.loop import NODE, SimulatedLoop
from tests.sim.threads import Threads

PARTITIONS = 2
"""Partitions of each topic."""

BROKERS = tuple(NodeId(node_id) for node_id in (1, 2, 3))

END_S = 90.0
"""Seconds after the last fault within which a scenario must reach its end."""

WAIT_S = 30.0
"""Simulated seconds within which the cluster must reach each expected state."""

JUDGE_S = 2 * END_S
"""The same with its last checks. Their clients try again for ever."""

SETTINGS = {
    "replica_selector_class": RACK_AWARE,
    "replica_lag_time_max_ms": "1000",
    "replica_fetch_wait_max_ms": "200",
    "replica_socket_timeout_ms": "1000",
    "replica_high_watermark_checkpoint_interval_ms": "500",
    "log_flush_offset_checkpoint_interval_ms": "1500",
    "log_cleaner_backoff_ms": "300",
    "log_retention_check_interval_ms": "400",
    "transaction_abort_timed_out_transaction_cleanup_interval_ms": "200",
    "klamm_controlled_shutdown_timeout_ms": "5000",
    "group_initial_rebalance_delay_ms": "0",
    "group_min_session_timeout_ms": "100",
    "group_consumer_heartbeat_interval_ms": "200",
    "group_consumer_session_timeout_ms": "1500",
    "group_share_min_heartbeat_interval_ms": "200",
    "group_share_heartbeat_interval_ms": "200",
    "group_share_min_session_timeout_ms": "1500",
    "group_share_session_timeout_ms": "1500",
    "group_share_min_record_lock_duration_ms": "1000",
    "group_share_max_delivery_count_limit": "25",
}
"""Those of all brokers, with `_` for `.`."""


class BrokersWorld:
    def __init__(self, loop: SimulatedLoop) -> None:
        self.loop = loop
        loop.is_busy = True
        self.rng: random.Random = loop.rng
        self.clock = SimClock(loop)
        self.network = Network(loop, self.rng)
        self.client_numbers = itertools.count()
        self.busy: set[str] = set()
        """The paused processes whose event loops are only blocked. For membership only."""
        self.firewall = ""
        """What happens to connections from controllers to Kafka ports: "drops" or "rejects"."""
        self.settings = dict(SETTINGS)
        self.before_exit: Callable[[SimBroker], None] = lambda _: None
        """Called when a broker's process ends, but its machine goes on."""
        self._not_begun: dict[Coroutine[Any, Any, None], None] = {}
        self.threads = Threads(loop)
        self.flush_claims = FlushClaims(self)
        self.transaction_log = TransactionLog()
        self.process_numbers = count(1)
        self.controllers = SimulatedControllers(BROKERS)
        self.leases = LeaseChecks(self)
        self.controllers.on_written = self.leases.check_all
        self.quorum = Quorum(self)
        self.brokers = {broker: SimBroker(self, broker) for broker in BROKERS}
        self.network.servers.update(self.brokers)
        self._errors: list[BaseException] = []
        self._next_id = 101

    def found(self, error: BaseException) -> None:
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        self._errors.append(error)

    def config(self, node_id: NodeId, **settings: str) -> BrokerConfig:
        return BrokerConfig.for_tests(**({"node_id": str(node_id)} | settings | self.settings))

    def connects(self, one: SimBroker | SimController, other: SimBroker | SimController) -> bool:
        """Whether both nodes respond to pings from each other."""
        for node in one, other:
            is_frozen = self.loop.is_paused(node.process) and node.process not in self.busy
            if is_frozen or not node.is_up:
                return False
        return self.network.links(one.id, other.id)

    def reaches_active(self, broker: SimBroker) -> bool:
        """Whether the broker's requests to the controllers are committed and get responses."""
        return self.quorum.commits(self.quorum.active) and self.connects(broker, self.quorum.active)

    async def operate(self, decide: Callable[[], None]) -> None:
        """Make an operator's decision, when the leases allow it. Not if no controller is active."""
        while self.quorum.commits(self.quorum.active):
            try:
                return decide()
            except LeaseHeldError:
                await asyncio.sleep(0.05)
        return None

    async def next_id(self, timeout_ms: int) -> int:
        """A new producer id."""
        return self.allocate_ids(1)

    def allocate_ids(self, count: int) -> int:
        """Return the first of this many new producer ids."""
        self._next_id += count
        return self._next_id - count

    async def run(
        self, scenario: "Scenario", faults: "Callable[[Scenario], FaultProfile]", rounds: int
    ) -> None:
        """Run a scenario with faults, and check the result.

        Raises:
            AssertionError: A check failed.
        """
        # With portions of one row, the few partitions here are a backlog for a follower.
        portion_rows = self.rng.choice((1, incremental.PORTION_PARTITIONS))
        with (
            ExitStack() as at_end,
            self.threads.installed(),
            self.flush_claims.installed(),
            self.transaction_log.installed(),
            self.leases.installed(),
            mock.patch.object(publications, "IMMEDIATE_STEPS_MAX", IMMEDIATE_STEPS_MAX),
            mock.patch.object(publications, "TimeSlices", partial(SlowTimeSlices, self)),
            mock.patch.object(incremental, "PORTION_PARTITIONS", portion_rows),
            mock.patch.object(fetcher, "PORTION_PARTITIONS", portion_rows),
            # The indexes of these small segments are searched in their files, as large ones are.
            mock.patch.object(segment_indexes, "INDEX_ENTRIES_KEPT", 1),
            mock.patch.object(task_failures, "RERAISED_ERRORS", (Exception,)),
            mock.patch.object(dispatch, "_log_bug", lambda _, error: self.found(error)),
            mock.patch.object(
                CoordinatedPartition, "isolate", lambda _, error, *__: self.found(error)
            ),
        ):
            at_end.callback(self._close_not_begun)
            # Also after a failed check, which may be just a symptom of an earlier crash.
            at_end.callback(self.check)
            for broker in self.brokers.values():
                broker.start()
            self.go_on(self.quorum.run())
            while not all(broker.incarnation for broker in self.brokers.values()):
                self.check()
                assert self.loop.time() < WAIT_S, "the brokers do not start"
                await asyncio.sleep(0.01)
            scenario.create_topics()
            scenario.start()
            fault_profiles = faults(scenario)
            for _ in range(rounds):
                await asyncio.sleep(self.rng.uniform(0.05, 1.5))
                fault_profiles.shake()
                self.check()
                scenario.check()
            fault_profiles.heal()
            try:
                async with asyncio.timeout(JUDGE_S):
                    await scenario.judge()
            except TimeoutError:
                raise AssertionError(f"the last checks do not end: {scenario.describe()}") from None

    def go_on(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine as a task. An exception in it fails the run."""
        self.loop.create_task(self.watched(work))

    def watched(self, work: Coroutine[Any, Any, None]) -> Coroutine[Any, Any, None]:
        """Wrap a coroutine, so that an exception in it fails the run."""
        self._not_begun[work] = None
        return self._watch(work)

    async def _watch(self, work: Coroutine[Any, Any, None]) -> None:
        del self._not_begun[work]
        try:
            await work
        except Exception as error:
            self.found(error)

    def _close_not_begun(self) -> None:
        """Python would warn of the work of processes that were killed before its first step."""
        for work in self._not_begun:
            work.close()

    # What must hold.

    def check(self) -> None:
        """Raise what was found so far.

        Raises:
            AssertionError.
        """
        if self._errors:
            raise AssertionError(f"{self._errors[0]!r}") from self._errors[0]


class ForgivingWorld(BrokersWorld):
    """Its clients may fail, but its brokers may not."""

    async def _watch(self, work: Coroutine[Any, Any, None]) -> None:
        if NODE.get().startswith("broker-"):
            await super()._watch(work)
            return
        del self._not_begun[work]
        with suppress(KlammError, AssertionError):
            await work


class Scenario:
    """What clients do in a world, and the checks of its outcome."""

    topics: ClassVar[Mapping[str, Mapping[str, str]]] = {}
    """Topics to create, with their configs."""

    def __init__(self, world: BrokersWorld) -> None:
        self.world = world

    def create_topics(self) -> None:
        for name, configs in self.topics.items():
            self.world.controllers.create_topic(name, PARTITIONS, configs)

    def start(self) -> None:
        """Start the clients."""

    def check(self) -> None:
        """Checks that must hold at any time.

        Raises:
            AssertionError.
        """

    async def judge(self) -> None:
        """Checks that must hold after the last fault. Waits until the clients are done.

        Raises:
            AssertionError.
        """

    def describe(self) -> str:
        return ""

    async def _until(self, what: str, condition: Callable[[], bool]) -> None:
        end_s = self.world.loop.time() + WAIT_S
        while not condition():
            self.world.check()
            assert self.world.loop.time() < end_s, f"waited until {what}: {self.describe()}"
            await asyncio.sleep(0.05)


class FaultProfile:
    """A mixture of faults. This one has none."""

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.world = scenario.world

    def shake(self) -> None:
        """Cause or end one fault."""

    def heal(self) -> None:
        """End all faults."""
        world = self.world
        world.network.loss = 0.0
        world.network.cuts.clear()
        world.quorum.is_away = False
        world.threads.stalls.clear()
        for controller in world.quorum.all:
            controller.clock_ahead_ms = 0
        for broker in world.brokers.values():
            broker.spare()
            broker.is_supervised = True
            broker.own_disk.heal()
            broker.clock.ahead_ms = 0
            if broker.is_stopping or broker.obstacle is not Obstacle.NONE:
                broker.end()
            if not broker.is_up:
                broker.start_in_any_case()
