"""A segment that is followed by another one is complete and durable.

So missing data in it always counts as damage, while the rest of a refused append must not look like
damage.
"""

import os
from pathlib import Path
from random import Random

import pytest

from klamm.common.errors import CorruptLogError, NoSpaceError
from klamm.common.ids import LOG_START, Offset
from klamm.storage.files import SystemFiles
from klamm.storage.log import Log
from klamm.storage.segment import log_path
from tests.sim.disk import SimFiles
from tests.unit.klamm.storage.logs import (
    DIRECTORY,
    REFUSE,
    SMALL,
    batch,
    everything,
    fill,
    open_log,
)

FIRST = log_path(DIRECTORY, LOG_START)


def rolled(files: SimFiles) -> tuple[list[bytes], bytes]:
    """The batches of a full first segment, and of the next one."""
    log = open_log(files, REFUSE)
    batches: list[bytes] = []
    while len(log._segments) == 1:
        batches += fill(log, [1])
    log.close()
    return batches[:-1], batches[-1]


@pytest.mark.parametrize("behind", ["empty", "zeros", "a batch", "half a batch"])
@pytest.mark.parametrize("lost", ["zeros", "cut", "half"])
def test_missing_data_at_the_end_of_a_closed_segment_counts_as_damage(
    lost: str, behind: str
) -> None:
    """Whatever the next segment has: its existence shows that the first one was durable."""
    files = SimFiles()
    first, second = rolled(files)
    whole = b"".join(first[:-1])
    last = first[-1]
    ends = {"zeros": bytes(len(last)), "cut": b"", "half": last[:30] + bytes(len(last) - 30)}
    files.replace_content(FIRST, whole + ends[lost])
    follows = {"empty": b"", "zeros": bytes(300), "a batch": second, "half a batch": second[:40]}
    files.replace_content(log_path(DIRECTORY, Offset(len(first))), follows[behind])
    for known in (None, Offset(0)):
        with pytest.raises(CorruptLogError):
            open_log(files.clone(), REFUSE, known_durable=known)
    lenient = open_log(files.clone(), SMALL)
    assert everything(lenient) == first[:-1]
    # Without a sync before the roll, an empty segment may follow an incomplete batch.
    told = [cut for cut in lenient.recovery.truncations if cut.followed_by is not None]
    assert bool(told) == (behind != "empty")
    assert all(cut.bytes_removed or cut.position == 0 for cut in lenient.recovery.truncations)


@pytest.mark.parametrize("seed", range(20))
def test_the_rest_of_a_refused_append_is_removed_before_a_roll(seed: int) -> None:
    """This is synced before another segment follows. Otherwise, the rest would look like damage."""
    files = SimFiles()
    log = open_log(files, REFUSE)
    batches = fill(log, [1] * 5)
    log.flush()
    files.capacity = sum(map(len, files.snapshot().values())) + 30
    with pytest.raises(NoSpaceError):
        log.append(batch(5, size=60))
    files.heal()
    batches.append(large(log))
    log.append(batches[-1])
    log.flush()
    files.crash(Random(seed))
    assert everything(open_log(files, REFUSE, known_durable=Offset(0))) == batches


@pytest.mark.parametrize("seed", range(20))
def test_synced_batches_of_a_refused_append_do_not_count_as_durable(seed: int) -> None:
    """An append causes a roll, which syncs its first half, and then finds no space. The append is
    undone, and the records that come in its place are not synced yet (simulator, profile
    `full`)."""
    files = SimFiles()
    log = open_log(files, REFUSE)
    batches = fill(log, [1] * 5)
    log.flush()
    more = [batch(5 + number, size=60) for number in range(20)]
    files.capacity = sum(map(len, files.snapshot().values())) + SMALL.segment_bytes
    with pytest.raises(NoSpaceError):
        log.append(b"".join(more))
    assert everything(log) == batches
    files.heal()
    log.append(more[0])
    assert log.flush() == 6
    files.crash(Random(seed))
    found = everything(open_log(files, REFUSE, known_durable=Offset(0)))
    assert found == [*batches, more[0]], "a batch was lost although it was reported as durable"


def large(log: Log) -> bytes:
    """More data than fits into a segment."""
    return batch(log.end_offset, size=400)


def test_a_refused_start_leaves_no_file_open(tmp_path: Path) -> None:
    """A start may be repeated, and a damaged log is opened again to truncate it."""
    log = Log.open(SystemFiles(), tmp_path, REFUSE)
    fill(log, [1] * 30)
    log.close()
    path = log_path(tmp_path, LOG_START)
    path.write_bytes(b"\xff" + path.read_bytes()[1:])
    before = os.listdir("/dev/fd")
    for _ in range(3):
        with pytest.raises(CorruptLogError):
            Log.open(SystemFiles(), tmp_path, REFUSE)
    assert len(os.listdir("/dev/fd")) == len(before)
