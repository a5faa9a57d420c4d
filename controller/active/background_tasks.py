"""Background tasks of the active controller. Logs and metrics call them periodic tasks.

    when                                                      decision
    the failure detector says that a broker is lost           FenceBroker; FenceSilentBroker if only
                                                              its heartbeats have stopped
    a broker's state has changed, or this controller is new   ContinueFailover, part by part
    the log is new and has no metadata.version                Bootstrap
    nothing written for metadata.max.idle.interval.ms         NoOp
    every leader.imbalance.check.interval.seconds             ElectLeaders: preferred leaders

Each decision runs in its own task, so a slow commit does not hold up the scheduling loop.

If the function that plans a decision raises an exception, only that task is delayed, and the
controller stays active. Such a bug is usually triggered by something in the metadata, so it would
stop the next leader too, and an operator needs a leader to repair the metadata. Carrying on is safe
because planning changes nothing: the view is immutable, and no record has been proposed yet.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from controller.active.decisions import MakeDecision, MetadataStateMachine, Result
from controller.active.failure_detector import FailureDetector
from controller.plan import brokers, elect_leaders, failover
from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.clock import Clock
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.errors import KlammError, NotControllerError
from klamm.common.ids import NEVER_MS, NodeId, Offset
from klamm.config.controller import ControllerConfig
from klamm.config.dynamic_keys import MIN_INSYNC
from klamm.directory import InitialUsers
from klamm.metadata.features import (
    METADATA_VERSION,
    METADATA_VERSION_MAX,
    TRANSACTION_VERSION,
    TRANSACTION_VERSION_MAX,
)
from klamm.metadata.records import (
    Cause,
    ClusterUidRecord,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    NoOpRecord,
    ResourceType,
    UserScramCredentialRecord,
)
from klamm.quorum_status.periodic_task import REPAIR_GUIDE, PeriodicTask
from klamm.telemetry import metrics
from klamm.telemetry.logs import RepeatedFailures, logger

_log = logger(__name__)

COMMIT_TIMEOUT_MS = 10_000
"""How long a decision waits for its commit."""

TICK_MS_MAX = 500
RETRY_MS = 20
"""How long to wait before retrying a failed decision."""

PLANNING_RETRY_MS = 5_000
"""How long to wait before retrying a task that failed in planning."""


class PlanningError(Exception):
    """A bug in planning a periodic decision. Its cause is the exception that the plan raised."""


class BackgroundTasks:
    """Schedules the active controller's background decisions. It is idle on a standby."""

    def __init__(
        self,
        metadata: MetadataStateMachine,
        detector: FailureDetector,
        config: ControllerConfig,
        clock: Clock,
        initial_users: InitialUsers = (),
    ) -> None:
        self._initial_users = initial_users
        self._metadata = metadata
        self._detector = detector
        self._idle_ms = config.metadata_max_idle_interval_ms
        self._balance_ms = 1_000 * config.leader_imbalance_check_interval_seconds
        self._imbalance_percentage = config.leader_imbalance_per_broker_percentage
        if not config.auto_leader_rebalance_enable:
            self._balance_ms = NEVER_MS
        self._min_insync = config.topic_defaults.min_insync_replicas
        self._clock = clock
        self._cause = f"Controller:{config.node_id}"
        self._failures = RepeatedFailures(_log, "a periodic controller task failed")
        self._work: dict[PeriodicTask, Callable[[], Awaitable[None]]] = {
            PeriodicTask.FENCE_BROKER: self._fence,
            PeriodicTask.CONTINUE_FAILOVER: self._continue_failover,
            PeriodicTask.ELECT_LEADERS: self._elect_preferred,
            PeriodicTask.BOOTSTRAP: self._bootstrap,
            PeriodicTask.NO_OP: self._write_no_op,
        }
        self._running: set[PeriodicTask] = set()
        self._retry_ms: dict[PeriodicTask, int] = {}
        """For each task that has failed, the earliest time of its next attempt."""
        self._failing: set[PeriodicTask] = set()
        self._retry_planning_errors = False
        self._balance_due_ms = NEVER_MS
        self.failover = failover.Progress()
        """The current failover's progress in scanning the partitions."""
        self._wake = asyncio.Event()

    @property
    def failing(self) -> list[PeriodicTask]:
        """The tasks that have failed in planning and still have work to do. Sorted by name."""
        return sorted(self._failing)

    def wake(self) -> None:
        """Make the scheduler recompute its next deadline, after a broker's state has changed."""
        self._wake.set()

    def on_leading(self, leading: bool) -> None:
        """Handle this controller becoming active (True) or a standby (False)."""
        self._retry_ms.clear()
        self._failing.clear()
        if leading:
            self.failover = failover.Progress()
            self._balance_due_ms = self._clock.monotonic_ms() + self._balance_ms
        self.wake()

    async def run(self, *, retry_planning_errors: bool) -> None:
        """Run the tasks until cancelled.

        Raises:
            PlanningError: A task failed in planning, and `retry_planning_errors` is False.
        """
        self._retry_planning_errors = retry_planning_errors
        try:
            async with asyncio.TaskGroup() as tasks:
                while True:
                    await self._run_once(tasks)
        except BaseExceptionGroup as group:
            error = group.exceptions[0]
            raise error from error.__cause__

    async def _run_once(self, tasks: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        wait_ms = self._next_due_ms() - self._clock.monotonic_ms()
        due_s = loop.time() + max(0, min(wait_ms, TICK_MS_MAX)) / 1_000
        self._wake.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(due_s):
                await self._wake.wait()
        metrics.EVENT_LOOP_LAG.set(max(0, loop.time() - due_s))
        if self._metadata.active:
            self._tick(self._clock.monotonic_ms(), tasks)

    def _next_due_ms(self) -> int:
        """The earliest time at which a task may start."""
        if not self._metadata.active:
            return NEVER_MS
        start_times = (self._start_ms(task, due_ms) for task, due_ms in self._due_times().items())
        return min(start_times)

    def _due_times(self) -> dict[PeriodicTask, int]:
        """Return when each task next has work to do, most urgent task first."""
        is_bootstrapped = METADATA_VERSION in self._metadata.pending.image.features
        has_failover = not self.failover.is_complete(self._metadata.pending)
        return {
            PeriodicTask.FENCE_BROKER: self._next_loss_ms(),
            PeriodicTask.CONTINUE_FAILOVER: 0 if has_failover else NEVER_MS,
            PeriodicTask.ELECT_LEADERS: self._balance_due_ms,
            PeriodicTask.BOOTSTRAP: NEVER_MS if is_bootstrapped else 0,
            PeriodicTask.NO_OP: self._next_no_op_ms() if is_bootstrapped else NEVER_MS,
        }

    def _start_ms(self, task: PeriodicTask, due_ms: int) -> int:
        """Return when a task may start, given that it is due at `due_ms`."""
        return NEVER_MS if task in self._running else max(due_ms, self._retry_ms.get(task, 0))

    def _next_loss_ms(self) -> int:
        """Return when the next broker will count as lost, unless we hear from it first."""
        unfenced = (
            broker for broker in self._metadata.pending.image.brokers.values() if not broker.fenced
        )
        return min(map(self._detector.lost_at_ms, unfenced), default=NEVER_MS)

    def _next_no_op_ms(self) -> int:
        """When a no-op record is due."""
        return self._metadata.last_write_ms + self._idle_ms if self._idle_ms else NEVER_MS

    def _tick(self, now_ms: int, tasks: asyncio.TaskGroup) -> None:
        for task, due_ms in self._due_times().items():
            if now_ms >= self._start_ms(task, due_ms):
                self._running.add(task)
                tasks.create_task(self._run_task(task), name=task)
            elif now_ms < due_ms and task in self._failing:
                # Its work is no longer needed, for example because the lost broker has returned.
                self._on_recovered(task)

    async def _run_task(self, task: PeriodicTask) -> None:
        try:
            await self._work[task]()
        except NotControllerError:
            return
        except PlanningError:
            if not self._retry_planning_errors:
                raise
            self._on_planning_error(task)
        except KlammError as error:
            self._retry_ms[task] = self._clock.monotonic_ms() + RETRY_MS
            self._failures.failed(task, request=task, reason=str(error))
        else:
            self._failures.succeeded(task)
            if task in self._failing:
                self._on_recovered(task)
        finally:
            self._running.discard(task)
            self.wake()

    def _on_planning_error(self, task: PeriodicTask) -> None:
        self._retry_ms[task] = self._clock.monotonic_ms() + PLANNING_RETRY_MS
        if task not in self._failing:
            self._failing.add(task)
            _log.exception(
                "a periodic task failed in planning, and will be retried until it succeeds",
                task=task,
                interval_ms=PLANNING_RETRY_MS,
                see=REPAIR_GUIDE,
            )

    def _on_recovered(self, task: PeriodicTask) -> None:
        self._failing.remove(task)
        self._retry_ms.pop(task, None)
        _log.info("a periodic task is no longer failing", task=task)

    # ── the decisions ────────────────────────────────────────────────────────────────────────

    async def _fence(self) -> None:
        """Fence all lost brokers in one decision. Heartbeats can unfence them again later."""

        def lost(view: View) -> dict[NodeId, bool]:
            """Map the id of each broker that should be fenced to whether it is disconnected."""
            registered = view.image.brokers
            ids = self._detector.lost(registered, self._clock.monotonic_ms())
            return {
                broker_id: self._detector.is_disconnected(registered[broker_id])
                for broker_id in ids
            }

        is_disconnected_by_id = lost(self._metadata.pending)

        def make_decision(view: View, _: Offset) -> Decision[None]:
            nonlocal is_disconnected_by_id
            is_disconnected_by_id = lost(view)
            decision = brokers.fence(view, tuple(is_disconnected_by_id))
            if is_disconnected_by_id:
                _log.info("fencing lost brokers", brokers=",".join(map(str, is_disconnected_by_id)))
            return decision

        request = (
            PeriodicTask.FENCE_BROKER
            if any(is_disconnected_by_id.values())
            else "FenceSilentBroker"
        )
        await self._decide(request, make_decision)
        metrics.CONTROLLER_SESSIONS_LOST.inc(sum(is_disconnected_by_id.values()))
        metrics.CONTROLLER_HEARTBEATS_TIMED_OUT.inc(
            len(is_disconnected_by_id) - sum(is_disconnected_by_id.values())
        )

    async def _continue_failover(self) -> None:
        """Decide and commit the next part of a failover, if any changes remain."""
        self.failover = await self._decide(
            PeriodicTask.CONTINUE_FAILOVER, lambda view, _: failover.next_part(view, self.failover)
        )

    async def _write_no_op(self) -> None:
        """Write a NoOp record, which shows that the quorum works and how far standbys lag."""
        await self._write(PeriodicTask.NO_OP, NoOpRecord())

    async def _elect_preferred(self) -> None:
        """Elect preferred leaders, so that brokers that were down lead their partitions again."""

        def make_decision(view: View, _: Offset) -> Decision[int]:
            unreachable = self._detector.unreachable(view.image.brokers)
            return elect_leaders.balance(view, self._imbalance_percentage, unreachable)

        moved = await self._decide(PeriodicTask.ELECT_LEADERS, make_decision)
        if moved:
            _log.info("elected preferred leaders", partitions=moved)
        pause_ms = 0 if moved == elect_leaders.BALANCE_ELECTIONS_MAX else self._balance_ms
        self._balance_due_ms = self._clock.monotonic_ms() + pause_ms

    async def _bootstrap(self) -> None:
        """Write a new cluster's first records.

        These are the feature levels, this controller's `min.insync.replicas` if it is set, the
        cluster uid, and any users from `kafka-storage format --add-scram`.
        """
        levels = (
            # This comes first, because it determines how to read the other records.
            (FORMAT_KEY, FORMAT),
            (METADATA_VERSION, METADATA_VERSION_MAX),
            (TRANSACTION_VERSION, TRANSACTION_VERSION_MAX),
        )
        configs = []
        if self._min_insync is not None:
            configs.append(ConfigRecord(ResourceType.BROKER, "", MIN_INSYNC, str(self._min_insync)))
        await self._write(
            PeriodicTask.BOOTSTRAP,
            *(FeatureLevelRecord(name=name, level=level) for name, level in levels),
            *configs,
            ClusterUidRecord(self._metadata.new_id()),
            *(UserScramCredentialRecord(*user) for user in self._initial_users),
        )

    async def _write(self, request: str, *records: MetadataRecord) -> None:
        await self._decide(request, lambda _view, _end: Decision(records, None))

    async def _decide(self, request: str, make_decision: MakeDecision[Result]) -> Result:
        def plan(view: View, end: Offset) -> Decision[Result]:
            try:
                return make_decision(view, end)
            except (AssertionError, MemoryError):
                raise  # These stop the node wherever they are raised (decision 18).
            except Exception as error:
                raise PlanningError(f"failed to plan {request}: {error!r}") from error

        cause = Cause(principal=self._cause, request=str(request))
        results, _ = await self._metadata.decide(plan, cause, COMMIT_TIMEOUT_MS, linearizable=False)
        return results
