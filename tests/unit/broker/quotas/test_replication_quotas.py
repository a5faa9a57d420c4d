"""The arithmetic of replication quotas. `tests/sim/brokers/throttles.py` has whole brokers."""

from collections import Counter

from hypothesis import given, settings
from hypothesis import strategies as st

from broker.quotas.replication import BURST_MS, PORTION_MS, ReplicationQuota, ThrottledPartitions

MAX_BYTES = 1 << 20
HOUR_MS = 3_600_000
TURNS = 200


def quota_of(rate: int) -> ReplicationQuota:
    quota = ReplicationQuota()
    quota.set_rate(rate, now_ms=0)
    return quota


def fetcher_of(quota: ReplicationQuota, *keys: str) -> ThrottledPartitions[str]:
    fetcher = ThrottledPartitions[str](quota, MAX_BYTES)
    assert [fetcher.max_bytes(key) for key in keys] == [0] * len(keys)
    return fetcher


@settings(max_examples=50)
@given(
    rate=st.integers(0, 10**7),
    batch_sizes=st.lists(st.integers(70, MAX_BYTES), min_size=1, max_size=3),
)
def test_fetchers_share_the_rate_whatever_the_size_of_their_batches(
    rate: int, batch_sizes: list[int]
) -> None:
    quota = quota_of(rate)
    rate = max(1, rate)
    fetchers = [fetcher_of(quota, f"{number}a", f"{number}b") for number in range(len(batch_sizes))]
    slack_bytes = len(fetchers) * (max(batch_sizes) + rate * (BURST_MS + PORTION_MS) // 1_000 + 1)
    turns = Counter[str]()
    now_ms = 0
    fetched_bytes = 0
    while turns.total() < TURNS:
        for fetcher, batch_bytes in zip(fetchers, batch_sizes, strict=True):
            if (key := fetcher.begin_turn(now_ms)) is not None:
                size_bytes = max(1, fetcher.max_bytes(key) // batch_bytes) * batch_bytes
                assert fetcher.on_records(key, size_bytes, now_ms)
                turns[key] += 1
                fetched_bytes += size_bytes
        assert abs(fetched_bytes - rate * now_ms // 1_000) <= slack_bytes
        now_ms += min(fetcher.wait_ms(now_ms) or 0 for fetcher in fetchers)
    assert len(turns) == 2 * len(fetchers)
    assert min(turns.values()) >= TURNS // len(turns) // 2


def test_the_highest_rate_lets_all_fetchers_ask_for_their_maximum_at_once() -> None:
    quota = quota_of(2**63 - 1)
    for fetcher in [fetcher_of(quota, "a") for _ in range(3)]:
        assert fetcher.begin_turn(now_ms=1) == "a"
        assert fetcher.max_bytes("a") == MAX_BYTES


def test_an_idle_quota_allows_only_a_short_burst() -> None:
    assert quota_of(1_000).portion_bytes(MAX_BYTES, HOUR_MS) == BURST_MS + PORTION_MS


def test_a_new_rate_forgets_what_was_sent_but_the_same_rate_does_not() -> None:
    quota = quota_of(1_000)
    quota.spend(MAX_BYTES, now_ms=0)
    reservation = quota.reserve(1, now_ms=0)
    quota.set_rate(1_000, now_ms=0)
    assert quota.wait_ms(0, reservation) == MAX_BYTES
    quota.set_rate(1, now_ms=0)
    assert quota.wait_ms(0, reservation) == quota.wait_ms(0) == 0


def test_a_leader_that_does_not_respond_holds_up_no_other_fetcher() -> None:
    quota = quota_of(1_000)
    stuck = fetcher_of(quota, "stuck")
    other = fetcher_of(quota, "other")
    assert stuck.begin_turn(now_ms=0) == "stuck"
    assert other.wait_ms(now_ms=0) == PORTION_MS
    assert other.begin_turn(now_ms=PORTION_MS) == "other"


def test_the_turn_of_a_removed_partition_goes_to_the_next_one() -> None:
    fetcher = fetcher_of(quota_of(1_000), "a", "b")
    assert fetcher.begin_turn(now_ms=0) == "a"
    assert not fetcher.on_records("b", MAX_BYTES, now_ms=0), "these are free"
    fetcher.remove("a", now_ms=0)
    assert fetcher.begin_turn(now_ms=0) == "b"
