"""The checks of a soak run fail when they should, and only then."""

import gc
import random
from collections.abc import Callable, Iterable

import pytest

from tests.soak import caches, heap, records, resources
from tests.soak.records import WrongRecordsError

HOURS_S = 7_200.0


def table_of(numbers: Iterable[int]) -> dict[bytes, int]:
    """What a reader of these records of a compacted partition ends up with."""
    table: dict[bytes, int] = {}
    for number in numbers:
        if records.is_tombstone(number):
            table.pop(records.key_of(number), None)
        else:
            table[records.key_of(number)] = number
    return table


def test_a_changed_or_missing_value_is_noticed() -> None:
    value = records.value_of(7, 100)
    assert records.number_in(value, 100, "t-0") == 7
    for wrong in (value[:-1], value[:-1] + bytes([value[-1] ^ 1]), b"", None):
        with pytest.raises(WrongRecordsError, match="t-0: no such value"):
            records.number_in(wrong, 100, "t-0")


@pytest.mark.parametrize(("offset", "what"), [(6, "lost"), (8, "doubled")])
def test_a_record_at_another_offset_is_noticed(offset: int, what: str) -> None:
    records.check_offset(7, 7, "t-0")
    with pytest.raises(WrongRecordsError, match=what):
        records.check_offset(7, offset, "t-0")


def test_a_group_may_read_again_but_must_not_skip() -> None:
    sequence = records.Sequence("t-0")
    for number in (0, 1, 2, 1, 2, 3):
        sequence.read(number)
    with pytest.raises(WrongRecordsError, match="4 to 5 are lost"):
        sequence.read(6)


@pytest.mark.parametrize(("number", "what"), [(0, "doubled"), (2, "lost")])
def test_the_output_of_transactions_has_each_record_once(number: int, what: str) -> None:
    sequence = records.Sequence("t-0")
    sequence.read_once(0)
    with pytest.raises(WrongRecordsError, match=what):
        sequence.read_once(number)


def test_a_record_may_be_read_again_but_only_at_its_place() -> None:
    places = records.Places("t")
    places.read(7, (0, 3))
    places.read(7, (0, 3))
    with pytest.raises(WrongRecordsError, match="7 is doubled"):
        places.read(7, (0, 4))


def test_a_gap_in_a_reading_is_noticed() -> None:
    places = records.Places("t")
    for offset, number in enumerate((3, 4, 7)):
        places.read(number, (0, offset))
    places.check_complete(range(3, 5))
    with pytest.raises(WrongRecordsError, match="2 records are lost, from 5 to 6"):
        places.check_complete(range(3, 8))


@pytest.mark.parametrize("end", [0, 1, 9, 10, 2_008, 2_009, 2_010, 2_501, 9_999])
def test_a_whole_compacted_partition_passes(end: int) -> None:
    records.check_table(table_of(range(end)), end, "t-0")


@pytest.mark.parametrize(
    "missing",
    [9_990, 9_998, 3_009],
    ids=["the latest value of a key", "the only value of a key", "an old tombstone"],
)
def test_a_record_that_compaction_must_keep_is_missed(missing: int) -> None:
    table = table_of(number for number in range(10_000) if number != missing)
    with pytest.raises(WrongRecordsError, match=records.key_of(missing).decode()):
        records.check_table(table, 10_000, "t-0")


@pytest.mark.parametrize("number", [0, 2])
def test_a_shared_record_comes_again_only_if_its_acceptance_was_not_confirmed(number: int) -> None:
    shares = records.Shares("t-0")
    shares.accepted(number, is_confirmed=False)
    shares.delivered(number)
    shares.accepted(number, is_confirmed=True)
    with pytest.raises(WrongRecordsError, match="came again"):
        shares.delivered(number)


def test_the_progress_of_a_share_group_stops_at_a_lost_record() -> None:
    shares = records.Shares("t-0")
    for number in (1, 0, 3, 4):
        shares.accepted(number, is_confirmed=True)
    assert shares.count == 2


@pytest.mark.parametrize(
    ("megabytes_at", "is_leak"),
    [
        pytest.param(lambda _: 80, False, id="steady"),
        pytest.param(lambda at_s: 80 + min(at_s, 1_400) / 20, False, id="warms up"),
        pytest.param(lambda at_s: 80 + 40 * (at_s > 4_000), False, id="one step"),
        pytest.param(lambda at_s: 80 + at_s % 300 / 5, False, id="restarts"),
        pytest.param(lambda at_s: 80 + at_s / 600, True, id="6 MB an hour"),
        pytest.param(lambda at_s: 80 + max(0, at_s - 4_000) / 30, True, id="begins late"),
        pytest.param(lambda at_s: 80 + at_s % 300 / 5 + at_s / 100, True, id="under restarts"),
    ],
)
def test_only_lasting_growth_is_a_leak(
    megabytes_at: Callable[[float], float], is_leak: bool
) -> None:
    rng = random.Random(1)
    series = [(at_s, megabytes_at(at_s) + rng.uniform(-1, 1)) for at_s in range(0, 7_200, 5)]
    medians = resources.levels(series, HOURS_S)
    assert resources.keeps_growing(resources.MEMORY, medians) == is_leak


@pytest.mark.parametrize(
    ("medians", "is_leak"), [([15, 20, 21, 22], False), ([20, 23, 26, 29], True)]
)
def test_thread_pools_may_fill_slowly(medians: list[float], is_leak: bool) -> None:
    assert resources.keeps_growing(resources.THREADS, medians) == is_leak


@pytest.mark.parametrize(
    ("medians", "is_leak"), [([78.6, 82.0, 85.2, 88.2], False), ([80, 90, 100, 111], True)]
)
def test_the_resident_size_may_grow_slowly(medians: list[float], is_leak: bool) -> None:
    assert resources.keeps_growing(resources.RESIDENT, medians) == is_leak


@pytest.mark.skipif(not heap.is_measurable(), reason="only glibc 2.33 or later has mallinfo2")
@pytest.mark.parametrize("object_bytes", [400, 4_000, 1_000_000])
def test_memory_in_use_counts_what_is_kept_but_not_the_gaps_between(object_bytes: int) -> None:
    total_bytes = 40 * resources.MB
    gc.collect()
    before = heap.bytes_in_use()
    kept = [bytes(object_bytes) for _ in range(total_bytes // object_bytes)]
    assert heap.bytes_in_use() - before == pytest.approx(total_bytes, rel=0.25)
    del kept[::2]
    assert heap.bytes_in_use() - before == pytest.approx(total_bytes / 2, rel=0.25)


def test_a_short_run_is_not_judged() -> None:
    assert resources.levels([(at_s, at_s) for at_s in range(400)], 400) == []


def test_the_warm_up_fills_the_caches() -> None:
    caches.fill()
    for cache in caches.FILLED:
        info = cache.function.cache_info()
        assert info.currsize == info.maxsize, cache.function
