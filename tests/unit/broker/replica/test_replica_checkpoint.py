"""Two threads write the checkpoint of high watermarks."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from broker.replica.disk.log_directory import LogDirectory
from broker.replica.loss_verdict import SavedLogState
from klamm.common.clock import SystemClock
from klamm.common.ids import Offset, TopicPartition
from klamm.storage.files import SystemFiles
from tests.deadline import DEADLINE_S


class SlowFiles(SystemFiles):
    """The first rename waits until there is a second one, or until it is clear that there is
    none."""

    def __init__(self) -> None:
        super().__init__()
        self.begun = threading.Event()
        self.second = threading.Event()
        self._first = True

    def rename(self, source: Path, target: Path) -> None:
        if self._first:
            self._first = False
            self.begun.set()
            self.second.wait(0.2)
        super().rename(source, target)
        self.second.set()


@pytest.mark.slow
def test_a_shutdown_waits_for_a_periodic_checkpoint(tmp_path: Path) -> None:
    """The task is cancelled, but its thread continues. Once, both wrote the same temporary file."""
    files = SlowFiles()
    checkpoints = LogDirectory(files, tmp_path, SystemClock()).checkpoint_files
    name = TopicPartition("orders", 0)
    periodic, final = (checkpoints.begin({name: Offset(at)}, {}, {}) for at in (5, 7))
    with ThreadPoolExecutor() as threads:
        writing = threads.submit(checkpoints.write, periodic)
        assert files.begun.wait(DEADLINE_S)
        checkpoints.write(final)
        writing.result(DEADLINE_S)
    assert checkpoints.read_high_watermarks() == {name: SavedLogState(Offset(7))}
    checkpoints.write(periodic)
    assert checkpoints.read_high_watermarks() == {name: SavedLogState(Offset(7))}, (
        "nor if that thread begins late"
    )
