"""Allocates producer ids to brokers, in blocks of a thousand.

A controller cannot tell whether its disk was rolled back to a copy that lacks the latest
allocations. So each newly elected controller skips past any ids that might have been allocated
without its knowledge (see docs/decisions/071-producer-ids-follow-the-clock.md).
"""

from collections.abc import Callable
from dataclasses import dataclass

from controller.plan.brokers import check_epoch
from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.metadata.records import ProducerIdsRecord

BLOCK_IDS = 1_000
PRODUCER_ID_MAX = 2**63 - 1

IDS_PER_MS = 1_000
CLOCK_ID_MAX = 2**52
"""The highest id derived from the clock, reached in 2112. It keeps a clock that is far ahead from
exhausting the ids."""
RANDOM_SKIP_MAX = 2**40


@dataclass(frozen=True, slots=True)
class Block:
    first_producer_id: int
    count: int = BLOCK_IDS


def advance_to_clock(next_id: int, wall_ms: int) -> int:
    """Return the producer id that corresponds to this time, if it is above `next_id`.

    Provided that the clocks are correct, it exceeds every id allocated earlier. Returns `next_id`
    if the clock is behind or implausibly far ahead.
    """
    clock_id = wall_ms * IDS_PER_MS
    return clock_id if next_id < clock_id <= CLOCK_ID_MAX else next_id


def first_id_after_election(next_id: int, wall_ms: int, randrange: Callable[[int], int]) -> int:
    """Return the first producer id that a newly elected controller should allocate.

    Args:
        next_id: The first id that is free according to the metadata.
        randrange: Returns a random number below its argument. Used if the clock cannot be trusted.
    """
    raised_id = advance_to_clock(next_id, wall_ms)
    return raised_id if raised_id > next_id else next_id + randrange(RANDOM_SKIP_MAX)


def allocate(
    view: View, broker_id: NodeId, broker_epoch: Offset, lowest_id: int
) -> Decision[Block]:
    """Allocate a block of ids that was never allocated before.

    Args:
        lowest_id: The result of `first_id_after_election`.

    Raises:
        ApiError: BROKER_ID_NOT_REGISTERED, STALE_BROKER_EPOCH; UNKNOWN_SERVER_ERROR: there are no
            ids left.
    """
    check_epoch(view, broker_id, broker_epoch)
    first = max(view.image.next_producer_id, lowest_id)
    if first > PRODUCER_ID_MAX - BLOCK_IDS:
        raise ApiError(ErrorCode.UNKNOWN_SERVER_ERROR, "producer ids are exhausted")
    record = ProducerIdsRecord(broker_id, broker_epoch, first + BLOCK_IDS)
    return Decision((record,), Block(first))
