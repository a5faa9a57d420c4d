"""What share groups do with records: none is with two members or delivered too often, and a refused
acknowledgement changes nothing."""

from collections.abc import Callable
from random import Random

import pytest

from broker.shares.deliveries import (
    FINISHED_STATES,
    Acknowledgement,
    AcknowledgeType,
    AcquiredRange,
    AcquireLimits,
    Deliveries,
    DeliveryLimits,
    OffsetRun,
    RecordState,
)
from klamm.common.errors import ApiError, ErrorCode

ACCEPT = AcknowledgeType.ACCEPT
RELEASE = AcknowledgeType.RELEASE
REJECT = AcknowledgeType.REJECT
GAP = AcknowledgeType.GAP
RENEW = AcknowledgeType.RENEW


LIMITS = DeliveryLimits()


def take(
    deliveries: Deliveries,
    last: int,
    member: str = "a",
    records_max: int = 500,
    *,
    limits: DeliveryLimits = LIMITS,
    now_ms: int = 0,
    is_strict: bool = False,
) -> list[AcquiredRange]:
    """Acquire what there is up to `last`, from batches of 10."""
    first = deliveries.next_offset(limits.locks_max)
    assert first is not None
    batches = [(at, at + 9) for at in range(first // 10 * 10, last + 1, 10)]
    wanted = AcquireLimits(records_max, 500, is_strict)
    return deliveries.acquire(member, (first, batches[-1][1]), batches, wanted, limits, now_ms)


def answer(
    deliveries: Deliveries,
    first: int,
    last: int,
    *answers: int,
    member: str = "a",
    limits: DeliveryLimits = LIMITS,
    now_ms: int = 0,
) -> None:
    deliveries.acknowledge(member, [Acknowledgement(first, last, answers)], limits, now_ms)


def test_members_get_different_records() -> None:
    deliveries = Deliveries(0)
    assert take(deliveries, 9) == [AcquiredRange(0, 9, 1)]
    assert take(deliveries, 19, "b") == [AcquiredRange(10, 19, 1)]


def test_the_start_follows_the_first_unfinished_record() -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    answer(deliveries, 5, 9, ACCEPT)
    assert deliveries.start == 0
    answer(deliveries, 0, 3, ACCEPT, REJECT, GAP, ACCEPT)
    assert deliveries.start == 4
    answer(deliveries, 4, 4, ACCEPT)
    assert (deliveries.start, list(deliveries.runs)) == (10, [])


def test_released_and_expired_records_come_again() -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    answer(deliveries, 0, 1, RELEASE)
    assert take(deliveries, 9, "b") == [AcquiredRange(0, 1, 2)]
    assert deliveries.next_deadline_ms == 30_000
    assert deliveries.expire(30_000, DeliveryLimits())
    assert take(deliveries, 9, "b") == [AcquiredRange(0, 1, 3), AcquiredRange(2, 9, 2)]


def test_a_renewed_lock_lasts_longer() -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    answer(deliveries, 0, 9, RENEW, now_ms=20_000)
    assert not deliveries.expire(30_000, DeliveryLimits())
    assert deliveries.next_deadline_ms == 50_000


def test_a_member_that_is_gone_holds_nothing() -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    assert deliveries.release("a", DeliveryLimits())
    assert take(deliveries, 9, "b") == [AcquiredRange(0, 9, 2)]


@pytest.mark.parametrize("has_dead_letters", [False, True])
def test_a_record_is_given_up_after_the_last_delivery(has_dead_letters: bool) -> None:
    limits = DeliveryLimits(deliveries_max=2, has_dead_letters=has_dead_letters)
    deliveries = Deliveries(0)
    for _ in range(2):
        take(deliveries, 9, limits=limits)
        answer(deliveries, 0, 9, RELEASE, limits=limits)
    if has_dead_letters:
        (dead,) = deliveries.dead_letters(deliveries.runs_to_store())
        assert (dead.first, dead.last, dead.delivery_count) == (0, 9, 2)
        deliveries.archive([dead])
    assert deliveries.start == 10


def test_suspicious_records_are_delivered_in_smaller_parts_and_then_alone() -> None:
    deliveries = Deliveries(0, [OffsetRun(0, 9, RecordState.AVAILABLE, 3)])
    assert take(deliveries, 9) == [AcquiredRange(0, 4, 4)]
    deliveries = Deliveries(0, [OffsetRun(0, 9, RecordState.AVAILABLE, 4)])
    assert take(deliveries, 9) == [AcquiredRange(0, 0, 5)]


def fetches_until_done(jobs: range, fails: Callable[[int, int], bool]) -> dict[int, list[int]]:
    """Work off jobs that are a batch each. `fails` gets a job's offset and its delivery count.
    Returns the sizes of the fetches, by delivery count."""
    deliveries = Deliveries(0)
    batches = [(offset, offset) for offset in jobs]
    sizes: dict[int, list[int]] = {}
    while parts := deliveries.acquire(
        "a", (0, jobs[-1]), batches, AcquireLimits(500, 500), LIMITS, 0
    ):
        (count,) = {part.delivery_count for part in parts}
        offsets = [offset for part in parts for offset in range(part.first, part.last + 1)]
        sizes.setdefault(count, []).append(len(offsets))
        for offset in offsets:
            answer(deliveries, offset, offset, RELEASE if fails(offset, count) else ACCEPT)
    return sizes


@pytest.mark.parametrize("jobs", [range(100), range(0, 200, 2)], ids=["dense", "between markers"])
def test_after_an_outage_jobs_come_in_halves_and_poisoned_ones_alone(jobs: range) -> None:
    sizes = fetches_until_done(jobs, lambda offset, count: count <= 3 or offset in (10, 12))
    assert sizes == {1: [100], 2: [100], 3: [100], 4: [50, 50], 5: [1, 1]}


def test_scattered_jobs_that_fail_come_together() -> None:
    sizes = fetches_until_done(range(100), lambda offset, count: count <= 3 and offset % 5 == 0)
    assert sizes == {1: [100], 2: [20], 3: [20], 4: [10, 10]}


def test_a_last_delivery_does_not_join_other_suspicious_records() -> None:
    deliveries = Deliveries(
        0, [OffsetRun(0, 1, RecordState.AVAILABLE, 3), OffsetRun(2, 9, RecordState.AVAILABLE, 4)]
    )
    assert take(deliveries, 19) == [AcquiredRange(0, 1, 4)]
    assert take(deliveries, 19) == [AcquiredRange(2, 2, 5)]


def test_the_parts_are_halved_with_each_further_delivery() -> None:
    limits = DeliveryLimits(deliveries_max=10)
    deliveries = Deliveries(0)
    for size in (80, 80, 80, 80, 80, 40, 20, 10, 5, 1):
        (part,) = take(deliveries, 79, limits=limits)
        assert (part.first, part.last) == (0, size - 1)
        answer(deliveries, part.first, part.last, RELEASE, limits=limits)


def test_whole_batches_unless_the_member_wants_an_exact_number() -> None:
    assert take(Deliveries(0), 29, records_max=12) == [AcquiredRange(0, 19, 1)]
    assert take(Deliveries(0), 29, records_max=12, is_strict=True) == [AcquiredRange(0, 11, 1)]


def test_no_more_than_the_limit_of_locks() -> None:
    deliveries = Deliveries(0)
    limits = DeliveryLimits(locks_max=20)
    assert take(deliveries, 49, limits=limits) == [AcquiredRange(0, 19, 1)]
    assert deliveries.next_offset(20) is None


def test_what_is_not_in_the_log_is_finished() -> None:
    """Compacted records, transaction markers, and aborted transactions."""
    deliveries = Deliveries(0)
    deliveries.acquire(
        "a", (0, 30), [(5, 9), (20, 29)], AcquireLimits(500, 500), DeliveryLimits(), 0
    )
    assert deliveries.start == 5
    answer(deliveries, 5, 9, ACCEPT)
    assert deliveries.start == 20


def test_the_next_leader_delivers_locked_records_again() -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    answer(deliveries, 4, 5, ACCEPT)
    answer(deliveries, 8, 9, RELEASE)
    following = Deliveries(deliveries.start, deliveries.runs_to_store())
    assert take(following, 9, "b") == [
        AcquiredRange(0, 3, 1),
        AcquiredRange(6, 7, 1),
        AcquiredRange(8, 9, 2),
    ]


@pytest.mark.parametrize("has_dead_letters", [False, True])
def test_all_that_is_finished_behind_a_long_job_is_one_run(has_dead_letters: bool) -> None:
    """Each acknowledgement stores all runs."""
    limits = DeliveryLimits(deliveries_max=2, has_dead_letters=has_dead_letters)
    deliveries = Deliveries(0)
    take(deliveries, 9, limits=limits)
    answer(deliveries, 1, 9, *[ACCEPT, REJECT, GAP] * 2, *[RELEASE] * 3, limits=limits)
    take(deliveries, 9, limits=limits)
    answer(deliveries, 7, 9, ACCEPT, RELEASE, ACCEPT, limits=limits)
    if has_dead_letters:
        stored = deliveries.runs_to_store()
        deliveries = Deliveries(deliveries.start, stored)  # The next leader.
        pending = deliveries.dead_letters(stored)
        assert [(run.first, run.delivery_count) for run in pending] == [(2, 1), (5, 1), (8, 2)]
        deliveries.archive(pending)
    assert deliveries.runs_to_store() == [OffsetRun(1, 9, RecordState.ARCHIVED)]


def test_a_late_acceptance_is_refused_until_the_start_has_passed_the_dead_letter() -> None:
    """As in Kafka."""
    limits = DeliveryLimits(has_dead_letters=True)
    deliveries = Deliveries(0, [OffsetRun(0, 0, RecordState.AVAILABLE, 4)])
    take(deliveries, 9, limits=limits)
    deliveries.expire(limits.lock_ms, limits)
    with pytest.raises(ApiError, match="INVALID_RECORD_STATE"):
        answer(deliveries, 0, 0, ACCEPT, limits=limits)
    deliveries.archive(deliveries.runs_to_store())
    answer(deliveries, 0, 0, ACCEPT, limits=limits)
    assert (deliveries.start, deliveries.runs) == (1, [])


def test_deleted_records_are_finished() -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    deliveries.advance_to_log_start(5)
    answer(deliveries, 0, 9, ACCEPT)
    assert deliveries.start == 10


@pytest.mark.parametrize(
    ("first", "last", "member", "code"),
    [
        (0, 9, "b", ErrorCode.INVALID_RECORD_STATE),
        (8, 10, "a", ErrorCode.INVALID_REQUEST),
        (10, 10, "a", ErrorCode.INVALID_REQUEST),
        (0, 9, "a", ErrorCode.INVALID_RECORD_STATE),
    ],
)
def test_a_refused_acknowledgement_changes_nothing(
    first: int, last: int, member: str, code: ErrorCode
) -> None:
    deliveries = Deliveries(0)
    take(deliveries, 9)
    answer(deliveries, 5, 5, ACCEPT)
    before = list(deliveries.runs)
    given = [Acknowledgement(0, 1, [ACCEPT]), Acknowledgement(first, last, [ACCEPT])]
    with pytest.raises(ApiError) as refused:
        deliveries.acknowledge(member, given, DeliveryLimits(), 0)
    assert (refused.value.code, deliveries.runs) == (code, before)


@pytest.mark.parametrize("seed", range(20))
def test_any_order_of_events(seed: int) -> None:
    """A record is with one member at a time, each delivery is counted, and finished records never
    come again."""
    rng = Random(seed)
    deliveries = Deliveries(0)
    end = 0
    now_ms = 0
    limits = DeliveryLimits(
        lock_ms=10,
        deliveries_max=rng.choice([2, 3, 5]),
        locks_max=40,
        has_dead_letters=rng.random() < 0.3,
    )
    batches: list[tuple[int, int]] = []
    counts: dict[int, int] = {}
    finished: set[int] = set()
    for _ in range(200):
        now_ms += rng.randrange(3)
        event = rng.random()
        if event < 0.3:
            size = rng.randrange(1, 8)
            batches.append((end, end + size - 1))
            end += size + rng.choice([0, 0, 0, 2])
        elif event < 0.6:
            first = deliveries.next_offset(limits.locks_max)
            read = [batch for batch in batches if first is not None and batch[1] >= first][:3]
            if first is not None and read:
                held = {run for run in deliveries.runs if run.state is RecordState.ACQUIRED}
                wanted = AcquireLimits(rng.randrange(1, 20), 5, rng.random() < 0.5)
                member = rng.choice("abc")
                for part in deliveries.acquire(
                    member, (first, read[-1][1]), read, wanted, limits, now_ms
                ):
                    for offset in range(part.first, part.last + 1):
                        assert offset not in finished
                        assert not any(run.first <= offset <= run.last for run in held)
                        assert (
                            part.delivery_count
                            == counts.get(offset, 0) + 1
                            <= limits.deliveries_max
                        )
                        counts[offset] = part.delivery_count
        elif event < 0.9:
            locks = [run for run in deliveries.runs if run.state is RecordState.ACQUIRED]
            if locks:
                lock = rng.choice(locks)
                first = rng.randrange(lock.first, lock.last + 1)
                last = rng.randrange(first, lock.last + 1)
                answers = [rng.randrange(5) for _ in range(rng.choice([1, last - first + 1]))]
                answer(
                    deliveries,
                    first,
                    last,
                    *answers,
                    member=lock.member_id,
                    limits=limits,
                    now_ms=now_ms,
                )
        elif event < 0.95:
            deliveries.expire(now_ms, limits)
        else:
            deliveries.release(rng.choice("abc"), limits)
        deliveries.archive(deliveries.dead_letters(deliveries.runs_to_store())[:1])
        finished.update(range(deliveries.start))
        for run in deliveries.runs:
            if run.state in FINISHED_STATES:
                finished.update(range(run.first, run.last + 1))
        ends = [run.last for run in deliveries.runs]
        assert all(last < run.first for last, run in zip(ends, deliveries.runs[1:], strict=False))
