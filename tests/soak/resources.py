"""Samples what each node uses, and decides whether that keeps growing. Needs Linux's /proc."""

import itertools
import os
import statistics
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from tests.soak.settings import BULK, WARM_UP_S

MB = 1_000_000
PERIODS = 4
"""The time after the warm-up is divided into this many periods of equal length."""
PERIOD_S_MIN = 60.0
"""With shorter periods, a fault or a run of the cleaner would look like a trend."""
STEEP_FACTOR = 1.5
"""Growth by this factor, from the first period to the last, is steep."""


@dataclass(frozen=True, slots=True)
class Resource:
    """Something that a node uses. It has risen between two periods if it has grown both by `amount`
    and by `share` of its level."""

    name: str
    amount: float
    share: float


MEMORY = Resource("memory in use, MB", amount=1.0, share=0.02)
"""What the node has allocated and not freed; see `heap`."""
RESIDENT = Resource("resident size, MB", amount=5.0, share=0.10)
"""This includes the allocators' free space, which has grown by 4 % in each period of a two-hour
run. It still shows leaks outside both heaps, and fragmentation that gets out of hand."""
DESCRIPTORS = Resource("descriptors", amount=3, share=0.02)
THREADS = Resource("threads", amount=3, share=0.0)
"""A pool starts a thread whenever all of its threads are busy, until it reaches its limit. So a
healthy node still gains one now and then, long after the warm-up."""
DISK = Resource("disk, MB", amount=0.3, share=0.05)
"""Without the topic `BULK`, which would hide a slow growth of everything else."""
BULK_DISK = Resource("disk of bulk, MB", amount=1.0, share=0.05)
RESOURCES = (MEMORY, RESIDENT, DESCRIPTORS, THREADS, DISK, BULK_DISK)

Series = Sequence[tuple[float, float]]
"""Samples: the seconds since the start of the run, and a value."""


def warm_up_s(run_s: float) -> float:
    """How long a node may grow. The allocator's arenas fill slowly, so the warm-up of a long run
    is as long as a period."""
    return max(WARM_UP_S, run_s / (PERIODS + 1))


def levels(series: Series, run_s: float) -> list[float]:
    """The median of each period after the warm-up. Empty if the run is too short to be judged, or
    a period has no sample."""
    start_s = warm_up_s(run_s)
    period_s = (run_s - start_s) / PERIODS
    if period_s < PERIOD_S_MIN:
        return []
    periods: list[list[float]] = [[] for _ in range(PERIODS)]
    for at_s, value in series:
        if start_s <= at_s < run_s:
            periods[int((at_s - start_s) / period_s)].append(value)
    return [statistics.median(values) for values in periods] if all(periods) else []


def keeps_growing(resource: Resource, medians: Sequence[float]) -> bool:
    """Whether a resource has risen from each period to the next, or twice and steeply, as with a
    leak that begins late. A single step is not a leak."""
    rises = sum(
        later - earlier >= max(resource.amount, resource.share * earlier)
        for earlier, later in itertools.pairwise(medians)
    )
    return rises == PERIODS - 1 or (rises >= 2 and medians[-1] >= STEEP_FACTOR * medians[0])


def of_process(pid: int | None) -> dict[Resource, float]:
    """What a process uses now; nothing if it has ended. Its resident size leaves out mapped files,
    which the kernel loads and drops as it likes."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text().splitlines()
        status = {name: value.split() for name, _, value in (line.partition(":") for line in lines)}
        kibibytes = int(status["RssAnon"][0]) + int(status["VmSwap"][0])
        return {
            RESIDENT: kibibytes * 1_024 / MB,
            DESCRIPTORS: sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir()),
            THREADS: int(status["Threads"][0]),
        }
    except (OSError, KeyError):
        return {}


def of_directory(directory: Path) -> dict[Resource, float]:
    """The disk space that the files and directories of a node take now."""
    used = {DISK: 0.0}
    for parent, _, names in os.walk(directory):
        resource = BULK_DISK if Path(parent).name.startswith(f"{BULK.name}-") else DISK
        for name in (".", *names):
            with suppress(FileNotFoundError):
                blocks = Path(parent, name).stat().st_blocks
                used[resource] = used.get(resource, 0.0) + blocks * 512 / MB
    return used
