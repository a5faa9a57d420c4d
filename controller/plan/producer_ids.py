"""Allocates producer ids to brokers, in blocks of a thousand.

A controller cannot tell that it runs on an older copy of its disk, which lacks the last blocks. So
each leadership skips the ids that may have been allocated without its knowledge
(docs/decisions/071-producer-ids-follow-the-clock.md).
"""

from collections.abc import Callable
from dataclasses import dataclass

from controller.plan.brokers import check_epoch
from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.common.metadata.records import ProducerIdsRecord

BLOCK_IDS = 1_000
PRODUCER_ID_MAX = 2**63 - 1

IDS_PER_MS = 1_000
CLOCK_ID_MAX = 2**52
"""Reached in the year 2112. A clock that is far ahead must not use up the ids."""
RANDOM_SKIP_MAX = 2**40


@dataclass(frozen=True, slots=True)
class Block:
    first_producer_id: int
    count: int = BLOCK_IDS


def raised_to_clock(next_id: int, wall_ms: int) -> int:
    """An id above all that were allocated before this time, if the clocks are right. It is at least
    `next_id`."""
    clock_id = wall_ms * IDS_PER_MS
    return clock_id if next_id < clock_id <= CLOCK_ID_MAX else next_id


def first_of_leadership(next_id: int, wall_ms: int, draw: Callable[[int], int]) -> int:
    """The id with which a leadership begins.

    Args:
        next_id: The first id that is free according to the metadata.
        draw: Returns a random number below its argument. Used if a clock is wrong, or has been.
    """
    raised_id = raised_to_clock(next_id, wall_ms)
    return raised_id if raised_id > next_id else next_id + draw(RANDOM_SKIP_MAX)


def allocate(
    view: View, broker_id: NodeId, broker_epoch: Offset, lowest_id: int
) -> Decision[Block]:
    """Allocate a block of ids that was never allocated before.

    Args:
        lowest_id: The result of `first_of_leadership`.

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
