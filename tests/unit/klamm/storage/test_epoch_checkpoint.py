"""The checkpoint of leader epochs confirms the epoch of each batch, without an fsync for a new
leader, and keeps the epoch before the log's start."""

from collections.abc import Callable
from contextlib import suppress
from random import Random

import pytest

from klamm.common.ids import NO_EPOCH, Epoch, Offset, OffsetAndEpoch
from klamm.storage.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT, LINE_BYTES, decode, encode
from klamm.storage.epochs import NOTHING_BEFORE
from klamm.storage.log import Log, LogConfig
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.storage.recovery import OBSOLETE_LINES_MAX
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.klamm.storage.logs import DIRECTORY

PATH = DIRECTORY / LEADER_EPOCH_CHECKPOINT
EVERYTHING = Offset(2**62)
ONE_BATCH_A_SEGMENT = LogConfig(segment_bytes=100)


def lines(*starts: tuple[int, int]) -> bytes:
    return encode(NOTHING_BEFORE, [(Epoch(epoch), Offset(offset)) for epoch, offset in starts])


def append(log: Log, *epochs: int) -> None:
    for epoch in epochs:
        records = [NewRecord(key=None, value=b"%d" % epoch)]
        at = log.end_offset
        log.append(build_batch(records, base_offset=at, leader_epoch=Epoch(epoch), timestamp_ms=0))


@pytest.mark.parametrize(
    ("written", "read"),
    [
        ([(0, 0), (2, 5)], [(0, 0), (2, 5)]),
        # Each process writes the epoch of its first batch.
        ([(0, 0), (0, 3)], [(0, 0)]),
        # The log was truncated in between.
        ([(0, 0), (2, 5), (3, 5)], [(0, 0), (3, 5)]),
        ([(0, 0), (2, 5), (3, 9), (0, 4)], [(0, 0)]),
        # Epochs ascend, whatever the file has.
        ([(3, 0), (2, 100)], [(2, 100)]),
    ],
)
def test_later_lines_replace_earlier_ones(
    written: list[tuple[int, int]], read: list[tuple[int, int]]
) -> None:
    assert list(decode(lines(*written)).starts) == read


def test_every_flipped_bit_is_detected_and_every_unfinished_line_ignored() -> None:
    data = lines((0, 0), (2, 5))
    for bit in range(8 * len(data)):
        damaged = bytearray(data)
        damaged[bit // 8] ^= 1 << bit % 8
        assert decode(bytes(damaged)).is_damaged
    for missing in range(1, LINE_BYTES + 1):
        assert list(decode(data[:-missing]).starts) == [(0, 0)]


def test_a_new_epoch_needs_no_fsync() -> None:
    files = SimFiles()
    log = Log.open(files, DIRECTORY)
    append(log, 0)
    log.checkpoint()
    for operation in ("sync", "sync_directory", "rename"):
        files.fail(operation, once=False)
    append(log, 1, 2)
    files.kill()
    assert list(decode(files.content(PATH)).starts) == [(0, 0), (1, 1), (2, 2)]


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.parametrize("is_lowered", [True, False])
def test_a_power_failure_costs_no_flushed_batch_and_changes_no_epoch(
    seed: int, is_lowered: bool
) -> None:
    """Also if the recovery point is beyond the log's end, as after a start with a full disk."""
    rng = Random(seed)
    files = SimFiles()
    log = Log.open(files, DIRECTORY)
    append(log, 0, 0, 1, 1)
    recovery_point = log.checkpoint()
    end_offset = log.truncate_to(Offset(rng.randint(1, 4)))
    if is_lowered:
        recovery_point = end_offset
    else:
        log.abandon()
        log = Log.open(files, DIRECTORY, recovery_point=recovery_point)
    append(log, 2)
    flushed = log.flush()
    append(log, 3, 3, 4)
    files.crash(rng)
    again = Log.open(files, DIRECTORY, recovery_point=recovery_point, known_durable=recovery_point)
    assert again.end_offset >= flushed
    assert again.epochs == log.epochs.truncate(again.end_offset)


@pytest.mark.parametrize("content", [b"", bytes(LINE_BYTES)], ids=["empty", "damaged"])
@pytest.mark.parametrize("deleted", range(6))
@pytest.mark.parametrize("seed", range(5))
def test_a_checkpoint_that_a_full_disk_left_unrepaired_costs_no_batch_and_no_epoch(
    content: bytes, deleted: int, seed: int
) -> None:
    files = SimFiles()
    log = Log.open(files, DIRECTORY, ONE_BATCH_A_SEGMENT)
    append(log, 0, 1, 1)
    log.abandon()
    files.replace_content(PATH, content)
    files.write_back()
    files.fill(0)
    log = Log.open(files, DIRECTORY, ONE_BATCH_A_SEGMENT)
    assert files.content(PATH) == content
    files.heal()
    append(log, 1, 2, 3)
    delete_before(log, deleted)
    flushed = log.checkpoint()
    append(log, 4)
    files.crash(Random(seed))
    again = Log.open(files, DIRECTORY, recovery_point=flushed, known_durable=flushed)
    assert again.end_offset >= flushed
    assert again.damaged_from is None
    assert again.epochs.entries == log.epochs.truncate(again.end_offset).entries


def test_a_checkpoint_that_lacks_an_epoch_deletes_nothing() -> None:
    """The log counts as damaged, however many batches disagree with the checkpoint."""
    files = SimFiles()
    log = Log.open(files, DIRECTORY)
    append(log, 0, *[1] * 150)
    log.abandon()
    files.replace_content(PATH, lines((0, 0)))
    again = Log.open(files, DIRECTORY, known_durable=EVERYTHING)
    assert (again.end_offset, again.damaged_from) == (151, 0)


def test_obsolete_lines_are_removed_at_the_next_start() -> None:
    files = SimFiles()
    log = Log.open(files, DIRECTORY)
    append(log, 0)
    for epoch in range(1, OBSOLETE_LINES_MAX + 3):
        log.truncate_to(Offset(1))
        append(log, epoch)
    log.close()
    again = Log.open(files, DIRECTORY, clean_shutdown=True)
    assert again.epochs == log.epochs
    assert files.content(PATH) == encode(NOTHING_BEFORE, log.epochs.entries)


# The epoch before the log's start.


def delete_before(log: Log, offset: int) -> None:
    """As a broker's retention does."""
    if offset == log.end_offset:
        log.roll()
    log.detach_before(Offset(offset))
    log.checkpoint()
    log.remove_detached()
    log.files.sync_directory(DIRECTORY)


def log_beginning_at_3(files: SimFiles) -> Log:
    log = Log.open(files, DIRECTORY, ONE_BATCH_A_SEGMENT)
    append(log, 0, 1, 2, 4, 4)
    delete_before(log, 3)
    return log


def reset_to(offset: int) -> Callable[[Log], None]:
    return lambda log: log.truncate_fully_and_start_at(Offset(offset))


@pytest.mark.parametrize("is_full", [False, True])
@pytest.mark.parametrize(
    ("change", "epoch", "offset"),
    [
        pytest.param(lambda log: None, 2, 3, id="some records are deleted"),
        pytest.param(lambda log: log.truncate_to(3), 2, 3, id="truncated to the start"),
        pytest.param(lambda log: log.truncate_to(2), NO_EPOCH, 3, id="truncated below the start"),
        pytest.param(reset_to(2), NO_EPOCH, 2, id="reset to an earlier offset"),
        pytest.param(reset_to(3), NO_EPOCH, 3, id="reset to the same offset"),
        pytest.param(reset_to(9), NO_EPOCH, 9, id="reset to a later offset"),
    ],
)
def test_the_epoch_before_the_start_is_kept_or_unknown(
    change: Callable[[Log], None], epoch: Epoch, offset: Offset, is_full: bool
) -> None:
    files = SimFiles()
    log = log_beginning_at_3(files)
    if is_full:
        files.capacity = 0  # Not even what the change frees can be used.
    change(log)
    assert log.epochs.start == OffsetAndEpoch(epoch, offset)
    files.capacity = None
    log.close()
    for _ in range(2):  # A start may write the file anew.
        assert Log.open(files, DIRECTORY).epochs == log.epochs


def test_the_epoch_before_the_start_is_kept_when_obsolete_lines_are_removed() -> None:
    files = SimFiles()
    log = Log.open(files, DIRECTORY, ONE_BATCH_A_SEGMENT)
    append(log, *range(OBSOLETE_LINES_MAX + 1))
    delete_before(log, log.end_offset)
    for _ in range(2):
        assert Log.open(files, DIRECTORY).epochs.last_epoch == OBSOLETE_LINES_MAX
    assert len(files.content(PATH)) == 2 * LINE_BYTES


def test_a_damaged_line_never_changes_the_epoch_before_the_start() -> None:
    files = SimFiles()
    log = log_beginning_at_3(files)
    append(log, 5)
    log.close()
    found = []
    for position in range(0, len(files.content(PATH)), LINE_BYTES):
        damaged = files.clone()
        damaged.damage(PATH, position, 1)
        found.append(Log.open(damaged, DIRECTORY).epochs.start.epoch)
    assert found == [NO_EPOCH] * 5 + [2]  # Only the last line is after the `start` line.


def test_the_epoch_before_lost_segments_is_unknown() -> None:
    """Their lines may be lost, too."""
    files = SimFiles()
    log = log_beginning_at_3(files)
    log.close()
    files.remove(DIRECTORY / f"{3:020}.log")
    for _ in range(2):
        again = Log.open(files, DIRECTORY)
        assert again.epochs.start == OffsetAndEpoch(NO_EPOCH, Offset(4))
        again.close()


@pytest.mark.parametrize("seed", range(30))
def test_power_failures_neither_lose_nor_change_the_epoch_before_the_start(seed: int) -> None:
    rng = Random(seed)
    files = SimFiles()
    files.scatters = seed % 2 == 1
    log = Log.open(files, DIRECTORY, ONE_BATCH_A_SEGMENT)
    past: dict[int, int] = {}  # The epoch of each offset that the log has had since its last reset.
    for epoch in range(40):
        change = rng.choice(("append", "append", "delete", "truncate", "reset"))
        offset = Offset(rng.randint(log.log_start_offset, log.end_offset))
        files.crash_at_operation = files.operations + rng.randrange(60)
        with suppress(PowerCutError):
            if change == "append":
                past |= dict.fromkeys((log.end_offset, log.end_offset + 1), epoch)
                append(log, epoch, epoch)
            elif change == "delete":
                delete_before(log, offset)
            elif change == "truncate":
                log.truncate_to(offset)
            else:
                log.truncate_fully_and_start_at(Offset(rng.randrange(6)))
                past = {}
            if rng.random() < 0.6:
                continue
        files.crash(rng)
        log = Log.open(files, DIRECTORY, ONE_BATCH_A_SEGMENT, known_durable=Offset(0))
        if change == "reset" and log.epochs.last_epoch == NO_EPOCH:  # It had come far enough.
            past = {}
        assert log.epochs.start.epoch == past.get(log.log_start_offset - 1, NO_EPOCH)
