"""Bytes are served unchecked only for ten seconds after they were written or verified."""

import os
import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from klamm.common.errors import CorruptLogError
from klamm.common.ids import Offset
from klamm.storage.files import FileSlice, SystemFiles
from klamm.storage.log import Log
from klamm.storage.log_config import LogConfig
from klamm.storage.record_batch import iter_batches
from klamm.storage.segment_reader import SLICE_BATCHES_MAX
from klamm.storage.trust import PERIOD_MS, TRUST_MS, Trust, TrustedRanges
from tests.clock import FakeClock
from tests.unit.klamm.storage.logs import batch, fill

START = Offset(0)
ALL_BYTES = 2**30


@pytest.fixture
def clock() -> FakeClock:
    return FakeClock()


@pytest.fixture
def trust(clock: FakeClock) -> Trust:
    return Trust(clock.monotonic_ms)


@pytest.fixture
def log(tmp_path: Path, trust: Trust) -> Iterator[Log]:
    files = SystemFiles()
    files.trust = trust
    with closing(Log.open(files, tmp_path / "orders-0", LogConfig())) as opened:
        yield opened


def flip(log: Log, position: int) -> None:
    with log.active_segment.path.open("r+b") as file:
        flipped = os.pread(file.fileno(), 1, position)[0] ^ 1
        os.pwrite(file.fileno(), bytes([flipped]), position)


@pytest.mark.parametrize("seed", range(20))
def test_bytes_are_trusted_for_five_to_ten_seconds(
    clock: FakeClock, trust: Trust, seed: int
) -> None:
    rng = Random(seed)
    ranges = TrustedRanges(trust)
    added_ms: dict[int, int] = {}
    for _ in range(100):
        clock.now_ms += rng.choice([0, 1, 700, PERIOD_MS - 1, PERIOD_MS, TRUST_MS])
        start = rng.randrange(10)
        end = rng.randint(start + 1, 10)
        if rng.random() < 0.5:
            ranges.add(start, end)
            added_ms |= dict.fromkeys(range(start, end), clock.now_ms)
        else:
            age_ms = max(clock.now_ms - added_ms.get(at, 0) for at in range(start, end))
            assert age_ms < TRUST_MS if ranges.covers(start, end) else age_ms > PERIOD_MS


@pytest.mark.parametrize("where", [7, 15, 66], ids=["offset", "epoch", "record"])
@pytest.mark.parametrize("bytes_min", [1, ALL_BYTES], ids=["zero-copy", "copied"])
def test_old_damage_is_not_served(log: Log, clock: FakeClock, where: int, bytes_min: int) -> None:
    first, _, _ = fill(log, [1, 1, 1])
    assert len(log.slice(START, ALL_BYTES, bytes_min=bytes_min)) == log.size_bytes
    flip(log, len(first) + where)
    clock.now_ms += TRUST_MS
    assert bytes(log.slice(START, ALL_BYTES, bytes_min=bytes_min)) == first
    with pytest.raises(CorruptLogError):
        log.slice(Offset(1), ALL_BYTES, bytes_min=bytes_min)


def test_the_background_scan_does_not_keep_a_log_trusted(log: Log, clock: FakeClock) -> None:
    (whole,) = fill(log, [1])
    clock.now_ms += TRUST_MS
    assert log.read_verified(START, ALL_BYTES) == whole
    flip(log, len(whole) - 2)
    with pytest.raises(CorruptLogError):
        log.slice(START, ALL_BYTES)


def test_a_reader_at_the_end_causes_no_check(log: Log, clock: FakeClock, trust: Trust) -> None:
    for _ in range(30):
        start = log.end_offset
        fill(log, [1])
        clock.now_ms += 1_100
        fill(log, [1])
        clock.now_ms += 1_100
        assert isinstance(log.slice(start, ALL_BYTES, bytes_min=1), FileSlice)
    assert trust.verified_batches == 0


@pytest.mark.parametrize("is_damaged", [False, True])
def test_a_slow_client_gets_no_damage_either(
    log: Log, clock: FakeClock, trust: Trust, is_damaged: bool
) -> None:
    whole = b"".join(fill(log, [1, 1]))
    records = log.slice(START, ALL_BYTES, bytes_min=1)
    assert isinstance(records, FileSlice)
    received = records.read(10)
    clock.now_ms += TRUST_MS
    if not is_damaged:
        assert received + records.read(10) + bytes(records) == whole
        assert trust.verified_batches == 2
        return
    flip(log, len(whole) - 2)
    one, other = socket.socketpair()
    with one, other:
        for send in (bytes, lambda rest: rest.read(10), lambda rest: rest.send(one.fileno())):
            with pytest.raises(OSError, match="checksum"):
                send(records)


def test_one_slice_verifies_a_limited_number_of_batches(log: Log, clock: FakeClock) -> None:
    log.append(b"".join(batch(offset) for offset in range(SLICE_BATCHES_MAX + 5)))
    clock.now_ms += TRUST_MS
    assert len(list(iter_batches(bytes(log.slice(START, ALL_BYTES))))) == SLICE_BATCHES_MAX
    assert len(list(iter_batches(log.read(START, ALL_BYTES)))) == SLICE_BATCHES_MAX + 5
