"""The file `quorum-bounds`, when a controller stops."""

import asyncio
import threading
from dataclasses import replace
from pathlib import Path

from controller.quorum.disk.bounds import Bounds, BoundsFile, read_bounds
from klamm.common.ids import Epoch, Offset
from klamm.storage.files import SystemFiles
from tests.deadline import DEADLINE_S

OVERLAP_S = 0.1
"""How long a write in a thread waits for the last write to overlap with it."""


class Overlapping(SystemFiles):
    """Lets a thread rename its file just before the main thread does, if both are writing."""

    def __init__(self) -> None:
        super().__init__()
        self.began, self._both_write, self._renamed = (threading.Event() for _ in range(3))

    def rename(self, source: Path, target: Path) -> None:
        if threading.current_thread() is threading.main_thread():
            self._both_write.set()
            self._renamed.wait(DEADLINE_S)
        else:
            self.began.set()
            self._both_write.wait(OVERLAP_S)
        super().rename(source, target)
        self._renamed.set()


async def test_the_last_write_waits_for_the_thread_of_a_cancelled_one(tmp_path: Path) -> None:
    files = Overlapping()
    first = Bounds(end_offset=Offset(9), epoch=Epoch(1), epoch_ceiling=Epoch(1_000))
    file = BoundsFile(files, tmp_path, first)
    writing = asyncio.create_task(file.lower_end(Offset(5)))
    await asyncio.to_thread(files.began.wait, DEADLINE_S)
    writing.cancel()
    last = replace(first, end_offset=Offset(7))
    file.write_now(last)
    assert read_bounds(files, tmp_path) == last
