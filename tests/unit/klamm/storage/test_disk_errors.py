"""After a disk error, the log refuses everything, and reports no data as durable that may be
lost."""

import errno
import threading
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random

import pytest

from klamm.common.errors import NoSpaceError, StorageError, UnflushedError
from klamm.common.ids import LOG_START, Offset
from klamm.storage.files import SystemFiles
from klamm.storage.log import Log, LogConfig
from klamm.storage.record_batch import iter_batches
from tests.sim.disk import PowerCutError, SimFile, SimFiles
from tests.unit.klamm.storage.logs import (
    DIRECTORY,
    NOW_MS,
    REFUSE,
    SMALL,
    batch,
    everything,
    fill,
    offset_for_timestamp,
    open_log,
)

CONFIGS = pytest.mark.parametrize("config", [SMALL, REFUSE], ids=["truncate", "refuse"])


def append(log: Log) -> None:
    log.append(batch(log.end_offset))


def roll(log: Log) -> None:
    for _ in range(10):
        append(log)


def roll_often(log: Log) -> None:
    for _ in range(30):
        roll(log)


def cut_to_one(log: Log) -> None:
    log.truncate_to(Offset(1))


def start_at_nine(log: Log) -> None:
    log.truncate_fully_and_start_at(Offset(9))


@CONFIGS
@pytest.mark.parametrize(
    ("operation", "action"),
    [
        ("append", append),
        ("open", roll),
        ("append", roll),
        ("sync", Log.flush),
        ("sync_directory", Log.flush),
        ("truncate", cut_to_one),
        ("sync", cut_to_one),
        ("remove", start_at_nine),
        ("sync_directory", start_at_nine),
        ("open", start_at_nine),
        ("sync", Log.checkpoint),
        ("sync", Log.close),
    ],
)
def test_after_an_error_the_log_refuses_all_operations(
    config: LogConfig, operation: str, action: Callable[[Log], object]
) -> None:
    files = SimFiles()
    log = open_log(files, config)
    fill(log, [1, 1])
    files.fail(operation, errno.EIO)
    with pytest.raises(StorageError, match="Input/output error"):
        action(log)
    # The disk works again, but must not be used.
    if action is not Log.close:
        for later in (append, Log.flush, Log.checkpoint, cut_to_one, start_at_nine):
            with pytest.raises(StorageError, match="Input/output error"):
                later(log)
        with pytest.raises(StorageError, match="Input/output error"):
            log.read(LOG_START, 1)
        log.close()
    files.kill()
    kept = everything(open_log(files, config))
    assert kept == [batch(at) for at in range(len(kept))]


@CONFIGS
@pytest.mark.parametrize("after", range(4))
@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE])
def test_a_new_segment_without_a_free_file_descriptor_is_refused(
    config: LogConfig, code: int, after: int
) -> None:
    """At any of the files that a roll opens. The append is refused, and nothing is lost."""
    files = SimFiles()
    log = open_log(files, config)
    fill(log, [1, 1])
    log.flush()
    files.fail("open", code, after=after, once=False)
    with pytest.raises(NoSpaceError, match="oo many open files"):
        roll_often(log)
    end = log.end_offset
    assert log.flush() == end
    with pytest.raises(NoSpaceError, match="oo many open files"):
        roll(log)
    files.kill()
    files.heal()
    again = open_log(files, config)
    assert everything(again) == [batch(at) for at in range(end)]
    fill(again, [1] * 20)
    assert everything(again) == [batch(at) for at in range(end + 20)]


@CONFIGS
@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE])
@pytest.mark.parametrize(
    ("operation", "action"),
    [("sync_directory", Log.flush), ("sync_directory", Log.checkpoint), ("open", Log.checkpoint)],
)
def test_a_sync_without_a_free_file_descriptor_can_be_repeated(
    config: LogConfig, code: int, operation: str, action: Callable[[Log], object]
) -> None:
    """This is no disk error. The next flush does everything that was left."""
    for after in range(2):
        files = SimFiles()
        log = open_log(files, config)
        fill(log, [1, 1])
        files.fail(operation, code, after=after, once=False)
        try:
            action(log)
        except UnflushedError as error:
            assert "too many open files" in str(error)  # noqa: PT017 - not all of them need so many
        append(log)
        files.heal()
        assert log.checkpoint() == 3
        files.crash(Random(1))
        assert everything(open_log(files, config)) == [batch(at) for at in range(3)]


def test_the_log_can_be_used_after_a_failed_read() -> None:
    files = SimFiles()
    log = open_log(files)
    fill(log, [1, 1])
    files.fail("read")
    with pytest.raises(StorageError, match="cannot read"):
        log.read(LOG_START, 100)
    assert everything(log) == [batch(0), batch(1)]


@pytest.mark.parametrize(("operation", "code"), [("open", errno.EMFILE), ("read", errno.EIO)])
def test_a_search_by_time_is_right_after_a_failed_one(operation: str, code: int) -> None:
    """It loads the indexes. Once, a segment then seemed to have no timestamps, and was skipped."""
    whole = SimFiles()
    log = open_log(whole)
    fill(log, [1] * 12)
    log.close()
    expected = offset_for_timestamp(open_log(whole.clone()), NOW_MS + 5)
    for after in count():
        files = whole.clone()
        log = open_log(files, clean_shutdown=True)
        files.fail(operation, code, after=after)
        try:
            offset_for_timestamp(log, NOW_MS + 5)
            break
        except StorageError:
            assert offset_for_timestamp(log, NOW_MS + 5) == expected, after
    assert after > 1


def test_an_append_to_a_full_disk_is_refused_as_a_whole() -> None:
    """At each byte of it. Nothing of the append is left on the disk, and appends succeed again when
    there is space."""
    size = len(batch(0))
    for capacity in range(size, 10 * size, 7):
        files = SimFiles(capacity=capacity)
        log = open_log(files)
        with pytest.raises(NoSpaceError, match=f"no space left for .*: {size} bytes needed"):
            roll(log)
        kept = everything(log)
        assert kept == [batch(at) for at in range(log.end_offset)]
        left = sum(len(files.content(p)) for p in files.snapshot() if p.suffix == ".log")
        assert left == size * len(kept)
        files.heal()
        end = log.end_offset
        log.append(batch(end))
        assert everything(log) == [*kept, batch(end)]
        log.flush()
        files.crash(Random(capacity))
        assert everything(open_log(files)) == [*kept, batch(end)]


def test_an_append_of_several_segments_succeeds_or_is_refused_as_a_whole() -> None:
    many = b"".join(batch(at) for at in range(1, 30))
    for capacity in range(100, 2_400, 37):
        files = SimFiles()
        log = open_log(files)
        fill(log, [1])
        files.capacity = capacity
        with pytest.raises(NoSpaceError):
            log.append(many)
        assert everything(log) == [batch(0)]
        assert [name for name in files.list(DIRECTORY) if name.endswith(".log")] == [
            "00000000000000000000.log"
        ]
        files.capacity = None
        log.append(many)
        assert everything(log) == [batch(at) for at in range(30)]
        log.close()
        assert everything(open_log(files)) == [batch(at) for at in range(30)]


@pytest.mark.parametrize("operation", ["sync", "sync_directory"])
@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_after_a_failed_sync_in_a_roll_the_log_refuses_all_operations(
    operation: str, code: int
) -> None:
    """On file systems that allocate space when pages are written back, the sync fails with ENOSPC,
    and the pages are lost. Once, the log treated this as a refused append, and reported the records
    as durable (simulator, seed 30)."""
    files = SimFiles()
    log = open_log(files, REFUSE)
    files.fail(operation, code)
    with pytest.raises(StorageError) as failed:
        roll_often(log)
    assert not isinstance(failed.value, NoSpaceError)
    with pytest.raises(StorageError):
        log.flush()


def test_no_flush_succeeds_after_a_failed_sync() -> None:
    """The next sync of the same pages would report success, although they are lost (fsyncgate)."""
    files = SimFiles()
    log = open_log(files)
    fill(log, [1])
    assert log.flush() == 1
    fill(log, [1])
    files.fail("sync")
    for _ in range(2):
        with pytest.raises(StorageError):
            log.flush()
    # The next sync reports success, although the pages are lost.
    files.open(DIRECTORY / "00000000000000000000.log").sync()
    files.crash(Random(1))
    assert everything(open_log(files)) == [batch(0)]


@CONFIGS
def test_a_log_without_indexes_is_opened_on_a_full_disk(config: LogConfig) -> None:
    """Once, it was offline, so that retention could not delete anything from it."""
    files = SimFiles()
    batches = fill(open_log(files, config), [1, 2, 1] * 8)
    files.kill()
    for path in files.snapshot():
        if path.suffix.endswith("index"):
            files.remove(path)
    files.fill(30)
    log = open_log(files, config)
    assert everything(log) == batches
    log.delete_before(Offset(20))
    assert log.log_start_offset > 0
    files.kill()
    assert everything(open_log(files, config)) == [
        one_batch for one_batch in batches if int.from_bytes(one_batch[:8]) >= log.log_start_offset
    ]


class BlockingFiles(SimFiles):
    """The sync of a log file waits until the test ends it."""

    def __init__(self) -> None:
        super().__init__()
        self.syncing = threading.Event()
        self.let_go = threading.Event()

    def step(self, operation: str, path: Path, incarnation: int | None = None) -> None:
        if operation == "sync":
            self.syncing.set()
            assert self.let_go.wait(10)
        super().step(operation, path, incarnation)


def test_appends_and_reads_continue_during_a_slow_flush() -> None:
    files = BlockingFiles()
    log = open_log(files)
    batches = fill(log, [1, 1])
    durable: list[Offset] = []
    flush = threading.Thread(target=lambda: durable.append(log.flush()))
    flush.start()
    try:
        assert files.syncing.wait(10)
        batches += fill(log, [1] * 20)  # Over several segments.
        assert everything(log) == batches
        assert durable == []
    finally:
        files.let_go.set()
        flush.join(10)
    # Later appends may be on the disk, but this is not guaranteed.
    assert durable == [2]
    assert log.flush() == 22


@pytest.mark.slow
@pytest.mark.parametrize("config", [SMALL, REFUSE], ids=["truncate", "refuse"])
@pytest.mark.parametrize("seed", range(40))
def test_crashes_lose_nothing_that_was_durable(seed: int, config: LogConfig) -> None:
    """After random operations and a power cut at any time, a prefix of the log is left, which has
    all durable records."""
    rng = Random(seed)
    files = SimFiles()
    batches: list[bytes] = []
    for life in range(6):
        log = open_log(files, config)
        kept = everything(log)
        assert kept == batches[: len(kept)]
        batches = kept
        assert log.epochs.end_offset == log.end_offset
        durable = log.flush()
        if rng.random() < 0.8:
            files.crash_at_operation = files.operations + rng.randint(0, 60)
        try:
            for _ in range(rng.randint(0, 40)):
                # The possible results of an operation are known before it begins.
                match rng.randint(0, 9):
                    case 0:
                        durable = log.flush()
                    case 1:
                        durable = log.checkpoint()
                    case 2:
                        back = rng.choice((9, 9, 200))
                        to = Offset(rng.randint(max(0, log.end_offset - back), log.end_offset))
                        durable = min(durable, to)
                        end = log.truncate_to(to)
                        batches = before(batches, end)
                        durable = min(durable, end)
                    case _:
                        batches.append(batch(log.end_offset, rng.randint(1, 3), epoch=life))
                        log.append(batches[-1])
            if rng.random() < 0.3:
                log.close()
                durable = log.end_offset
        except PowerCutError:
            pass
        files.crash(rng) if rng.random() < 0.8 else files.kill()
        log = open_log(files, config)
        assert log.end_offset >= len_offsets(before(batches, durable))
        log.abandon()


def before(batches: list[bytes], to: int) -> list[bytes]:
    return [
        one_batch for one_batch in batches if next(iter_batches(one_batch))[0].next_offset <= to
    ]


def len_offsets(batches: list[bytes]) -> int:
    return next(iter_batches(batches[-1]))[0].next_offset if batches else 0


def test_a_log_can_be_closed_or_abandoned_twice(tmp_path: Path) -> None:
    log = Log.open(SystemFiles(), tmp_path / "orders-0", SMALL)
    fill(log, [1] * 9)
    log.abandon()
    log.abandon()
    log.close()
    with pytest.raises(AssertionError, match="closed"):
        log.read(LOG_START, 1)
    # In another thread, these may begin before a topic is deleted, and end after it.
    assert log.flush() == 0, "a flush after `close` must do nothing"
    assert log.checkpoint() == 0, "nor must a checkpoint"


def test_simulated_files_cannot_be_used_after_a_crash() -> None:
    files = SimFiles()
    log = open_log(files)
    files.kill()
    with pytest.raises(StorageError, match="open before the crash"):
        append(log)
    assert isinstance(files.open(DIRECTORY / "x"), SimFile)
