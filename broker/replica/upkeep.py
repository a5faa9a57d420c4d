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

Work = Literal["compaction", "retention"]

PASSED_ON: tuple[type[Exception], ...] = (AssertionError, MemoryError, OSError, StorageError)
"""A failed assertion stops the node (decision 18), and so does running out of memory. Disk errors
are expected, and callers handle them."""


class MaintainedPartition(Protocol):
    """A partition, as this module sees it."""

    name: TopicPartition
    failed_upkeep: frozenset[Work]

    def take_offline(self, reason: str) -> None: ...


class _InterruptedChangeError(Exception):
    """Wraps an error that was raised while a log was being changed."""


@contextmanager
def guarded(partition: MaintainedPartition, work: Work) -> Iterator[None]:
    """Handle unexpected errors in this work. Only the first of several in a row is logged."""
    try:
        yield
    except PASSED_ON:
        raise
    except _InterruptedChangeError as error:
        _log.exception(f"partition offline after an error in {work}", partition=partition.name)
        partition.failed_upkeep |= {work}
        partition.take_offline(f"{work} failed while modifying the log: {error}")
    except Exception:
        if work not in partition.failed_upkeep:
            _log.exception(f"{work} failed, will retry", partition=partition.name)
        partition.failed_upkeep |= {work}
    else:
        if work in partition.failed_upkeep:
            _log.info(f"{work} is working again", partition=partition.name)
            partition.failed_upkeep -= {work}


@contextmanager
def changing_log() -> Iterator[None]:
    """Mark a block, within `guarded`, in which an error can leave the files and the state
    inconsistent."""
    try:
        yield
    except PASSED_ON:
        raise
    except Exception as error:
        raise _InterruptedChangeError(repr(error)) from error
