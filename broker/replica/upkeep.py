"""Keeps an unexpected error in the compaction or retention of one partition from ending the broker.

    error ──▶ while the log was being changed?  no:  the partition keeps serving; tried again later
                                                yes: it goes offline, as after a disk error

Such an error is a bug, and often comes with the partition's records or settings. So it would end
each broker that has a replica, at each start.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Literal, Protocol

from klamm.common.errors import StorageError
from klamm.common.ids import TopicPartition
from klamm.common.telemetry.logs import logger

_log = logger(__name__)

Work = Literal["compaction", "retention"]

PASSED_ON: tuple[type[Exception], ...] = (AssertionError, MemoryError, OSError, StorageError)
"""A failed assertion stops the node (decision 18), and so does a lack of memory. Errors of the disk
are not unexpected: callers handle them."""


class MaintainedPartition(Protocol):
    """A partition, as this module sees it."""

    name: TopicPartition
    failed_upkeep: frozenset[Work]

    def take_offline(self, reason: str) -> None: ...


class _InterruptedChangeError(Exception):
    """Its cause was raised while a log was being changed."""


@contextmanager
def guarded(partition: MaintainedPartition, work: Work) -> Iterator[None]:
    """Handle unexpected errors of this work. Of several in a row, only the first is logged."""
    try:
        yield
    except PASSED_ON:
        raise
    except _InterruptedChangeError as error:
        _log.exception(f"partition offline after an error in {work}", partition=partition.name)
        partition.failed_upkeep |= {work}
        partition.take_offline(f"{work} has failed while it changed the log: {error}")
    except Exception:
        if work not in partition.failed_upkeep:
            _log.exception(f"{work} failed, will retry", partition=partition.name)
        partition.failed_upkeep |= {work}
    else:
        if work in partition.failed_upkeep:
            _log.info(f"{work} works again", partition=partition.name)
            partition.failed_upkeep -= {work}


@contextmanager
def changing_log() -> Iterator[None]:
    """Within `guarded`: after an error in here, files and state may no longer agree."""
    try:
        yield
    except PASSED_ON:
        raise
    except Exception as error:
        raise _InterruptedChangeError(repr(error)) from error
