"""Compaction keeps the last record of each key at its offset, and leaves no gap between batches."""

import tracemalloc
from random import Random
from typing import Any

import pytest

from klamm.common.ids import Epoch, Offset
from klamm.storage.cleaner import DIGEST_BYTES, Cleaner, LatestOffsets, _digest, _never_aborted
from klamm.storage.compression import Compression
from klamm.storage.record_batch import (
    build_batch,
    iter_batches,
    peek_header,
    read_records,
    verify_checksum,
    with_records,
)
from klamm.storage.records import ControlType, NewRecord, Record, control_key

DAY_MS = 86_400_000
NOW_MS = 1_700_000_000_000
KEYS = b"abcdefgh"


def batch(
    base: int,
    text: str,
    epoch: int = 0,
    producer_id: int = -1,
    compression: Compression = Compression.NONE,
) -> bytes:
    """A batch from a text such as "a1 b-": key a gets the value 1, and key b is deleted."""
    records = [
        NewRecord(key=word[:1].encode(), value=None if word[1] == "-" else word[1:].encode())
        for word in text.split()
    ]
    return build_batch(
        records,
        base_offset=Offset(base),
        leader_epoch=Epoch(epoch),
        timestamp_ms=NOW_MS + base,
        producer_id=producer_id,
        compression=compression,
    )


def log(*texts: str, **more: Any) -> list[bytes]:
    batches: list[bytes] = []
    at = 0
    for text in texts:
        batches.append(batch(at, text, **more))
        at += len(text.split())
    return batches


def compacted(batches: list[bytes], now_ms: int = NOW_MS, **more: Any) -> list[bytes]:
    """Compact these batches, one at a time."""
    latest = LatestOffsets(Offset(0), 1_000, more.get("is_aborted", _never_aborted))
    for one_batch in batches:
        latest.take(one_batch)
    cleaner = Cleaner(latest, now_ms=now_ms, delete_retention_ms=DAY_MS, **more)
    data = b"".join([*map(cleaner.clean, batches), cleaner.finish()])
    return [bytes(raw_batch) for _, raw_batch in iter_batches(data)]


def shown(batches: list[bytes]) -> list[str]:
    """Describe each batch as "first-last: records"."""
    lines = []
    for one_batch in batches:
        ((header, _),) = iter_batches(one_batch)
        assert verify_checksum(one_batch)
        records = [f"{one.offset}{_text(one)}" for one in read_records(one_batch)]
        lines.append(f"{header.base_offset}-{header.last_offset}: {' '.join(records)}".strip())
    return lines


def _text(record: Record) -> str:
    return (record.key or b"").decode() + ("-" if record.value is None else record.value.decode())


@pytest.mark.parametrize("codec", list(Compression))
def test_the_last_record_of_each_key_keeps_its_offset(codec: Compression) -> None:
    batches = log("a1 b1 a2", "b2 a3", "c1", "a4 b3", compression=codec)
    assert shown(compacted(batches)) == ["0-4:", "5-5: 5c1", "6-7: 6a4 7b3"]
    batches = log("a1 b1 c1", "a2", compression=codec)
    assert shown(compacted(batches)) == ["0-2: 1b1 2c1", "3-3: 3a2"]


def test_remaining_records_keep_their_timestamps_headers_and_producers() -> None:
    records = [
        NewRecord(key=b"a", value=b"1", timestamp_ms=NOW_MS + 7, headers=(("h", b"x"),)),
        NewRecord(key=b"b", value=b"1", timestamp_ms=NOW_MS + 9),
        NewRecord(key=b"c", value=None, timestamp_ms=NOW_MS + 5),
    ]
    made = build_batch(
        records, base_offset=Offset(0), leader_epoch=Epoch(3), timestamp_ms=NOW_MS, producer_id=5,
        producer_epoch=2, base_sequence=40,
    )  # fmt: skip
    first, _ = compacted([made, batch(3, "b2", epoch=3)])
    ((header, _),) = iter_batches(first)
    assert [
        (record.offset, record.timestamp_ms, record.headers) for record in read_records(first)
    ] == [
        (0, NOW_MS + 7, (("h", b"x"),)),
        (2, NOW_MS + 5, ()),
    ]
    assert header.max_timestamp_ms == NOW_MS + 7
    assert header.delete_horizon_ms == NOW_MS + DAY_MS
    assert (header.producer_id, header.producer_epoch, header.base_sequence) == (5, 2, 40)
    assert (header.leader_epoch, header.last_offset_delta) == (3, 2)


def test_tombstones_are_deleted_after_delete_retention_ms() -> None:
    once = compacted(log("a1 b1", "a- b2", "c-"))
    assert shown(once) == ["0-1:", "2-3: 2a- 3b2", "4-4: 4c-"]
    assert compacted(once, NOW_MS + DAY_MS - 1) == once
    assert shown(compacted(once, NOW_MS + DAY_MS)) == ["0-1:", "2-3: 3b2", "4-4:"]


def test_each_epoch_keeps_its_start_offset() -> None:
    batches = [batch(0, "a1", 0), batch(1, "a2", 0), batch(2, "a3", 1), batch(3, "a4", 4)]
    cleaned = compacted(batches)
    assert shown(cleaned) == ["0-1:", "2-2:", "3-3: 3a4"]
    assert [header.leader_epoch for header, _ in iter_batches(b"".join(cleaned))] == [0, 1, 4]


def test_the_last_batch_of_a_producer_stays_even_if_it_is_empty() -> None:
    batches = [batch(0, "a1", producer_id=7), batch(1, "a2", producer_id=7), batch(2, "a3")]
    cleaned = compacted(batches, last_producer_batches=frozenset({Offset(1)}))
    assert shown(cleaned) == ["0-0:", "1-1:", "2-2: 2a3"]
    assert [header.producer_id for header, _ in iter_batches(b"".join(cleaned))] == [-1, 7, -1]


def test_records_without_a_key_are_deleted_and_unreadable_batches_stay() -> None:
    def keyless(base: int) -> bytes:
        return build_batch(
            [NewRecord(value=b"v")], base_offset=Offset(base), leader_epoch=Epoch(0),
            timestamp_ms=NOW_MS,
        )  # fmt: skip

    unreadable = bytearray(batch(1, "a1"))
    unreadable[60] = 9  # The header claims nine records.
    cleaned = compacted([keyless(0), bytes(unreadable), batch(2, "a2")])
    assert [bytes(unreadable)] == cleaned[1:2]
    assert len(cleaned) == 3


def test_an_unreadable_batch_supersedes_nothing() -> None:
    unreadable = bytearray(batch(1, "a2 b2"))
    unreadable[-1] = 2  # The second record claims a header.
    batches = [batch(0, "a1"), bytes(unreadable), batch(3, "c1")]
    assert compacted(batches) == batches


@pytest.mark.parametrize("skipped", range(3))
def test_a_batch_that_was_repaired_between_the_steps_keeps_its_records(skipped: int) -> None:
    batches = log("a1", "b1", "c1")
    latest = LatestOffsets(Offset(0), 1_000)
    for offset, one_batch in enumerate(batches):
        if offset == skipped:
            latest.end = Offset(offset + 1)  # As a broker does with a damaged batch.
        else:
            latest.take(one_batch)
    cleaner = Cleaner(latest, now_ms=NOW_MS, delete_retention_ms=DAY_MS)
    assert cleaner.clean(b"".join(batches)) == b"".join(batches)


@pytest.mark.parametrize("slices_max", [1, 2, 3, 5, 100])
def test_a_log_with_more_offsets_than_slices_keeps_the_same_records(
    monkeypatch: pytest.MonkeyPatch, slices_max: int
) -> None:
    monkeypatch.setattr("klamm.storage.cleaner.SLICES_MAX", slices_max)
    batches = log("a1 a2", "b1 a3", "a4", "a5 c1", "a6 a7 a8", "a9")
    expected = ["0-1:", "2-3: 2b1", "4-4:", "5-6: 6c1", "7-9:", "10-10: 10a9"]
    assert shown(compacted(batches)) == expected


def test_only_batches_with_a_surviving_record_need_a_second_scan() -> None:
    batches = log("a1 b1", "a2 c1", "a3 b2")
    latest = LatestOffsets(Offset(0), 1_000)
    latest.take(b"".join(batches))
    needed = [latest.may_have_survivors(peek_header(one_batch)) for one_batch in batches]
    assert needed == [False, True, True]


def test_a_wide_gap_in_the_offsets_takes_little_memory() -> None:
    first = peek_header(batch(0, "a1"))._replace(last_offset_delta=100_000_000)
    batches = [with_records(first, b"", []), batch(first.next_offset, "a2")]
    tracemalloc.start()
    try:
        compacted(batches)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10_000_000


def test_long_keys_are_confused_neither_with_each_other_nor_with_their_digests() -> None:
    keys = [b"k" * size for size in (0, DIGEST_BYTES - 1, DIGEST_BYTES, DIGEST_BYTES + 1, 1_000)]
    keys += [_digest(key) for key in keys]
    records = [NewRecord(key=key, value=value) for value in (b"old", b"new") for key in keys]
    built = build_batch(records, base_offset=Offset(0), leader_epoch=Epoch(0), timestamp_ms=NOW_MS)
    (cleaned,) = compacted([built])
    kept = [(record.key, record.value) for record in read_records(cleaned)]
    assert kept == [(key, b"new") for key in keys]


def test_several_passes_compact_more_keys_than_fit_into_memory() -> None:
    batches = log("a1 b1", "a2 c1", "d1", "a3 b2")
    latest = LatestOffsets(Offset(0), 3)
    latest.take(b"".join(batches))
    assert (latest.end, latest.is_full) == (4, True)
    cleaner = Cleaner(latest, now_ms=NOW_MS, delete_retention_ms=DAY_MS)
    data = cleaner.clean(b"".join(batches)) + cleaner.finish()
    cleaned = [bytes(raw_batch) for _, raw_batch in iter_batches(data)]
    assert shown(cleaned) == ["0-1: 1b1", "2-3: 2a2 3c1", "4-4: 4d1", "5-6: 5a3 6b2"]


@pytest.mark.slow
def test_a_reader_gets_the_same_values_after_any_compactions() -> None:
    """Random logs are compacted again and again while they grow."""
    for seed in range(200):
        rng = Random(seed)
        batches: list[bytes] = []
        whole: dict[bytes, bytes | None] = {}
        at = epoch = cleaned_up_to = 0
        for _ in range(rng.randint(1, 5)):
            for _ in range(rng.randint(1, 12)):
                texts = [
                    chr(rng.choice(KEYS)) + rng.choice(("-", str(at), str(at + 1)))
                    for _ in range(rng.randint(1, 4))
                ]
                epoch += rng.random() < 0.1
                batches.append(batch(at, " ".join(texts), epoch))
                at += len(texts)
                for record in read_records(batches[-1]):
                    whole[record.key or b""] = record.value
            latest = LatestOffsets(Offset(cleaned_up_to), rng.randint(1, 9))
            for each_batch in batches:
                ((header, _),) = iter_batches(each_batch)
                if header.base_offset >= cleaned_up_to:
                    latest.take(each_batch)
            cleaned_up_to = latest.end
            cleaner = Cleaner(latest, now_ms=NOW_MS, delete_retention_ms=DAY_MS)
            data = b"".join([*map(cleaner.clean, batches), cleaner.finish()])
            batches = [bytes(raw_batch) for _, raw_batch in iter_batches(data)]
            headers = [header for header, _ in iter_batches(data)]
            assert [header.base_offset for header in headers] == [
                0, *(header.next_offset for header in headers[:-1])
            ]  # fmt: skip
            assert headers[-1].next_offset == at
            seen = {record.key: record.value for one in batches for record in read_records(one)}
            assert seen == whole, seed


def in_transaction(base: int, text: str, producer_id: int) -> bytes:
    """Like `batch`, but in a transaction."""
    return _in_transaction(base, producer_id, _records_of(text))


def marker(base: int, producer_id: int) -> bytes:
    record = NewRecord(key=control_key(ControlType.COMMIT), value=b"\0" * 6)
    return _in_transaction(base, producer_id, [record], control=True)


def _records_of(text: str) -> list[NewRecord]:
    return [NewRecord(key=word[:1].encode(), value=word[1:].encode()) for word in text.split()]


def _in_transaction(
    base: int, producer_id: int, records: list[NewRecord], control: bool = False
) -> bytes:
    return build_batch(
        records,
        base_offset=Offset(base),
        leader_epoch=Epoch(0),
        timestamp_ms=NOW_MS + base,
        producer_id=producer_id,
        producer_epoch=0,
        base_sequence=0,
        transactional=True,
        control=control,
    )


def headers(batches: list[bytes]) -> list[tuple[int, int, int]]:
    """For each batch: the first offset, the number of records, and 1 for a marker."""
    return [
        (header.base_offset, header.records_count, int(header.is_control))
        for header, _ in iter_batches(b"".join(batches))
    ]


def test_records_of_aborted_transactions_are_deleted_and_replace_no_others() -> None:
    batches = [batch(0, "a1"), in_transaction(1, "a2 b2", 5), marker(3, 5), batch(4, "c1")]
    cleaned = compacted(batches, is_aborted=lambda header: header.producer_id == 5)
    assert headers(cleaned) == [(0, 1, 0), (1, 0, 0), (3, 1, 1), (4, 1, 0)]


def test_a_marker_is_deleted_some_time_after_the_last_record_of_its_transaction() -> None:
    batches = [
        in_transaction(0, "a1", 5),
        marker(1, 5),
        in_transaction(2, "b1", 6),
        marker(3, 6),
        batch(4, "a2"),
    ]
    once = compacted(batches)
    assert headers(once) == [(0, 0, 0), (1, 1, 1), (2, 1, 0), (3, 1, 1), (4, 1, 0)]
    assert compacted(once, NOW_MS + DAY_MS - 1) == once
    later = compacted(once, NOW_MS + DAY_MS)
    assert headers(later) == [(0, 0, 0), (2, 1, 0), (3, 1, 1), (4, 1, 0)]
    last = frozenset([Offset(1)])
    kept = compacted(once, NOW_MS + DAY_MS, last_producer_batches=last)
    assert headers(kept) == headers(once), (
        "the last marker of a producer must stay, because it has the producer's epoch"
    )
