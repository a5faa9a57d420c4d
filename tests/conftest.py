"""What holds for all tests."""

import ctypes
import fcntl
import gc
import os
import platform
import struct
import sys
from collections.abc import Generator, Iterator

import pytest
from hypothesis import settings

from klamm.common.collector import YOUNG_OBJECTS_MAX
from klamm.common.net import descriptors
from klamm.pytest_plugin import SHARED

# A machine that others use may stand still in the middle of an example: a property has no deadline,
# and a test that hangs has pytest's.
settings.register_profile("klamm", parent=settings(), deadline=None)
settings.load_profile("klamm")

pytest_plugins = ["tests.progress"]

TIME_SLICE_NS = 20_000_000
SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
"""The number of this system call, for which Python has no function."""


def pytest_configure(config: pytest.Config) -> None:
    """Allow the tests as many files as a node: on macOS, a process begins with 256. Collect garbage
    as rarely as a node, and give workers longer time slices."""
    descriptors.raise_limit()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    if hasattr(config, "workerinput"):
        lengthen_time_slice()


def lengthen_time_slice() -> None:
    """Let this process and its children run longer before others get their core.

    There are more workers than cores. If they take turns every few milliseconds, they evict each
    other from the processor's caches, and need a tenth more processor time. It has an effect from
    Linux 6.12 on, and errors are ignored; see sched_setattr(2).
    """
    if sys.platform == "linux" and (call := SCHED_SETATTR.get(platform.machine())):
        # Size, policy, flags, nice, priority, runtime, deadline, period.
        attributes = struct.pack("IIQiIQQQ", 48, 0, 0, os.nice(0), 0, TIME_SLICE_NS, 0, 0)
        ctypes.CDLL(None).syscall(call, 0, attributes, 0)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Let one worker at a time collect a file. In a fresh clone, the first one compiles it, and
    the others get its bytecode."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give a worker a whole file of quick tests at a time, with `--dist loadgroup`. It takes longer
    to hand out thousands one by one."""
    for item in items:
        if item.nodeid.startswith("tests/unit/") and not item.get_closest_marker("process"):
            item.add_marker(pytest.mark.xdist_group(item.nodeid.partition("::")[0]))


@pytest.fixture(scope="module", autouse=True)
def stops_shared_cluster(request: pytest.FixtureRequest) -> Iterator[None]:
    """Stop the cluster of the fixture `kafka` after each file. Idle, it needs a tenth of a core."""
    yield
    if SHARED in request.session.stash:
        request.session.stash[SHARED].close()
        del request.session.stash[SHARED]


def pytest_collection_finish() -> None:
    """Leave the thousands of tests, which stay until the end, out of garbage collections: the
    simulators collect before every run, and it took them 0.4 s each."""
    gc.collect()
    gc.freeze()
