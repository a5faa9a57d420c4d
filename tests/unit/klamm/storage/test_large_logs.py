"""What a log writes, and what it holds in memory and file descriptors, does not grow with its size.

So indexes are appended to their files and searched there, which must not change any result, also
after a power cut or with a damaged file.
"""

import errno
import os
import tracemalloc
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest

from klamm.common.errors import NoSpaceError
from klamm.common.ids import LOG_START, Epoch, Offset
from klamm.storage import segment_indexes
from klamm.storage.files import Buffer, SystemFiles
from klamm.storage.log import Log, LogConfig
from klamm.storage.open_segments import OPEN_SEGMENTS_MAX
from klamm.storage.record_batch import build_batch, peek_header
from klamm.storage.records import NewRecord
from klamm.storage.segment_indexes import SAVE_INTERVAL_RECORDS
from tests.sim.disk import PowerCutError, SimFile, SimFiles
from tests.unit.klamm.storage.logs import (
    DIRECTORY,
    NOW_MS,
    batch,
    everything,
    fill,
    offset_for_timestamp,
    open_log,
    youngest_record,
)

DENSE = LogConfig(index_interval_bytes=0)
"""Each batch but the first has an index entry."""
SEGMENTED = LogConfig(segment_bytes=3_000, index_interval_bytes=0)
INDEXES = [DIRECTORY / f"{0:020d}{suffix}" for suffix in (".index", ".timeindex")]


@pytest.fixture
def few_entries_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(segment_indexes, "INDEX_ENTRIES_KEPT", 2)


def checkpoint(log: Log) -> Offset:
    log.write_indexes()
    return log.checkpoint()


def check(log: Log, batches: list[bytes]) -> None:
    """Compare reads and searches by time with a list of batches of one record each."""
    assert everything(log) == batches
    for offset in reversed(range(len(batches))):
        assert log.read(Offset(offset), 1) == batches[offset]
    times = [peek_header(data).max_timestamp_ms for data in batches]
    for wanted in sorted(set(times))[::5]:
        found = offset_for_timestamp(log, wanted)
        assert found is not None
        assert found.offset == next(at for at, time in enumerate(times) if time >= wanted)
    youngest = youngest_record(log)
    assert (youngest and youngest.offset) == (times.index(max(times)) if times else None)


def test_a_checkpoint_writes_only_what_is_new(monkeypatch: pytest.MonkeyPatch) -> None:
    written: list[int] = []
    append = SimFile.append

    def counted(file: SimFile, data: Buffer) -> None:
        written.append(len(data))
        append(file, data)

    monkeypatch.setattr(SimFile, "append", counted)
    files = SimFiles()
    log = open_log(files, DENSE)
    for restarts in (False, False, True):
        # Up to the end of a block, because a start replaces the entries of a tail.
        fill(log, [1] * (8 * SAVE_INTERVAL_RECORDS - log.end_offset % SAVE_INTERVAL_RECORDS))
        point = checkpoint(log)
        if restarts:
            files.kill()
            log = open_log(files, DENSE, recovery_point=point)
        fill(log, [1])
        written.clear()
        checkpoint(log)
        assert written == [12, 8], "one entry for each index"


def test_a_start_after_a_crash_reads_only_the_ends_of_files(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    read: list[int] = []
    read_at = SimFile.read_at

    def counted(file: SimFile, position: int, size: int) -> bytes:
        data = read_at(file, position, size)
        read.append(len(data))
        return data

    monkeypatch.setattr(SimFile, "read_at", counted)
    files = SimFiles()
    log = open_log(files, DENSE)
    totals: list[int] = []
    for _ in range(2):
        fill(log, [1] * 1_000)
        point = checkpoint(log)
        files.kill()
        read.clear()
        log = open_log(files, DENSE, recovery_point=point)
        totals.append(sum(read))
    assert totals[1] < 1.1 * totals[0]


@pytest.mark.slow
@pytest.mark.parametrize("segment_bytes", [40_000, 10_000_000], ids=["closed", "active"])
def test_indexes_do_not_stay_in_memory(tmp_path: Path, segment_bytes: int) -> None:
    config = LogConfig(segment_bytes=segment_bytes, index_interval_bytes=0)
    count = 5_000

    def held_bytes() -> int:
        only = tracemalloc.Filter(inclusive=True, filename_pattern="*/log/index.py")
        traces = tracemalloc.take_snapshot().filter_traces([only]).traces
        return sum(trace.size for trace in traces if trace.size > 1_000)  # Only arrays of entries.

    batches = [batch(base) for base in range(count)]
    tracemalloc.start()
    try:
        log = Log.open(SystemFiles(), tmp_path, config)
        log.append(b"".join(batches))
        point = checkpoint(log)
        held = [held_bytes()]
        for clean_shutdown in (False, True):
            log.close()
            log = Log.open(
                SystemFiles(), tmp_path, config, recovery_point=point, clean_shutdown=clean_shutdown
            )
            for offset in range(0, count, 100):
                assert log.read(Offset(offset), 1) == batches[offset]
            held.append(held_bytes())
    finally:
        tracemalloc.stop()
    assert max(held) < count * (8 + 12) / 4


@pytest.mark.parametrize("start", ["none", "flushed", "tails", "scan"])
def test_few_closed_segments_are_open(tmp_path: Path, start: str) -> None:
    config = LogConfig(segment_bytes=200)
    most = 0

    def count_open() -> None:
        nonlocal most
        inodes = {(path.stat().st_dev, path.stat().st_ino) for path in tmp_path.iterdir()}
        count = 0
        for number in os.listdir("/dev/fd"):
            with suppress(OSError):  # The descriptor of the listing itself is closed.
                found = os.fstat(int(number))
                count += (found.st_dev, found.st_ino) in inodes
        most = max(most, count)

    log = Log.open(SystemFiles(), tmp_path, config)
    batches = fill(log, [1] * 30)
    point = checkpoint(log)
    flushed = log.describe_flushed()
    assert flushed is not None
    if start != "none":
        log.abandon()
        point = point if start == "tails" else LOG_START
        reopened = (
            Log.reopen(SystemFiles(), tmp_path, config, flushed) if start == "flushed" else None
        )
        log = reopened or Log.open(SystemFiles(), tmp_path, config, recovery_point=point)
    count_open()
    log.flush()
    count_open()
    check(log, batches)
    count_open()
    assert len(log.readers()) > 10
    assert most == OPEN_SEGMENTS_MAX + 1


def test_a_slice_outlives_the_descriptor_of_its_segment(tmp_path: Path) -> None:
    log = Log.open(SystemFiles(), tmp_path, LogConfig(segment_bytes=100))
    batches = fill(log, [1] * 10)
    log.flush()
    first = log.slice(LOG_START, 1, bytes_min=1)
    everything(log)
    assert bytes(first) == batches[0]


@pytest.mark.parametrize("path", [".log", ".index"])
def test_a_read_without_a_free_descriptor_can_be_repeated(path: str) -> None:
    files = SimFiles()
    log = open_log(files, SEGMENTED)
    batches = fill(log, [1] * 100)
    log.flush()
    files.fail("open", errno.EMFILE, path=path)
    with pytest.raises(NoSpaceError):
        log.read(Offset(5), 1)
    check(log, batches)


DAMAGE: dict[str, Callable[[bytes], bytes]] = {
    "empty": lambda data: b"",
    "half": lambda data: data[: len(data) // 2],
    "zeros": lambda data: bytes(len(data)),
    "ones": lambda data: b"\xff" * len(data),
    "shifted": lambda data: data[24:] + data[:24],
    "random": lambda data: Random(0).randbytes(len(data)),
}


@pytest.mark.slow
@pytest.mark.usefixtures("few_entries_kept")
@pytest.mark.parametrize("config", [DENSE, SEGMENTED], ids=["active", "closed"])
@pytest.mark.parametrize("path", INDEXES, ids=lambda path: path.suffix)
@pytest.mark.parametrize("damage", [*DAMAGE, "removed"])
@pytest.mark.parametrize("then", ["read", "append", "truncate", "restart"])
def test_an_index_file_that_is_damaged_while_in_use_changes_no_result(
    config: LogConfig, path: Path, damage: str, then: str
) -> None:
    files = SimFiles()
    log = open_log(files, config)
    batches = fill(log, [1] * 50)
    point = checkpoint(log)
    if damage == "removed":
        files.remove(path)
    else:
        files.replace_content(path, DAMAGE[damage](files.content(path)))
    if then == "append":
        batches += fill(log, [1])
        checkpoint(log)
    elif then == "restart":
        files.kill()
        log = open_log(files, config, recovery_point=point)
    elif then == "truncate":
        del batches[log.truncate_to(Offset(20)) :]
    check(log, batches)


@pytest.mark.slow
@pytest.mark.usefixtures("few_entries_kept")
@pytest.mark.parametrize("path", INDEXES, ids=lambda path: path.suffix)
@pytest.mark.parametrize("then", ["truncate", "restart"])
def test_no_flipped_bit_of_an_index_changes_a_result(path: Path, then: str) -> None:
    """The first entries are only in the file, where nothing has compared them with the log."""
    entry_bytes = 8 if path.suffix == ".index" else 12
    for bit in range(3 * 8 * entry_bytes):
        files = SimFiles()
        log = open_log(files, DENSE)
        batches = fill(log, [1] * 3)
        point = checkpoint(log)
        batches += fill(log, [1] * 4)
        checkpoint(log)
        files.damage(path, bit // 8, 1 << bit % 8)
        if then == "restart":
            files.kill()
            log = open_log(files, DENSE, recovery_point=point)
        else:
            del batches[log.truncate_to(point) :]
        check(log, batches)


@pytest.mark.slow
@pytest.mark.usefixtures("few_entries_kept")
@pytest.mark.parametrize("seed", range(60))
def test_searches_are_right_after_power_cuts_at_any_step(seed: int) -> None:
    """With timestamps out of order, so that a time index without its last entries is noticed."""
    rng = Random(seed)
    files = SimFiles()
    files.scatters = seed % 2 == 0
    config = rng.choice([DENSE, SEGMENTED])
    log = open_log(files, config)
    batches: list[bytes] = []
    point = LOG_START
    for epoch in range(6):
        files.crash_at_operation = files.operations + rng.randrange(80)
        with suppress(PowerCutError):
            while True:
                for _ in range(rng.randrange(12)):
                    timestamp = 1 + len(batches) + rng.randrange(60)
                    batches.append(batch(len(batches), epoch=epoch, timestamp=timestamp))
                    log.append(batches[-1])
                if rng.random() < 0.2:
                    end = Offset(max(0, len(batches) - rng.randrange(20)))
                    point = min(point, end)
                    del batches[log.truncate_to(end) :]
                point = checkpoint(log)
        if rng.random() < 0.7:
            files.crash(rng)
        else:
            files.kill()
        log = open_log(files, config, recovery_point=point, known_durable=point)
        assert log.end_offset >= point
        del batches[log.end_offset :]
        check(log, batches)
    assert offset_for_timestamp(log, NOW_MS + 10_000) is None


@pytest.mark.parametrize("position", [12 + 7, 12 + 11], ids=["timestamp", "offset"])
def test_a_flipped_bit_in_the_time_index_does_not_survive_a_truncation(position: int) -> None:
    """The second entry is in the middle, where nothing checks it, until it becomes the last one or
    seems to belong to a batch that is deleted."""
    files = SimFiles()
    log = Log.open(files, DIRECTORY, DENSE)
    batches = [
        build_batch(
            [NewRecord(b"x")], base_offset=Offset(at), leader_epoch=Epoch(1), timestamp_ms=time_ms
        )
        for at, time_ms in enumerate((100, 200, 300, 150, 150, 150, 150, 150, 400, 500))
    ]
    log.append(b"".join(batches))
    log.close()
    files.damage(INDEXES[1], position, 4)
    log = Log.open(files, DIRECTORY, DENSE, clean_shutdown=True)
    log.truncate_to(Offset(5))
    assert log.active_segment.indexes.max_timestamp_ms == 300
    check(log, batches[:5])
