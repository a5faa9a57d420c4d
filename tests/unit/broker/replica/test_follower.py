"""The effect of each kind of fetch response on a follower's log.

The follower's LOG:

    epoch      0 0 0 2 2|end offset 5
    offset     0 1 2 3 4
"""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.replica import follower
from broker.replica.follower import (
    AppendRecords,
    BackOff,
    Effect,
    FetchPosition,
    FollowerState,
    PartitionResponse,
    ReportLeader,
    StartAt,
    TruncateTo,
)
from klamm.common.errors import ErrorCode
from klamm.common.ids import NO_EPOCH, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.epochs import EpochChain

LOG = EpochChain().append(Epoch(0), 3).append(Epoch(2), 2)
STATE = FollowerState(
    leader=NodeId(1), leader_epoch=Epoch(5), partition_epoch=9, high_watermark=Offset(3)
)
POSITION = FetchPosition(
    fetch_offset=Offset(5), last_fetched_epoch=Epoch(2), current_leader_epoch=Epoch(5)
)


def at(epoch: int, offset: int) -> OffsetAndEpoch:
    return OffsetAndEpoch(epoch=Epoch(epoch), offset=Offset(offset))


def test_the_fetch_position() -> None:
    assert follower.position_of(STATE, LOG) == POSITION
    empty = follower.position_of(STATE, EpochChain())
    assert (empty.fetch_offset, empty.last_fetched_epoch) == (0, NO_EPOCH)


@pytest.mark.parametrize(
    ("answer", "effects", "high_watermark"),
    [
        # With records: the high watermark changes after the append.
        (PartitionResponse(position=POSITION, has_records=True), (AppendRecords(),), 3),
        # Without records: the leader's high watermark, up to our end offset. It does not go back.
        (PartitionResponse(position=POSITION, high_watermark=Offset(4)), (), 4),
        (PartitionResponse(position=POSITION, high_watermark=Offset(9)), (), 5),
        (PartitionResponse(position=POSITION, high_watermark=Offset(1)), (), 3),
        # The leader's epoch 2 ends earlier; it has a last epoch that we lack; it has neither.
        (PartitionResponse(position=POSITION, diverging=at(2, 4)), (TruncateTo(Offset(4)),), 3),
        (PartitionResponse(position=POSITION, diverging=at(1, 4)), (TruncateTo(Offset(3)),), 3),
        # It has our epoch, which ends where ours ends. Another fetch would get the same response.
        (
            PartitionResponse(position=POSITION, diverging=at(2, 5)),
            (BackOff(ErrorCode.UNKNOWN_LEADER_EPOCH),),
            3,
        ),
        # The leader has lost committed records, so we keep our log.
        (PartitionResponse(position=POSITION, diverging=at(0, 2)), (ReportLeader(),), 3),
        (
            PartitionResponse(
                position=POSITION, error=ErrorCode.OFFSET_OUT_OF_RANGE, log_start_offset=Offset(0)
            ),
            (ReportLeader(),),
            3,
        ),
        # Out of range: begin at the leader's log start offset.
        (
            PartitionResponse(
                position=POSITION,
                error=ErrorCode.OFFSET_OUT_OF_RANGE,
                log_start_offset=Offset(70),
            ),
            (StartAt(Offset(70)),),
            70,
        ),
        # Refused, to be tried again later.
        (
            PartitionResponse(position=POSITION, error=ErrorCode.NOT_LEADER_OR_FOLLOWER),
            (BackOff(ErrorCode.NOT_LEADER_OR_FOLLOWER),),
            3,
        ),
    ],
)
def test_fetch_responses(
    answer: PartitionResponse, effects: tuple[Effect, ...], high_watermark: int
) -> None:
    state, done = follower.on_fetch_response(STATE, answer, LOG)
    assert done == effects
    assert state.high_watermark == high_watermark


@pytest.mark.parametrize(("unclean_epoch", "given_up"), [(1, False), (2, False), (3, True)])
def test_committed_records_are_truncated_after_an_unclean_election(
    unclean_epoch: int, given_up: bool
) -> None:
    """Epoch 3 began with an unclean election, and the log has no records of it yet."""
    answer = PartitionResponse(position=POSITION, diverging=at(0, 2))
    after_election = replace(STATE, unclean_epoch=Epoch(unclean_epoch))
    state, effects = follower.on_fetch_response(after_election, answer, LOG)
    assert effects == ((TruncateTo(Offset(2)),) if given_up else (ReportLeader(),))
    assert state.high_watermark == (2 if given_up else 3)


RESTARTED = EpochChain().begin_at(at(NO_EPOCH, 20)).append(Epoch(2), 5)
"""It begins at offset 20, and does not know the epoch of the record before that."""
EMPTIED = EpochChain().begin_at(at(2, 20))


@pytest.mark.parametrize(
    ("log", "diverging", "leaders_start", "unclean_epoch", "effect"),
    [
        # The leader has other records before offset 20, or may have them.
        (RESTARTED, at(2, 10), 4, 3, StartAt(Offset(4))),
        (RESTARTED, at(1, 22), 4, 3, StartAt(Offset(4))),
        (EMPTIED, at(2, 10), 4, 3, StartAt(Offset(4))),
        (EMPTIED, at(1, 20), 20, NO_EPOCH, StartAt(Offset(20))),
        # Nobody has accepted that it lacks committed records.
        (RESTARTED, at(2, 10), 4, NO_EPOCH, ReportLeader()),
        (EMPTIED, at(1, 22), 4, NO_EPOCH, ReportLeader()),
        # It has only missed the deletion. This follower may be in sync, so it must not begin anew.
        (RESTARTED, at(2, 20), 4, NO_EPOCH, TruncateTo(Offset(20))),
        (RESTARTED, at(1, 22), 4, NO_EPOCH, TruncateTo(Offset(20))),
        (RESTARTED, at(2, 21), 4, 3, TruncateTo(Offset(21))),
    ],
)
def test_a_log_whose_first_records_are_deleted_diverges(
    log: EpochChain,
    diverging: OffsetAndEpoch,
    leaders_start: int,
    unclean_epoch: int,
    effect: Effect,
) -> None:
    state = replace(STATE, high_watermark=Offset(20), unclean_epoch=Epoch(unclean_epoch))
    answer = PartitionResponse(
        position=follower.position_of(state, log),
        diverging=diverging,
        log_start_offset=Offset(leaders_start),
    )
    assert follower.on_fetch_response(state, answer, log)[1] == (effect,)


@pytest.mark.parametrize(
    "position",
    [
        FetchPosition(
            fetch_offset=Offset(4), last_fetched_epoch=Epoch(2), current_leader_epoch=Epoch(5)
        ),
        FetchPosition(
            fetch_offset=Offset(5), last_fetched_epoch=Epoch(2), current_leader_epoch=Epoch(4)
        ),
    ],
)
def test_the_response_to_an_earlier_fetch_is_ignored(position: FetchPosition) -> None:
    answer = PartitionResponse(position=position, has_records=True)
    assert follower.on_fetch_response(STATE, answer, LOG) == (STATE, ())


chains = st.lists(st.tuples(st.integers(0, 6), st.integers(1, 4)), max_size=5).map(
    lambda runs: sorted(runs, key=lambda run: run[0])
)


def chain_of(runs: list[tuple[int, int]]) -> EpochChain:
    chain = EpochChain()
    for epoch, count in runs:
        chain = chain.append(Epoch(epoch), count)
    return chain


@given(chains, chains, chains)
def test_truncation_ends_with_a_prefix_of_the_leaders_log(
    shared: list[tuple[int, int]], mine: list[tuple[int, int]], theirs: list[tuple[int, int]]
) -> None:
    """For any two logs with a common beginning. The follower has odd epochs and the leader even
    ones, so that no epoch has two histories."""
    low = [(epoch, count) for epoch, count in shared]
    top = max((epoch for epoch, _ in low), default=0) + 1
    own = chain_of(low + [(top + 2 * epoch + 1, count) for epoch, count in mine])
    leaders = chain_of(low + [(top + 2 * epoch, count) for epoch, count in theirs])
    common = chain_of(low).end_offset
    for _ in range(20):
        end = leaders.end_of(own.end.epoch)
        if own.end.epoch < 0 or (end.epoch == own.end.epoch and end.offset >= own.end_offset):
            break
        own = own.truncate(follower.truncation_offset(own, end))
    else:
        pytest.fail("never agreed")
    assert own.end_offset == common
