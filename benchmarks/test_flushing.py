"""The ratios of `flushing.py`, and the library that slows down its fsyncs."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.flushing import KAFKA, KLAMM, Turn, speed_cell
from benchmarks.flushing_loads import Producers, SingleRecords
from benchmarks.nodes import BROKERS
from benchmarks.slow_fsync import SlowFsync
from benchmarks.systems import ROOT

FLUSHES = """
import os, select, sys, threading
loop = select.epoll()
fd = os.open(sys.argv[1], os.O_RDONLY)
loop.poll(0)
for flush in (os.fsync, os.fdatasync):
    thread = threading.Thread(target=flush, args=[fd])
    thread.run() if sys.argv[2] == "loop" else (thread.start(), thread.join())
loop.poll(0)
"""


def test_a_speed_above_one_means_that_klamm_is_faster() -> None:
    rounds = 2 * [{KLAMM: Turn(10, 0, 0, 0, 0), KAFKA: Turn(40, 0, 0, 0, 0)}]
    assert speed_cell(SingleRecords.row, rounds, KAFKA) == "4.00 (4.00 to 4.00)"
    assert speed_cell(Producers.row, rounds, KAFKA) == "0.25 (0.25 to 0.25)"


@pytest.mark.process
@pytest.mark.may_skip
@pytest.mark.skipif(sys.platform != "linux" or not shutil.which("cc"), reason="needs Linux and cc")
def test_the_library_delays_fsyncs_and_notices_those_on_the_event_loop(tmp_path: Path) -> None:
    disk = SlowFsync(ROOT, tmp_path / "library")
    for where in ("loop", "thread"):
        disk.begin(delay_ms=50)
        program = (sys.executable, "-c", FLUSHES, str(tmp_path), where)
        subprocess.run(disk.command(BROKERS[0], program), check=True)
        readings = disk.end()
        assert readings.fsyncs == 2
        assert readings.longest_step_ms >= 100
        in_step_ms = readings.longest_fsync_in_step_ms
        assert in_step_ms >= 100 if where == "loop" else in_step_ms == 0
