"""Delays and counts the fsyncs of running nodes, whether they are Python or Java.

The nodes preload the library in slow_fsync.c. Each shares a few integers with this process.
"""

import ctypes
import mmap
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.nodes import BROKERS, NODES, Checkout

NS_PER_MS = 1_000_000


class _Shared(ctypes.Structure):
    """The struct in slow_fsync.c."""

    _fields_ = tuple(
        (name, ctypes.c_int64)
        for name in ("delay_ns", "fsyncs", "longest_step_ns", "longest_fsync_in_step_ns")
    )


class Readings(NamedTuple):
    """What all brokers have done since `SlowFsync.begin`."""

    fsyncs: int
    longest_step_ms: float
    """The longest wall time between two polls of a main thread's event loop. A JVM has none."""
    longest_fsync_in_step_ms: float
    """The longest time that one such step spent in all its fsyncs together."""


class SlowFsync(Checkout):
    """Runs nodes with the library, which is built in the new directory `directory`.

    Raises:
        CalledProcessError: The C compiler failed.
    """

    def __init__(self, checkout: Path, directory: Path) -> None:
        super().__init__(checkout)
        directory.mkdir()
        self._library = directory / "slow_fsync.so"
        source = Path(__file__).with_suffix(".c")
        build = ("cc", "-O2", "-Wall", "-shared", "-fPIC", "-o", self._library, source, "-ldl")
        subprocess.run(build, check=True)
        self._shared = {node: _share(self._file(node)) for node in NODES}

    def command(self, node: int, command: Sequence[str]) -> Sequence[str]:
        variables = (f"LD_PRELOAD={self._library}", f"SLOW_FSYNC_FILE={self._file(node)}")
        return super().command(node, ("env", *variables, *command))

    def begin(self, delay_ms: float) -> None:
        """Add this time to every fsync of every node, and reset the readings."""
        for shared in self._shared.values():
            shared.delay_ns = round(delay_ms * NS_PER_MS)
            shared.fsyncs = shared.longest_step_ns = shared.longest_fsync_in_step_ns = 0

    def end(self) -> Readings:
        """Return the readings, and remove the delay."""
        brokers = [self._shared[broker] for broker in BROKERS]
        readings = Readings(
            sum(broker.fsyncs for broker in brokers),
            max(broker.longest_step_ns for broker in brokers) / NS_PER_MS,
            max(broker.longest_fsync_in_step_ns for broker in brokers) / NS_PER_MS,
        )
        self.begin(0)
        return readings

    def _file(self, node: int) -> Path:
        return self._library.with_name(str(node))


def _share(path: Path) -> _Shared:
    path.write_bytes(bytes(ctypes.sizeof(_Shared)))
    with path.open("r+b") as file:
        return _Shared.from_buffer(mmap.mmap(file.fileno(), 0))
