"""After a power cut, sectors of unsynced data may be missing in any order. This is distinguished
from damage.

An incomplete end of the log is truncated with a message, even if complete batches follow the gap.
Damaged records that were durable are not truncated.
"""

from collections.abc import Iterator
from dataclasses import replace
from random import Random

import pytest

from klamm.common.errors import CorruptLogError
from klamm.common.ids import LOG_START, Epoch, Offset
from klamm.storage.log import Log
from klamm.storage.lost_sectors import SECTOR_BYTES, was_not_written
from klamm.storage.record_batch import HEADER_BYTES, MAGIC_AT, build_batch
from klamm.storage.records import NewRecord
from klamm.storage.segment import log_path
from tests.sim.disk import PowerCutError, SimFiles
from tests.unit.klamm.storage.logs import DIRECTORY, NOW_MS, REFUSE, SMALL, everything, open_log

FIRST = log_path(DIRECTORY, LOG_START)
LARGE = replace(REFUSE, segment_bytes=16 * 1024)


def batch(base: int, size: int = 300) -> bytes:
    value = bytes(1 + (base + at) % 255 for at in range(size))
    return build_batch(
        [NewRecord(value=value)],
        base_offset=Offset(base),
        leader_epoch=Epoch(0),
        timestamp_ms=NOW_MS + base,
    )


def whole(count: int, size: int = 300) -> list[bytes]:
    return [batch(number, size) for number in range(count)]


def with_lost_sectors(
    batches: list[bytes], durable: int, sectors: set[int], behind: int = 0
) -> bytes:
    """The file if these sectors still have the content from when only `durable` batches existed."""
    before = b"".join(batches[:durable])
    data = bytearray(b"".join(batches) + bytes(behind))
    for sector in sectors:
        start = sector * SECTOR_BYTES
        end = min((sector + 1) * SECTOR_BYTES, len(data))
        data[start:end] = before[start:end].ljust(end - start, b"\0")
    return bytes(data)


def in_files(content: bytes) -> SimFiles:
    files = SimFiles()
    open_log(files, LARGE).close()
    files.replace_content(FIRST, content)
    return files


def possible_losses(batches: list[bytes], durable: int) -> Iterator[tuple[set[int], int]]:
    """Sectors that may be lost together, and the number of batches before the first of them."""
    size = len(b"".join(batches))
    first = len(b"".join(batches[:durable])) // SECTOR_BYTES
    for low in range(first, -(-size // SECTOR_BYTES)):
        for high in (low, low + 1, low + 4):
            sectors = set(range(low, high + 1))
            data = with_lost_sectors(batches, durable, sectors)
            kept = durable
            while data.startswith(b"".join(batches[: kept + 1])) and kept < len(batches):
                kept += 1
            yield sectors, kept


@pytest.mark.slow
@pytest.mark.parametrize("size", [20, 100, 300, 437, 451, 900, 2_000])
@pytest.mark.parametrize("durable", [0, 1, 5])
def test_lost_sectors_of_unsynced_batches_are_truncated(durable: int, size: int) -> None:
    """Wherever batches begin in their sectors. The rest of the log is left."""
    batches = whole(20, size)
    behind_whole_ones = 0
    for sectors, kept in possible_losses(batches, durable):
        files = in_files(with_lost_sectors(batches, durable, sectors, behind=1_000))
        log = open_log(files, LARGE, known_durable=Offset(durable))
        assert everything(log) == batches[:kept]
        left = log.recovery.truncations
        if any(cut.followed_by is not None for cut in left):
            behind_whole_ones += 1
            assert "never written" in str(left[0])
        assert files.durable()[FIRST] == b"".join(batches[:kept])
    assert behind_whole_ones > 2


def test_lost_sectors_of_durable_batches_count_as_damage() -> None:
    """Also if nothing is known about what was durable."""
    batches = whole(20)
    for sectors, kept in possible_losses(batches, 2):
        content = with_lost_sectors(batches, 2, sectors, behind=1_000)
        for known in (None, Offset(kept + 1)):
            files = in_files(content)
            try:
                log = open_log(files, LARGE, known_durable=known)
            except CorruptLogError:
                assert files.content(FIRST) == content, "the damaged log was truncated"
            else:
                assert all(cut.followed_by is None for cut in log.recovery.truncations)
                assert everything(log) == batches[:kept]


def test_the_known_durable_offset_is_exclusive() -> None:
    batches = whole(20)
    content = with_lost_sectors(batches, 5, {7})
    kept = 7 * SECTOR_BYTES // len(batches[0])
    log = open_log(in_files(content), LARGE, known_durable=Offset(kept))
    assert everything(log) == batches[:kept]
    with pytest.raises(CorruptLogError):
        open_log(in_files(content), LARGE, known_durable=Offset(kept + 1))


@pytest.mark.slow
def test_a_changed_bit_always_counts_as_damage() -> None:
    """It leaves no sector of zeros."""
    batches = whole(8)
    content = b"".join(batches) + bytes(900)
    last = len(content) - 900 - len(batches[-1])
    for at in range(last):
        if at % len(batches[0]) in range(12, 16):
            continue  # The leader epoch, which this log's checksum does not cover.
        for bit in (at % 8,) if at % len(batches[0]) >= HEADER_BYTES else (0, 3, 7):
            damaged = bytearray(content)
            damaged[at] ^= 1 << bit
            files = in_files(bytes(damaged))
            with pytest.raises(CorruptLogError, match="complete batches follow"):
                open_log(files, LARGE, known_durable=Offset(0))


def test_lost_sectors_before_another_segment_count_as_damage() -> None:
    """The segment was synced before the next one was created."""
    files = SimFiles()
    log = open_log(files, replace(LARGE, segment_bytes=3_000))
    batches = whole(20)
    for one_batch in batches:
        log.append(one_batch)
    log.close()
    content = bytearray(files.content(FIRST))
    content[SECTOR_BYTES : 2 * SECTOR_BYTES] = bytes(SECTOR_BYTES)
    files.replace_content(FIRST, bytes(content))
    with pytest.raises(CorruptLogError):
        open_log(files, LARGE, known_durable=Offset(0))


def test_the_log_of_a_partition_is_truncated_in_any_case() -> None:
    files = in_files(with_lost_sectors(whole(20), 2, {7}))
    assert open_log(files, SMALL).recovery.truncations[0].followed_by is not None


def test_zeros_that_belong_to_the_header_do_not_count_as_a_lost_sector() -> None:
    """The offset begins with zeros, and the length and other fields may have some."""
    at = SECTOR_BYTES - 7
    data = bytearray(batch(200, 900))
    data[100] ^= 1
    assert not was_not_written(bytes(data), at, Offset(200))
    data[7] = 0  # As if the last eight bytes of a sector were lost.
    assert was_not_written(bytes(data), SECTOR_BYTES - 8, Offset(200))
    assert not was_not_written(bytes(data), SECTOR_BYTES - 7, Offset(200))


@pytest.mark.parametrize("at", [0, 6, 7, MAGIC_AT, 30], ids=str)
def test_zeros_in_the_data_do_not_excuse_a_damaged_header(at: int) -> None:
    """A lost sector would have changed more than a bit of the header."""
    record = NewRecord(value=bytes(3 * SECTOR_BYTES))
    data = bytearray(
        build_batch([record], base_offset=Offset(9), leader_epoch=Epoch(0), timestamp_ms=NOW_MS)
    )
    data[at] ^= 0x80
    for position in (0, SECTOR_BYTES - 5, SECTOR_BYTES - 100):
        # Only fields under the checksum are damaged, so the zeros may be lost sectors.
        assert was_not_written(bytes(data), position, Offset(9)) == (at == 30)


def test_lost_sectors_after_a_damaged_batch_do_not_excuse_it() -> None:
    """A bit of the batch has changed, so the batch was on the disk."""
    data = bytearray(b"".join(whole(3, 700)))
    data[200] ^= 1
    size = len(batch(0, 700))
    data[size : 2 * size] = bytes(size)
    assert not was_not_written(bytes(data), 0, Offset(0))
    data[100:size] = bytes(size - 100)
    assert was_not_written(bytes(data), 0, Offset(0))


def test_zeros_after_a_batch_with_a_damaged_length_do_not_excuse_it() -> None:
    """With one changed bit, the length includes the zeros behind it."""
    data = bytearray(batch(3))
    data[9] ^= 1
    assert not was_not_written(bytes(data), 0, Offset(3))
    grown = bytes(data) + bytes(4 * SECTOR_BYTES)
    assert was_not_written(grown, 0, Offset(3)), "only the bytes before the next batch may count"


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_after_a_power_cut_with_lost_sectors_all_durable_records_are_left(seed: int) -> None:
    """At each operation. No crash is taken for damage."""
    config = replace(LARGE, segment_bytes=8_000)
    operation = behind_whole_ones = 0
    while True:
        files = SimFiles()
        files.scatters = True
        log = open_log(files, config)
        files.crash_at_operation = files.operations + operation
        durable = known = Offset(0)
        try:
            for _ in range(6):
                append(log, 4)
                known = durable
                durable = log.flush()
            log.truncate_to(durable := Offset(durable - 3))
            known = min(known, durable)
            append(log, 9)
            log.close()
            ended = True
            durable = log.end_offset
        except PowerCutError:
            ended = False
        files.crash(Random(100 * operation + seed))
        again = open_log(files, config, known_durable=known)
        kept = everything(again)
        behind_whole_ones += any(cut.followed_by for cut in again.recovery.truncations)
        assert durable <= len(kept) <= 30
        assert kept == [batch(at) for at in range(len(kept))]
        if ended:
            break
        operation += 1
    assert operation > 20
    assert behind_whole_ones or seed > 0


def append(log: Log, count: int) -> None:
    for _ in range(count):
        log.append(batch(log.end_offset))
