"""Aborted transactions take little memory, and are saved and loaded in small pieces."""

import tracemalloc
from pathlib import Path

import pytest

from broker.replica import aborted_transactions
from broker.replica.aborted_transactions import AbortedTxn
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.ids import Epoch, Offset
from klamm.storage.checksummed_text import add_checksum, decode_json
from klamm.storage.log import Log
from klamm.storage.record_batch import empty_batch
from tests.sim.disk import SimFiles

COUNT = 20_000


def aborted(number: int) -> AbortedTxn:
    first = 2 * number
    return AbortedTxn(10**15 + number % 3, Offset(first), Offset(first + 1), Offset(first + 2))


def state_with(count: int) -> ProducerStateManager:
    state = ProducerStateManager()
    for number in range(count):
        state.aborted.append(aborted(number))
    return state


@pytest.fixture
def log() -> Log:
    opened = Log.open(SimFiles(), Path("/log"))
    opened.append(empty_batch(Offset(0), Offset(2 * COUNT), Epoch(1)))
    return opened


def test_a_transaction_takes_at_most_40_bytes_even_after_a_restart(log: Log) -> None:
    tracemalloc.start()
    try:
        state = state_with(COUNT)
        built_bytes, _ = tracemalloc.get_traced_memory()
        snapshot = state.snapshot(log.epochs)
        before_bytes, _ = tracemalloc.get_traced_memory()
        tracemalloc.reset_peak()
        restored = ProducerStateManager()
        restored.restore(snapshot, log.epochs, now_ms=0)
        after_bytes, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(restored.aborted) == COUNT
    assert built_bytes <= 40 * COUNT
    assert after_bytes - before_bytes <= 40 * COUNT
    assert peak_bytes - before_bytes <= 40 * COUNT + 2**20, "only one piece is held as lists"


def test_no_piece_of_a_snapshot_grows_with_the_number_of_transactions() -> None:
    assert max(map(len, state_with(COUNT).aborted.json_pieces())) < 100_000


@pytest.mark.parametrize("count", range(6))
def test_the_pieces_make_up_one_json_array(
    log: Log, count: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(aborted_transactions, "ENCODE_CHUNK_TRANSACTIONS", 2)
    monkeypatch.setattr(aborted_transactions, "DECODE_CHUNK_BYTES", 30)
    expected = [aborted(number) for number in range(count)]
    snapshot = state_with(count).snapshot(log.epochs)
    assert decode_json(snapshot)["aborted"] == [list(transaction) for transaction in expected]
    restored = ProducerStateManager()
    assert restored.restore(snapshot, log.epochs, now_ms=0) == log.end_offset
    assert list(restored.aborted) == expected


@pytest.mark.parametrize(
    "value", [b"7", b"[7]", b"[[1,2,3]]", b"[[1,2,3,0.5]]", b"[[1,2,3,%d]]" % 2**63, b"[[1,2,3,4]"]
)
def test_a_snapshot_with_invalid_transactions_is_ignored(log: Log, value: bytes) -> None:
    head, _, _ = state_with(0).snapshot(log.epochs).partition(b"[]")
    snapshot = add_checksum(head + value + b"}")
    assert ProducerStateManager().restore(snapshot, log.epochs, now_ms=0) == 0


def test_a_snapshot_ignores_changes_while_its_thread_waits(log: Log) -> None:
    state = state_with(3)
    expected = state.snapshot(log.epochs)
    encode = state.snapshot_encoder(log.epochs)
    state.forget_aborted(Offset(2))
    assert encode() == expected
