"""When snapshots are written, and when old ones are deleted."""

import pytest

from controller.plan.retention import (
    StoredSnapshot,
    Trigger,
    snapshot_to_trim_to,
    snapshot_to_trim_to_when_full,
)
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch

MB = 1024 * 1024


@pytest.mark.parametrize(
    ("since_bytes", "since_ms", "due"),
    [
        (0, 10**9, False),
        (1, 999, False),
        (1, 1_000, True),
        (99, 0, False),
        (100, 0, True),
    ],
)
def test_a_snapshot_is_due_after_enough_bytes_or_time_if_there_are_new_records(
    since_bytes: int, since_ms: int, due: bool
) -> None:
    assert Trigger(bytes_max=100, interval_ms=1_000).due(since_bytes, since_ms) is due


def test_an_interval_of_zero_disables_snapshots_by_time() -> None:
    assert not Trigger(bytes_max=100, interval_ms=0).due(99, 10**12)


def test_the_spread_delays_snapshots_so_that_nodes_do_not_write_them_together() -> None:
    late = Trigger(bytes_max=100, interval_ms=1_000, jitter=0.999)
    assert not late.due(120, 1_200)
    assert late.due(125, 0)
    assert late.due(1, 1_250)


@pytest.mark.parametrize(
    ("latest_bytes", "enough"), [(0, MB // 4), (4 * MB, MB), (76 * MB, 10 * MB)]
)
def test_small_states_get_snapshots_after_fewer_bytes(latest_bytes: int, enough: int) -> None:
    trigger = Trigger(bytes_max=10 * MB, interval_ms=0)
    assert not trigger.due(enough - 1, 0, latest_bytes)
    assert trigger.due(enough, 0, latest_bytes)


@pytest.mark.parametrize(
    ("ages_ms", "log_bytes", "begins"),
    [
        ([], 10**9, None),
        # The newest snapshot is always kept.
        ([10**9], 10**9, None),
        ([10**9, 10**9], 0, 20),
        ([500, 400, 300], 0, None),
        ([1_001, 400, 300], 0, 20),
        ([1_001, 1_001, 300], 0, 30),
        # Three snapshots of 10 bytes: with 75 bytes of log one has to be deleted, with 85 two.
        ([3, 2, 1], 70, None),
        ([3, 2, 1], 75, 20),
        ([3, 2, 1], 85, 30),
        ([3, 2, 1], 10**9, 30),
    ],
)
def test_the_oldest_snapshots_are_deleted_by_size_and_by_age(
    ages_ms: list[int], log_bytes: int, begins: int | None
) -> None:
    kept = [
        StoredSnapshot(
            snapshot_id=OffsetAndEpoch(Epoch(1), Offset(10 * number)),
            size_bytes=10,
            last_timestamp_ms=10**10 - age_ms,
        )
        for number, age_ms in enumerate(ages_ms, 1)
    ]
    begin = snapshot_to_trim_to(
        kept, log_bytes, now_ms=10**10, retention_bytes=100, retention_ms=1_000
    )
    assert (None if begin is None else begin.offset) == begins
    assert (
        snapshot_to_trim_to(kept, 10**9, now_ms=10**10, retention_bytes=-1, retention_ms=-1) is None
    )


def held(kept: str) -> list[StoredSnapshot]:
    """Returns a snapshot for each letter: s for a sound one, d for a damaged one."""
    return [
        StoredSnapshot(
            snapshot_id=OffsetAndEpoch(Epoch(1), Offset(10 * number)),
            size_bytes=10,
            last_timestamp_ms=10**10,
            damaged=letter == "d",
        )
        for number, letter in enumerate(kept, 1)
    ]


@pytest.mark.parametrize(
    ("kept", "log_bytes", "begins"),
    [
        ("s", 0, None),
        ("d", 0, None),
        ("dd", 10**9, None),
        ("ds", 0, 20),
        ("sd", 0, None),
        ("sd", 10**9, None),
        ("sds", 0, 30),
        ("dsds", 0, 20),
        ("dsds", 10**9, 40),
        ("ssd", 10**9, 20),
        ("dss", 0, 20),
    ],
)
def test_the_log_never_begins_at_a_damaged_snapshot(
    kept: str, log_bytes: int, begins: int | None
) -> None:
    """A damaged snapshot is deleted when a later one is sound."""
    found = held(kept)
    begin = snapshot_to_trim_to(
        found, log_bytes, now_ms=10**10, retention_bytes=100, retention_ms=-1
    )
    assert (None if begin is None else begin.offset) == begins


@pytest.mark.parametrize(
    ("kept", "begins"), [("", None), ("d", None), ("s", 10), ("ss", 20), ("ssd", 20), ("dsd", 20)]
)
def test_on_a_full_disk_only_the_latest_sound_snapshot_is_kept(
    kept: str, begins: int | None
) -> None:
    """Even if the retention settings would keep more."""
    found = held(kept)
    begin = snapshot_to_trim_to_when_full(found)
    assert (None if begin is None else begin.offset) == begins
