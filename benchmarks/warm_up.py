"""Warms up a cluster before a steady load is measured.

A JVM compiles the code that runs often, which can take minutes on two cores. Until it has finished,
Kafka runs slower code and competes with its own compiler for the cores. So a warm-up continues
until the JIT compiler threads are quiet. Klamm has no such threads, and is warm after one window.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Protocol

from benchmarks import command, systems
from benchmarks.nodes import Nodes
from benchmarks.results import Results, Row

WINDOW_S = 10
QUIET_CORES = 0.05
"""The compilers are quiet if all of them together use less than this during a window."""
WARM_UP_S_MAX = 600
SMALL_WARM_UP_S = 1


class Processes(Protocol):
    @property
    def pids(self) -> Sequence[int]: ...


def until_warm(
    nodes: Processes, results: Results, load: str, is_small: bool, limit_s: float = WARM_UP_S_MAX
) -> Iterator[None]:
    """Yield until the cluster is warm. The body of the caller's loop applies the load.

    Args:
        nodes: The cluster, all of whose nodes are running.
        results: Gets a remark if the compilers never went quiet.
        load: The name of the load, for that remark.
        is_small: Whether to give up after one short window.
        limit_s: No further window starts after this time.
    """
    began_s = time.monotonic()
    while True:
        before_s = _compilers_s(nodes)
        window_began_s = time.monotonic()
        while time.monotonic() - window_began_s < (SMALL_WARM_UP_S if is_small else WINDOW_S):
            yield
        used_s = sum(
            cpu_s - before_s.get(thread, 0) for thread, cpu_s in _compilers_s(nodes).items()
        )
        cores = used_s / (time.monotonic() - window_began_s)
        took_s = time.monotonic() - began_s
        state = f"after {took_s:.0f} s, JIT compilers used {cores:.2f} cores"
        results.say(f"warming up: {state}")
        if cores < QUIET_CORES:
            return
        if is_small or took_s >= limit_s:
            results.remarks.append(f'{results.system} was not fully warm for "{load}": {state}.')
            return


def measure_warm(
    nodes: Nodes,
    results: Results,
    load: str,
    is_small: bool,
    one_round: Callable[[], Mapping[Row, float]],
) -> None:
    """Repeat `one_round` until the cluster is warm, and note the figures of the next rounds."""
    results.say(f"{load}…")
    for _ in until_warm(nodes, results, load, is_small):
        one_round()
    for _ in command.rounds(is_small):
        for row, value in one_round().items():
            results.note(row, value)


def _compilers_s(nodes: Processes) -> dict[int, float]:
    """Read the CPU times by thread, because a sum would drop when a JVM ends an idle compiler."""
    return {
        thread: cpu_s for pid in nodes.pids for thread, cpu_s in systems.compilers_s(pid).items()
    }
