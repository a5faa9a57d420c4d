"""Keeps an unexpected error in one partition's compaction or retention from crashing the broker.

If the error interrupted a change to the log, the partition goes offline, as it would after a disk
error. Otherwise the partition keeps serving, and the work is retried later.

Such an error is a bug, and is often triggered by the partition's records or settings. If it were
fatal, it would crash every broker with a replica, again after every restart.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal, Protocol

from klamm.common.errors import StorageError
from klamm.common.ids import TopicPartition
from klamm.telemetry.logs import logger

_log = logger(__name__)

Task = Literal["compaction", "retention"]

RERAISED_ERRORS: tuple[type[Exception], ...] = (AssertionError, MemoryError, OSError, StorageError)
"""A failed assertion stops the node (decision 18), and so does running out of memory. Disk errors
are expected, and callers handle them."""


class MaintainedPartition(Protocol):
    """A partition, as this module sees it."""

    name: TopicPartition
    failed_tasks: frozenset[Task]

    def take_offline(self, reason: str) -> None: ...


class _InterruptedChangeError(Exception):
    """Wraps an error that was raised while a log was being changed."""


@contextmanager
def guarded(partition: MaintainedPartition, task: Task) -> Iterator[None]:
    """Handle unexpected errors in this task. Only the first of several in a row is logged."""
    try:
        yield
    except RERAISED_ERRORS:
        raise
    except _InterruptedChangeError as error:
        _log.exception(f"partition offline after an error in {task}", partition=partition.name)
        partition.failed_tasks |= {task}
        partition.take_offline(f"{task} failed while modifying the log: {error}")
    except Exception:
        if task not in partition.failed_tasks:
            _log.exception(f"{task} failed, will retry", partition=partition.name)
        partition.failed_tasks |= {task}
    else:
        if task in partition.failed_tasks:
            _log.info(f"{task} is working again", partition=partition.name)
            partition.failed_tasks -= {task}


@contextmanager
def changing_log() -> Iterator[None]:
    """Mark a block, within `guarded`, in which an error can leave the files and the state
    inconsistent."""
    try:
        yield
    except RERAISED_ERRORS:
        raise
    except Exception as error:
        raise _InterruptedChangeError(repr(error)) from error
