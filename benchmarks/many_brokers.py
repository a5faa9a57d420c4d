"""How many stub brokers the controllers carry, with and without `klamm.fast.failover.enable`.

    python -m benchmarks.many_brokers
    python -m benchmarks.many_brokers 450 475 500 --fast-failover false

The cluster is that of `scale.py`, without partitions, and with the default session timeout. Every
broker sends heartbeats and follows the metadata log. Brokers are added in steps, until the
controllers no longer carry them. They carry them if

- there is no election, and no broker is fenced,
- every broker keeps up with the metadata log,
- no change of the metadata takes more than a second, and
- brokers get responses to at least three quarters of the heartbeats that are due.

All stub brokers run in this one process. If it takes nearly a core, or all processes together
take the whole machine, then the controllers could carry more on machines of their own.
"""

import asyncio
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from benchmarks import command, systems
from benchmarks.results import markdown_table
from benchmarks.scale import Run
from benchmarks.scale_quorums import Klamm, KlammWithoutPings

KINDS = {"true": Klamm, "false": KlammWithoutPings}
"""By the value of klamm.fast.failover.enable, as are the numbers of brokers in STEPS."""
STEPS = {
    "true": [100, 150, 200, 250, 300, 400, 500, 600],
    "false": [200, 300, 400, 500, 600],
}
SMALL_STEPS = [5]
SETTING_S_MAX = 400
"""The time limit for all steps with one setting."""
FIRST_BROKER_ID = 100
JOINING_AT_ONCE = 10
SESSION_TIMEOUT_MS = 9_000
"""The default of broker.session.timeout.ms."""
JOIN_DEADLINE_S = 20.0
CATCH_UP_S = 2.0
WINDOW_S = 6.0
CHANGE_PAUSE_S = 0.5
CHANGE_MAX_S = 1.0
HEARTBEAT_SHARE_MIN = 0.75
HEAD = (
    "brokers",
    "cores: active controller",
    "other controllers",
    "stub brokers",
    "heartbeats",
    "a change: median",
    "slowest",
    "carried",
)


@dataclass(frozen=True)
class Step:
    """What was seen with one number of brokers."""

    brokers: int
    active_cores: float
    standby_cores: float
    stub_cores: float
    heartbeat_share: float
    changes_s: list[float]
    elections: int
    fencings: int
    lagging: int

    def problem(self) -> str | None:
        """Why these brokers are too many. None if the controllers carry them."""
        if self.elections:
            return "an election"
        if self.fencings:
            return f"{self.fencings} brokers fenced"
        if self.lagging:
            return f"{self.lagging} brokers lag behind the log"
        if max(self.changes_s) > CHANGE_MAX_S:
            return "a slow change"
        if self.heartbeat_share < HEARTBEAT_SHARE_MIN:
            return "late heartbeats"
        return None

    def cells(self) -> list[str]:
        problem = self.problem()
        return [
            f"{self.brokers:,}",
            f"{self.active_cores:.2f}",
            f"{self.standby_cores:.2f}",
            f"{self.stub_cores:.2f}",
            f"{100 * self.heartbeat_share:.0f} %",
            f"{statistics.median(self.changes_s):.3f} s",
            f"{max(self.changes_s):.3f} s",
            f"no: {problem}" if problem else "yes",
        ]


class GrowingRun(Run):
    """A cluster that gets more and more brokers."""

    def __init__(self, quorum: Klamm) -> None:
        super().__init__(quorum)
        self._klamm = quorum
        quorum.shares_connections = False

    async def grow(self, counts: list[int], steps: list[Step]) -> None:
        """Append a step for each number of brokers, up to the first that is too large."""
        self._quorum.start()
        await self._add_broker(FIRST_BROKER_ID, follows=False)  # Waits for the controllers' start.
        for count in counts:
            await self._add_brokers(count)
            # Only now, or each registration would be sent to all brokers, which takes minutes.
            async with asyncio.TaskGroup() as tasks:
                followers = [tasks.create_task(self._follow(broker)) for broker in self.brokers]
                await asyncio.sleep(CATCH_UP_S)
                steps.append(await self._observe())
                for follower in followers:
                    follower.cancel()
            print(f"{self._quorum.NAME}: {' | '.join(steps[-1].cells())}", file=sys.stderr)
            if steps[-1].problem():
                return

    async def _add_brokers(self, count: int) -> None:
        """Add brokers until there are `count`.

        Raises:
            TimeoutError: Some cannot join.
        """
        while len(self.brokers) < count:
            first_id = FIRST_BROKER_ID + len(self.brokers)
            joining = min(JOINING_AT_ONCE, count - len(self.brokers))
            async with asyncio.timeout(JOIN_DEADLINE_S), asyncio.TaskGroup() as tasks:
                for broker_id in range(first_id, first_id + joining):
                    tasks.create_task(self._add_broker(broker_id, follows=False))

    async def _observe(self) -> Step:
        log_end = await self._klamm.high_watermark()
        active_pid = self._quorum.servers[self._quorum.active].process.pid
        began_s = time.monotonic()
        active_before_s = systems.cpu_s(active_pid)
        all_before_s = self._cpu_s()
        stub_before_s = time.process_time()
        heartbeats_before = self._heartbeat_count
        changes_s = []
        while time.monotonic() < began_s + WINDOW_S:
            changes_s.append(await self._small_change())
            await asyncio.sleep(CHANGE_PAUSE_S)
        took_s = time.monotonic() - began_s
        active_cores = (systems.cpu_s(active_pid) - active_before_s) / took_s
        heartbeats_due = len(self.brokers) * took_s / self._quorum.HEARTBEAT_S
        return Step(
            brokers=len(self.brokers),
            active_cores=active_cores,
            standby_cores=(self._cpu_s() - all_before_s) / took_s - active_cores,
            stub_cores=(time.process_time() - stub_before_s) / took_s,
            heartbeat_share=(self._heartbeat_count - heartbeats_before) / heartbeats_due,
            changes_s=changes_s,
            elections=max(0, len(self._epochs) - 1),
            fencings=len(self._wrongly_fenced),
            lagging=sum(broker.log_end[0] < log_end for broker in self.brokers),
        )


async def measure(kind: type[Klamm], counts: list[int]) -> str:
    """Returns a table of the steps, and the conclusion."""
    steps: list[Step] = []
    end_s = time.monotonic() + SETTING_S_MAX
    with tempfile.TemporaryDirectory(prefix="many-brokers-") as directory:
        run = GrowingRun(kind(Path(directory), SESSION_TIMEOUT_MS))
        try:
            await asyncio.wait_for(run.grow(counts, steps), SETTING_S_MAX)
        except TimeoutError:
            if not steps or time.monotonic() >= end_s:
                raise
            active = sum(not broker.is_fenced for broker in run.brokers)
            ending = f"no more could join when {active:,} had joined"
        else:
            ending = f"not {steps[-1].brokers:,}" if steps[-1].problem() else "no more were tried"
        finally:
            run.close()
    # Their attempts to reconnect would take CPU time from the next measurement.
    for broker in run.brokers:
        for channel in broker.channels.values():
            await channel.close()
    carried = max((step.brokers for step in steps if not step.problem()), default=0)
    table = markdown_table(HEAD, (step.cells() for step in steps))
    return f"{table}\n\nThe quorum carried {carried:,} brokers; {ending}."


async def measure_all(settings: list[str], counts: list[int]) -> list[str]:
    """Print a table for each setting, and return the problems.

    All settings use one event loop, because gRPC keeps calling back into the first one.
    """
    problems = []
    for setting in settings:
        name = f"klamm.fast.failover.enable={setting}"
        try:
            report = await measure(KINDS[setting], counts or STEPS[setting])
        except TimeoutError:
            problems.append(f"{name}: timed out before the limit was found")
        else:
            command.print_table(f"With `{name}`:\n\n{report}")
    return problems


def main() -> int:
    parser = command.new_parser(__doc__, with_kafka=False)
    add = parser.add_argument
    add("brokers", type=int, nargs="*", help="the steps; the default depends on the setting")
    add("--fast-failover", choices=KINDS, help="default: true, and then false")
    options = command.prepare(parser)
    if any(count < 3 for count in options.brokers):
        parser.error(f"each step must have at least 3 brokers, got {min(options.brokers)}")
    settings = [options.fast_failover] if options.fast_failover else list(KINDS)
    counts = sorted(options.brokers) or (SMALL_STEPS if options.small else [])
    return command.conclude(asyncio.run(measure_all(settings, counts)))


if __name__ == "__main__":
    sys.exit(main())
