"""A roll fails at any step, because the disk is full or there is no free file descriptor. Nothing
is left of the append and of the new segment, and no durable record is lost."""

import errno
from collections.abc import Iterator
from random import Random

import pytest

from klamm.common.errors import NoSpaceError, StorageError
from klamm.storage.log import Log, LogConfig
from tests.sim.disk import OPERATIONS, SimFiles
from tests.unit.klamm.storage.logs import (
    DIRECTORY,
    REFUSE,
    SMALL,
    batch,
    everything,
    fill,
    open_log,
)

WRITES = tuple(operation for operation in OPERATIONS if operation != "read")
OPENS = ("open", "sync_directory")
STEPS_MAX = 40
"""More than the number of operations of one kind in an append that creates three segments."""

ALL = pytest.mark.parametrize(
    ("config", "code", "operation", "once", "count"),
    [
        pytest.param(*case, once, count, id=f"{name}-{case[1]}-{case[2]}-{once}-{count}")
        for name, config in (("truncate", SMALL), ("refuse", REFUSE))
        for case in [
            *((config, errno.ENOSPC, operation) for operation in WRITES),
            *((config, errno.EMFILE, operation) for operation in OPENS),
        ]
        for once in (True, False)
        for count in (1, 20)
    ],
)


def full_segment(config: LogConfig) -> int:
    """The first segment has this number of batches when it is full."""
    log = open_log(SimFiles(), config)
    while len(log._segments) == 1:
        fill(log, [1])
    return log.end_offset - 1


def after_refused_rolls(
    config: LogConfig, code: int, operation: str, count: int, *, once: bool
) -> Iterator[tuple[SimFiles, Log, list[bytes], bool]]:
    """Logs in which an append of `count` batches, which needs a new segment, was refused at each of
    its steps; their content before; and whether they accept further appends."""
    size = full_segment(config)
    more = b"".join(batch(at) for at in range(size, size + count))
    for after in range(STEPS_MAX):
        files = SimFiles()
        log = open_log(files, config)
        batches = fill(log, [1] * (size - 2))
        log.flush()
        batches += fill(log, [1, 1])
        files.fail(operation, code, after=after, once=once)
        try:
            log.append(more)
        except NoSpaceError:
            files.heal()
            yield files, log, batches, True
        except StorageError:
            files.heal()
            yield files, log, batches, False
        else:
            return
    raise AssertionError("the append never got through")


@pytest.mark.slow
@ALL
def test_a_log_can_be_used_after_a_refused_roll(
    config: LogConfig, code: int, operation: str, once: bool, count: int
) -> None:
    for files, log, batches, goes_on in after_refused_rolls(
        config, code, operation, count, once=once
    ):
        # Removing a segment opens its directory, after a file was closed.
        assert goes_on or code == errno.ENOSPC or (operation != "open" and not once)
        if not goes_on:
            with pytest.raises(StorageError):
                log.flush()
            continue
        assert everything(log) == batches
        assert segments(files) == 1
        batches += fill(log, [1] * 30)
        assert log.flush() == len(batches)
        files.crash(Random(1))
        assert everything(open_log(files, config)) == batches


@pytest.mark.slow
@ALL
@pytest.mark.parametrize("seed", range(2))
def test_a_restart_after_a_refused_roll_finds_no_part_of_it(
    config: LogConfig, code: int, operation: str, once: bool, count: int, seed: int
) -> None:
    """The process or the machine crashes. All durable records are left, and no other segments."""
    for files, _, batches, _ in after_refused_rolls(config, code, operation, count, once=once):
        if seed == 0:
            files.kill()
        else:
            files.crash(Random(seed))
        log = open_log(files, config)
        kept = everything(log)
        assert len(kept) >= len(batches) - 2
        assert kept[: len(batches)] == batches[: len(kept)]
        assert not log.recovery.truncations or seed, (
            "the end of a process must leave no incomplete batch"
        )
        if seed == 0:
            assert len(kept) >= len(batches)
        kept += fill(log, [1] * 30)
        assert everything(log) == kept
        log.close()
        again = open_log(files, config, clean_shutdown=True)
        assert everything(again) == kept


def segments(files: SimFiles) -> int:
    return sum(name.endswith(".log") for name in files.list(DIRECTORY))
