"""After any truncation, the producer state is the same as if it was rebuilt from the log."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.replica import producer_state_manager
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.ids import Epoch, Offset
from klamm.storage.log import Log
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.records import NewRecord
from tests.sim.disk import SimFiles

NOW_MS = 5


def append(
    log: Log, memory: ProducerStateManager, producer_id: int, sequence: int, timestamp_ms: int = 0
) -> None:
    data = build_batch(
        [NewRecord(value=b"v")],
        base_offset=log.end_offset,
        leader_epoch=Epoch(1),
        timestamp_ms=timestamp_ms,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=sequence,
    )
    ((header, _),) = iter_batches(data)
    memory.on_appended(header, log.end_offset, NOW_MS)
    log.append(data)


@pytest.mark.slow
@given(
    st.lists(
        st.one_of(
            st.tuples(st.just("append"), st.integers(1, 3)),
            st.tuples(st.just("cut"), st.integers(1, 9)),
        ),
        max_size=40,
    ),
    st.integers(1, 4),
)
def test_the_state_equals_one_rebuilt_from_the_log(
    steps: list[tuple[str, int]], spacing: int
) -> None:
    real = producer_state_manager.SAVE_INTERVAL_BATCHES
    producer_state_manager.SAVE_INTERVAL_BATCHES = spacing
    try:
        log = Log.open(SimFiles(), Path("/log"))
        memory = ProducerStateManager()
        for number, (kind, value) in enumerate(steps):
            if kind == "append":
                append(log, memory, value, number)
            else:
                end = Offset(max(0, log.end_offset - value))
                memory = memory.truncated(end, log, NOW_MS)
                log.truncate_to(end)
            fresh = ProducerStateManager()
            fresh.replay(log, Offset(0), NOW_MS)
            assert memory.table == fresh.table
    finally:
        producer_state_manager.SAVE_INTERVAL_BATCHES = real


@pytest.mark.parametrize("timestamp_ms", [-2, -(2**63)])
def test_a_snapshot_keeps_a_negative_timestamp(timestamp_ms: int) -> None:
    log = Log.open(SimFiles(), Path("/log"))
    memory = ProducerStateManager()
    append(log, memory, 4, 0, timestamp_ms)
    restored = ProducerStateManager()
    assert restored.restore(memory.snapshot(log.epochs), log.epochs, NOW_MS) == log.end_offset
    assert restored.table[4].timestamp_ms == timestamp_ms


@pytest.mark.slow
def test_a_snapshot_is_used_only_for_its_own_log() -> None:
    log = Log.open(SimFiles(), Path("/log"))
    memory = ProducerStateManager()
    for sequence in range(7):
        append(log, memory, 4, sequence)
    data = memory.snapshot(log.epochs)
    restored = ProducerStateManager()
    assert restored.restore(data, log.epochs, NOW_MS) == 7
    assert restored.table == memory.table
    for damaged in (b"", b"{", b"[]", b"{}", data[:-5], data.replace(b"epoch", b"xpoch")):
        assert ProducerStateManager().restore(damaged, log.epochs, NOW_MS) == 0
    append(log, memory, 4, 7)
    assert restored.restore(data, log.epochs, NOW_MS) == 7, "later records must be replayed"
    shorter = log.epochs.truncate(Offset(5))
    assert restored.restore(data, shorter, NOW_MS) == 0
    assert restored.restore(data, shorter.append(Epoch(2), 9), NOW_MS) == 0, (
        "the snapshot belongs to another history"
    )
