"""The checkpoint of leader epochs confirms the epoch of each batch, without an fsync for a new
leader."""

from random import Random

import pytest

from klamm.common.ids import Epoch, Offset
from klamm.common.log.checkpoint import CorruptCheckpointError
from klamm.common.log.epoch_checkpoint import LEADER_EPOCH_CHECKPOINT, LINE_BYTES, decode, encode
from klamm.common.log.log import Log
from klamm.common.log.record_batch import build_batch
from klamm.common.log.records import NewRecord
from klamm.common.log.recovery import OBSOLETE_LINES_MAX
from tests.sim.disk import SimFiles
from tests.unit.klamm.common.log.logs import DIRECTORY

PATH = DIRECTORY / LEADER_EPOCH_CHECKPOINT
EVERYTHING = Offset(2**62)


def lines(*starts: tuple[int, int]) -> bytes:
    return encode(Offset(0), [(Epoch(epoch), Offset(offset)) for epoch, offset in starts])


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
        # It was emptied, and continued with the records of a leader that was elected uncleanly.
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
        with pytest.raises(CorruptCheckpointError):
            decode(bytes(damaged))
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
def test_a_power_failure_costs_no_flushed_batch_and_changes_no_epoch(seed: int) -> None:
    """Also if the recovery point is from before a truncation."""
    rng = Random(seed)
    files = SimFiles()
    log = Log.open(files, DIRECTORY)
    append(log, 0, 0, 1, 1)
    recovery_point = log.checkpoint()
    log.truncate_to(Offset(rng.randint(1, 4)))
    append(log, 2)
    flushed = log.flush()
    append(log, 3, 3, 4)
    files.crash(rng)
    again = Log.open(files, DIRECTORY, recovery_point=recovery_point, known_durable=recovery_point)
    assert again.end_offset >= flushed
    assert again.epochs == log.epochs.truncate(again.end_offset)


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
    assert files.content(PATH) == encode(Offset(0), log.epochs.entries)
