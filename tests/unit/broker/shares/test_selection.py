"""A fetch selects the available records, and gives up only offsets that have none."""

from random import Random

import pytest

from broker.shares.deliveries import Deliveries, OffsetRun, RecordState
from broker.shares.selection import FetchBudget, LogChunk, Selection
from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import HEADER_BYTES, build_batch
from klamm.storage.records import CorruptBatchError, NewRecord

END = 60


def batch_at(offset: int, count: int = 1) -> bytes:
    records = [NewRecord(b"job")] * count
    return build_batch(records, base_offset=Offset(offset), leader_epoch=Epoch(0), timestamp_ms=1)


def test_exactly_the_batches_with_available_records_are_selected() -> None:
    batches = {(first, first + 2): batch_at(first, 3) for first in range(0, END, 3)}
    for seed in range(300):
        rng = Random(seed)
        log = [offsets for offsets in batches if rng.random() < 0.7]
        delivered = rng.sample(range(END), rng.randrange(END))
        runs = [
            OffsetRun(offset, offset, rng.choice(list(RecordState)), 1)
            for offset in delivered
            if offset
        ]
        in_use = {run.first for run in runs if run.state is not RecordState.AVAILABLE}
        room = FetchBudget(rng.randint(1, 30), rng.choice((1, 500, 5_000)), rng.randint(1, 30))
        selection = Selection(Deliveries(0, runs).available(rng.randint(1, END)), room)
        while not selection.is_complete and selection.next_offset <= log[-1][1]:
            rest = [batches[offsets] for offsets in log if offsets[1] >= selection.next_offset]
            selection.add(
                LogChunk(
                    b"".join(rest[: rng.randint(1, 4)]), lambda _: False, END, may_have_gaps=True
                )
            )
        expected = [
            (first, last)
            for first, last in log
            if first <= selection.last and not in_use.issuperset(range(first, last + 1))
        ]
        assert list(selection.batches) == expected, seed
        assert selection.last >= selection.first, seed
        assert selection.record_count < room.records + 3, seed
        assert selection.examined_batches <= room.batches, seed


@pytest.mark.parametrize(
    ("position", "bit"),
    [(7, 4), (7, 1), (0, 1), (22, 32), (HEADER_BYTES - 1, 1)],
    ids=["higher offset", "lower offset", "offset beyond the log", "control", "no records"],
)
def test_a_flipped_bit_does_not_make_the_group_skip_a_record(position: int, bit: int) -> None:
    damaged = bytearray(batch_at(1))
    damaged[position] ^= bit
    selection = Selection(Deliveries(0).available(END), FetchBudget(10, 1_000, 10))
    with pytest.raises(CorruptBatchError):
        selection.add(LogChunk(batch_at(0) + damaged, lambda _: False, END, may_have_gaps=False))
    assert (selection.last, list(selection.batches)) == (0, [(0, 0)])
