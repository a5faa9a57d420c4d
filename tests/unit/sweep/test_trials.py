"""Which faults a sweep tries, in which order."""

import pytest

from klamm.common.faults.fault import TEST_PRODUCER
from klamm.common.faults.recorded import RecordedRequest
from klamm.sweep.report import fault_line
from klamm.sweep.trials import planned


def sent(
    api: str, client_id: str = "shop", *, is_done: bool = True, **place: object
) -> RecordedRequest:
    return RecordedRequest(api, client_id, (place,), is_done)


ORDER = sent("Produce", topic="orders", partition=0)
BILL = sent("Produce", topic="bills", partition=1)
COMMIT = sent("OffsetCommit", group="billing", topic="orders", partition=0)
LOST = 'then="response lost"'


def lines(first: list[RecordedRequest], second: list[RecordedRequest] | None = None) -> list[str]:
    trials, _ = planned(first, first if second is None else second)
    return [fault_line(trial.fault) for trial in trials]


def test_the_most_telling_faults_come_first() -> None:
    reads = [sent("Metadata"), sent("Fetch", topic="orders"), sent("Heartbeat", group="billing")]
    trials, _ = planned([*reads, COMMIT, ORDER, ORDER], [ORDER, COMMIT, ORDER])
    assert [trial.what for trial in trials] == [
        "the response to the 1st Produce for orders is lost",
        "the response to the 1st OffsetCommit for billing and orders is lost",
        "the 1st Produce for orders gets NOT_ENOUGH_REPLICAS",
        "the 1st OffsetCommit for billing and orders gets COORDINATOR_LOAD_IN_PROGRESS",
        "the 1st Produce for orders gets TOPIC_AUTHORIZATION_FAILED",
        "the 1st OffsetCommit for billing and orders gets REBALANCE_IN_PROGRESS",
        "the response to the 2nd Produce for orders is lost",
        "the 2nd Produce for orders gets NOT_ENOUGH_REPLICAS",
        "the 2nd Produce for orders gets TOPIC_AUTHORIZATION_FAILED",
    ]
    assert [trial.what for trial in trials if trial.is_final] == [
        trial.what for trial in trials if "FAILED" in trial.what or "REBALANCE" in trial.what
    ]


@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        ([ORDER], [f'"Produce", {LOST}']),
        ([ORDER, ORDER], [f'"Produce", {LOST}', f'"Produce", {LOST}, after=1']),
        (
            [ORDER, BILL],
            [f'"Produce", topic="orders", {LOST}', f'"Produce", topic="bills", {LOST}'],
        ),
        (
            [ORDER, sent("Produce", "web", topic="orders")],
            [f'"Produce", client_id="shop", {LOST}', f'"Produce", client_id="web", {LOST}'],
        ),
        (
            [sent("Produce", TEST_PRODUCER, topic="orders"), ORDER],
            [f'"Produce", client_id="shop", {LOST}'],
        ),
        ([sent("Produce", is_done=False, topic="orders"), ORDER], [f'"Produce", {LOST}']),
    ],
)
def test_a_fault_names_only_what_it_needs(
    requests: list[RecordedRequest], expected: list[str]
) -> None:
    lost = [line for line in lines(requests) if "response lost" in line]
    assert lost == [f"kafka.fault({line})" for line in expected]


def test_names_that_are_new_in_each_run_are_matched_by_their_order() -> None:
    def run(suffix: str) -> list[RecordedRequest]:
        return [
            sent("Produce", f"client-{suffix}", topic=f"{name}-{suffix}", partition=len(suffix))
            for name in ("orders", "bills", "orders")
        ]

    trials, differing = planned(run("7f3a"), run("b2"))
    assert differing == []
    assert [
        (trial.what, trial.fault.after, trial.fault.topic)
        for trial in trials
        if trial.fault.then == "response lost"
    ] == [
        ("the response to the 1st Produce for orders-7f3a is lost", 0, None),
        ("the response to the 1st Produce for bills-7f3a is lost", 1, None),
        ("the response to the 2nd Produce for orders-7f3a is lost", 2, None),
    ]


def test_what_differs_from_run_to_run_is_told_and_not_tried() -> None:
    trials, differing = planned([ORDER, ORDER, COMMIT], [ORDER])
    assert {trial.fault.after for trial in trials} == {0}
    assert {trial.fault.api for trial in trials} == {"Produce"}
    assert differing == [
        "Produce for orders, 1 or 2 times",
        "OffsetCommit for billing and orders, 0 or 1 times",
    ]


def test_brokers_are_killed_last_and_only_if_the_test_can_do_without_them() -> None:
    requests = [ORDER, COMMIT, sent("CreateTopics", topic="orders")]
    with_kills, without = (planned(requests, requests, can_kill=can)[0] for can in (True, False))
    assert with_kills[: len(without)] == without
    assert [trial.what for trial in with_kills[len(without) :]] == [
        "a broker is killed when it has handled the 1st Produce for orders",
        "a broker is killed when it has handled the 1st OffsetCommit for billing and orders",
    ]
