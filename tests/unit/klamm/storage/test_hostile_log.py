"""Data in a log that no crash can explain: with valid checksums, or made to look valid."""

import struct

import pytest
from crc32c import crc32c

from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.errors import CorruptLogError
from klamm.common.ids import LOG_START, Offset
from klamm.storage import damaged_batch, scan
from klamm.storage.log import LogConfig
from klamm.storage.record_batch import (
    HEADER_BYTES,
    LENGTH_END,
    MAGIC_AT,
    BatchHeader,
    peek_header,
    read_records,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError
from klamm.storage.segment import log_path
from tests.sim.disk import SimFiles
from tests.unit.klamm.storage.logs import DIRECTORY, batch, everything, fill, open_log

FIRST = log_path(DIRECTORY, LOG_START)


def test_fake_headers_in_records_do_not_take_quadratic_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A client can store bytes that look like headers of batches that reach to the end of the
    file."""
    count = 400
    data = b"".join(
        struct.pack(">qiibI", 0, (count - at) * HEADER_BYTES - LENGTH_END, 0, 2, 1) + bytes(40)
        for at in range(count)
    )
    files = SimFiles()
    files.make_directory(DIRECTORY)
    files.replace_content(FIRST, data)
    checked: list[int] = []

    def counting(batch: memoryview) -> bool:
        checked.append(len(batch))
        return verify_checksum(batch)

    for module in scan, damaged_batch:
        monkeypatch.setattr(module, "verify_checksum", counting)
    assert open_log(files).end_offset == 0
    assert sum(checked) <= 2 * (damaged_batch.SEARCH_PASSES_MAX + 1) * len(data)


def test_a_segment_with_too_many_offsets_counts_as_damaged() -> None:
    """A segment has at most 2**31 offsets. The checksums are valid."""
    files = SimFiles()
    files.make_directory(DIRECTORY)
    files.replace_content(FIRST, b"".join(huge_batch(at << 31) for at in range(4)))
    log = open_log(files)
    assert log.end_offset == 1 << 31
    assert "out of range for this segment" in log.recovery.truncations[0].reason


def test_batches_with_very_many_offsets_get_segments_of_their_own() -> None:
    log = open_log(SimFiles())
    log.append(b"".join(huge_batch(at << 31) for at in range(4)))
    assert log.end_offset == 4 << 31
    assert len(everything(log)) == 4


def test_a_timestamp_beyond_64_bits_is_refused() -> None:
    """A client can send the largest base timestamp, and a record with a later one."""
    data = bytearray(batch(0))
    data[27:35] = data[35:43] = (2**63 - 1).to_bytes(8)
    data[HEADER_BYTES + 2] = 2  # The record's timestamp delta: 1 in zigzag encoding.
    data[17:21] = crc32c(bytes(data[21:])).to_bytes(4)
    with pytest.raises(CorruptBatchError, match="timestamp 9223372036854775808 is out of range"):
        read_records(bytes(data))


def test_a_varint_of_more_than_64_bits_is_refused() -> None:
    body = b"\0" + b"\xff" * 9 + b"\x03" + b"\0\1\1\0"
    data = bytearray(batch(0))
    data[HEADER_BYTES:] = bytes((2 * len(body),)) + body
    data[8:12] = (len(data) - LENGTH_END).to_bytes(4)
    with pytest.raises(CorruptBatchError, match="longer than 64 bits"):
        read_records(bytes(data))


def test_a_batch_with_a_damaged_length_does_not_cause_endless_reads() -> None:
    """Once, a reader that knew the position got half a batch again and again."""
    files = SimFiles()
    log = open_log(files)
    first = fill(log, (1, 1, 1))[0]
    assert log.read(LOG_START, len(first)) == first
    files.damage(FIRST, len(first) + LENGTH_END - 2, 0x80)
    with pytest.raises(CorruptLogError, match="no complete batch at offset 1"):
        log.read(Offset(1), 10_000)


@pytest.mark.parametrize("byte", [LENGTH_END - 2, MAGIC_AT, 70])
def test_batches_before_a_damaged_one_can_be_read(byte: int) -> None:
    files = SimFiles()
    log = open_log(files)
    batches = fill(log, [1] * 14)  # The end of each segment is checked.
    log.close()
    files.damage(FIRST, 2 * len(batches[0]) + byte, 0x80)
    log = open_log(files, clean_shutdown=True)
    found = b""
    while len(found) < 2 * len(batches[0]):
        found += log.read(Offset(len(found) // len(batches[0])), 10_000)
    assert found == b"".join(batches[:2])
    with pytest.raises(CorruptLogError):
        log.read(Offset(2), 10_000)


def test_a_damaged_epoch_is_never_returned() -> None:
    """The checksum does not cover it, and readers compare logs by it."""
    files = SimFiles()
    log = open_log(files)
    batches = fill(log, [1] * 14, epoch=3)
    log.close()
    files.damage(FIRST, 2 * len(batches[0]) + MAGIC_AT - 1, 0x40)
    log = open_log(files, clean_shutdown=True)
    for max_bytes in (1, 10_000):
        assert log.read(Offset(1), max_bytes) == batches[1]
        with pytest.raises(CorruptLogError, match="epoch 67"):
            log.read(Offset(2), max_bytes)


@pytest.mark.parametrize("warm", [False, True], ids=["opened anew", "read before"])
def test_after_any_changed_bit_reads_return_the_right_data_or_an_error(warm: bool) -> None:
    """Once, reads returned nothing forever if a header claimed the offsets after it."""
    clean = SimFiles()
    log = open_log(clean)
    batches = fill(log, (1, 2, 1, 1, 2))
    log.close()
    bounds = [0, 1, 3, 4, 5, 7]
    size = len(batches[0])
    content = clean.content(FIRST)
    for at in range(len(batches[0]) + len(batches[1])):
        if at % size in {*range(8), *range(12, 16)}:
            continue  # The checksum does not cover base offsets and leader epochs.
        files = SimFiles()
        files.make_directory(DIRECTORY)
        files.replace_content(FIRST, content)
        log = open_log(files, clean_shutdown=True)
        if warm:
            everything(log)
        files.damage(FIRST, at, 1 << at % 8)
        for first, start in enumerate(bounds[:-1]):
            for last, up_to in enumerate(bounds[first + 1 :], first + 1):
                try:
                    found = log.read_verified(Offset(start), 10_000, Offset(up_to))
                except CorruptLogError:
                    continue
                expected = b"".join(batches[first:last])
                assert found, f"byte {at}, from {start} to {up_to}"
                assert expected.startswith(found), f"byte {at}, from {start} to {up_to}"


def test_offsets_that_go_back_do_not_cause_an_endless_replay() -> None:
    """A broker reads all headers at its start, to know its producers."""
    files = SimFiles()
    log = open_log(files)
    batches = fill(log, (2, 2, 2))
    log.close()
    data = bytearray(files.content(FIRST))
    size = len(data) // 3
    data[size : size + 8] = bytes(8)
    files.replace_content(FIRST, bytes(data))
    log = open_log(files, clean_shutdown=True)
    ProducerStateManager().replay(log, LOG_START, 0)
    assert everything(log) == batches, "the offsets follow from the batches around"


def huge_batch(base: int) -> bytes:
    """One record with 2**31 offsets."""
    data = bytearray(batch(base))
    data[23:27] = (2**31 - 1).to_bytes(4)
    data[17:21] = crc32c(bytes(data[21:])).to_bytes(4)
    return bytes(data)


def test_the_search_for_the_next_batch_tries_few_positions(monkeypatch: pytest.MonkeyPatch) -> None:
    """It runs on the event loop, and took seconds for a megabyte of these bytes."""
    tried: list[int] = []

    def peek(data: bytes, start: int = 0) -> BatchHeader:
        tried.append(start)
        return peek_header(data, start)

    monkeypatch.setattr(damaged_batch, "peek_header", peek)
    following = batch(1)
    assert damaged_batch.whole_batch_in(b"\x02" * 10_000 + following, Offset(1)) == (10_000, 1)
    assert len(tried) < 10


def test_a_reader_goes_on_behind_a_batch_whose_offset_was_damaged() -> None:
    """Once, it got nothing until the damage was found."""
    files = SimFiles()
    log = open_log(files, LogConfig())  # Without index entries.
    batches = fill(log, [1] * 4)
    assert log.read(Offset(0), len(batches[0])) == batches[0]
    files.damage(FIRST, 5, 0x80)
    assert log.read(Offset(1), 1_000, Offset(3)) == batches[1]
