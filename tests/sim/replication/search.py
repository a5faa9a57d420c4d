"""Searches the histories of one partition for one that breaks the promise of replication.

python -m tests.sim.replication.search                 all histories of up to four events
python -m tests.sim.replication.search --depth 3       fewer, in a tenth of the time
python -m tests.sim.replication.search --seed 17       a batch of long, random histories

Each history begins in a prepared state, and ends with the return of all brokers. A failed log, a
failed disk and a disk that lies count as two events, which keeps the search within its time. For
the same reason, each prepared state gets the full depth with only one version; see `depth_of`.
"""

import argparse
import sys
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import product
from random import Random
from typing import NamedTuple

from tests.sim.promise import BrokenPromiseError, Promise
from tests.sim.replication import histories
from tests.sim.replication.fingerprint import fingerprint
from tests.sim.replication.histories import KINDS, ONE, PREPARED, THREE, TWO, Event, History
from tests.sim.replication.world import Settings, World

DEPTH = 4
WIDE = ("proposing",)
"""Prepared states with so many possible events that their histories are one event shorter."""
RECOVERIES = ("catching up", "recovering", "after a blackout", "longest log down")
"""Prepared states in which the released version has lost power."""
RANDOM_LENGTHS = (15, 30, 60)
WALKS = 500
"""The number of random histories that `--seed` runs."""

SETTINGS = tuple(
    Settings(replicas, min_insync, is_released)
    for replicas, min_insync in [((ONE, TWO, THREE), 1), ((ONE, TWO, THREE), 2), ((ONE,), 1)]
    for is_released in (False, True)
)


class Finding(NamedTuple):
    """A history that breaks the promise."""

    settings: Settings
    history: History
    error: BrokenPromiseError

    def __str__(self) -> str:
        lines = [f"{self.error}. With {self.settings}:"]
        lines += [f"  {number:2}. {event}" for number, event in enumerate(self.history, 1)]
        return "\n".join([*lines, "  Then all brokers come back."])


@dataclass
class Result:
    states: int = 0
    events: int = 0
    avoidable_losses: int = 0
    """See `World.avoidable_losses`."""
    findings: dict[Promise, Finding] = field(default_factory=dict)
    """The shortest history for each part of the promise that is broken."""

    def add(self, settings: Settings, history: History, error: BrokenPromiseError) -> None:
        known = self.findings.get(error.promise)
        if known is None or len(history) < len(known.history):
            self.findings[error.promise] = Finding(settings, history, error)


def run(settings: Settings, history: History) -> BrokenPromiseError | None:
    """Run the possible events of one history, and its end. Returns how it breaks the promise."""
    try:
        histories.settle(histories.prepare(settings, history)[0])
    except BrokenPromiseError as error:
        return error
    return None


def shorten(finding: Finding) -> Finding:
    """Remove all events, and pairs of events, without which the same promise is broken."""
    length = 0
    while length != len(finding.history):
        length = len(finding.history)
        for first, second in product(reversed(range(length)), repeat=2):
            history = finding.history
            if second > first or first >= len(history):
                continue
            shorter = tuple(event for at, event in enumerate(history) if at not in (first, second))
            error = run(finding.settings, shorter)
            if error is not None and error.promise is finding.error.promise:
                finding = Finding(finding.settings, shorter, error)
    return finding


def exhaust(settings: Settings, prepared: History, depth: int, result: Result) -> None:
    """Visit all states within `depth` events of a prepared one, breadth first."""
    try:
        world, prepared = histories.prepare(settings, prepared)
    except BrokenPromiseError as error:
        result.add(settings, prepared, error)
        return
    seen = {fingerprint(world)}
    settling: set[int] = set()
    levels = [[(world, prepared)]]
    for remaining in reversed(range(depth)):
        next_level = []
        for before, history, event in _steps_to_next(levels):
            result.events += 1
            world = before.clone()
            world.avoidable_losses = 0
            try:
                histories.apply(world, event)
                if (key := fingerprint(world)) in seen:
                    continue
                seen.add(key)
                ended = world.clone() if remaining else world
                _settle(ended, settling)
            except BrokenPromiseError as error:
                result.add(settings, (*history, event), error)
                continue
            result.avoidable_losses += ended.avoidable_losses
            if remaining:
                next_level.append((world, (*history, event)))
        levels.append(next_level)
    result.states += len(seen)


def _steps_to_next(
    levels: list[list[tuple[World, History]]],
) -> Iterator[tuple[World, History, Event]]:
    """Each state of these levels, with each event whose cost takes it to the next level."""
    for distance, level in enumerate(reversed(levels), 1):
        for world, history in level:
            for event in histories.possible(world):
                if KINDS[event.name].cost == distance:
                    yield world, history, event


def _settle(world: World, settling: set[int]) -> None:
    """End a history, and add the states on its way to those that are known to settle."""
    passed = []

    def is_known(world: World) -> bool:
        passed.append(fingerprint(world))
        return passed[-1] in settling

    histories.settle(world, is_known)
    settling.update(passed)


def depth_of(settings: Settings, start: str, depth: int) -> int:
    """The full depth for the released version in RECOVERIES, and for the present one elsewhere.
    Other histories are one event shorter."""
    is_full = settings.is_released == (start in RECOVERIES) and start not in WIDE
    return depth if is_full else max(1, depth - 1)


def search_all(
    depth: int,
    starts: Collection[str] = PREPARED.keys(),
    all_settings: Iterable[Settings] = SETTINGS,
) -> Iterator[tuple[Settings, str, Result]]:
    """Exhaust the histories of each prepared state, with each of the settings."""
    for settings, start in product(all_settings, starts):
        result = Result()
        events = depth_of(settings, start, depth)
        exhaust(settings, histories.parse(PREPARED[start]), events, result)
        yield settings, start, result


def walk(seed: int, result: Result) -> None:
    """Run one long history. Each seed favors some kinds of events, and all but omits others."""
    rng = Random(seed)
    settings = rng.choice(SETTINGS)
    weights = {name: rng.choice((0.01, 1, 1, 3)) for name in KINDS}
    for rare in ("empty", "new-disk", "move"):
        weights[rare] /= 10
    for seldom in ("fail-log", "fail-disk", "forget", "upgrade"):
        weights[seldom] /= 3
    for common in ("serve", "commit", "elect"):
        weights[common] *= 3
    history = histories.parse(rng.choice(list(PREPARED.values())))
    try:
        world, history = histories.prepare(settings, history)
        for _ in range(rng.choice(RANDOM_LENGTHS)):
            events = list(histories.possible(world))
            (event,) = rng.choices(events, [weights[event.name] for event in events])
            history = (*history, event)
            result.events += 1
            histories.apply(world, event)
        histories.settle(world)
        result.avoidable_losses += world.avoidable_losses
    except BrokenPromiseError as error:
        result.add(settings, history, error)


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--depth", type=int, default=DEPTH, help=f"in events; default: {DEPTH}")
    parser.add_argument("--start", choices=PREPARED, action="append", help="default: all")
    parser.add_argument("--seed", type=int, help=f"run {WALKS} random histories instead")
    arguments = parser.parse_args()
    total = Result()
    if arguments.seed is None:
        for settings, start, result in search_all(arguments.depth, arguments.start or PREPARED):
            verdict = " BROKEN" if result.findings else ""
            print(f"{result.states:9,} states  {start}: {settings}{verdict}", flush=True)
            total.states += result.states
            total.events += result.events
            total.avoidable_losses += result.avoidable_losses
            for finding in result.findings.values():
                print(finding, flush=True)  # At once, because the whole search takes long.
                total.add(*finding)
        print(f"{total.states:,} states and {total.events:,} events, to depth {arguments.depth}.")
    else:
        for seed in range(arguments.seed, arguments.seed + WALKS):
            walk(seed, total)
        print(f"{total.events:,} events in {WALKS} histories.")
    print(f"{total.avoidable_losses:,} elections among diverged logs could have lost less.")
    for finding in total.findings.values():
        print(f"\n{shorten(finding)}")
    return 1 if total.findings else 0


if __name__ == "__main__":
    sys.exit(main())
