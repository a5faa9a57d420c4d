"""Which faults a sweep tries, in which order."""

import pytest

from klamm.faults.fault import TEST_PRODUCER
from klamm.faults.recorded import RecordedRequest
from klamm_tools.sweep.report import fault_line
from klamm_tools.sweep.trials import (
    LATE_MS,
    Scope,
    Target,
    TargetFilter,
    Trial,
    is_selected,
    plan_trials,
)


def sent(
    api: str, client_id: str = "shop", *, is_done: bool = True, **place: object
) -> RecordedRequest:
    return RecordedRequest(api, client_id, (place,), is_done)


ORDER = sent("Produce", topic="orders", partition=0)
BILL = sent("Produce", topic="bills", partition=1)
COMMIT = sent("OffsetCommit", group="billing", topic="orders", partition=0)
LOST = 'then="response lost"'


INPUT = [
    sent("Produce", TEST_PRODUCER, topic="orders", partition=0),
    sent("JoinGroup", group="billing"),
    sent("Fetch", is_done=False, topic="orders", partition=0),
    sent("Fetch", topic="orders", partition=0),
]
BILLING = [*INPUT, BILL, COMMIT, BILL, COMMIT]


def trials_of(requests: list[RecordedRequest], scope: Scope | None = None) -> list[Trial]:
    return plan_trials(requests, requests, scope or Scope())


def lines(requests: list[RecordedRequest], scope: Scope | None = None) -> list[str]:
    return [fault_line(trial.fault) for trial in trials_of(requests, scope)]


def test_each_kind_of_fault_is_tried_once_before_any_is_tried_twice() -> None:
    trials = trials_of(BILLING, Scope(can_kill_brokers=True, has_applications=True))
    kinds = [(one.fault.api, one.fault.then, one.fault.when, one.fault.times) for one in trials]
    first_round = len(set(kinds))
    assert len(set(kinds[:first_round])) == first_round < len(kinds)


@pytest.mark.parametrize("batches", [1, 2, 5])
def test_the_default_list_does_not_depend_on_the_number_of_requests(batches: int) -> None:
    trials = trials_of([*INPUT, *batches * [BILL, COMMIT]], Scope(True, has_applications=True))
    assert [trial.what for trial in trials if is_selected(trial, (), is_all=False)] == [
        "the 1st Produce for bills gets TOPIC_AUTHORIZATION_FAILED",
        "a tombstone arrives before the 1st Produce for orders",
        "the consumer is expelled before the 1st OffsetCommit for billing and orders",
        "the group rebalances after the 1st Fetch for orders",
        "the application gets SIGTERM after the 1st Fetch for orders",
        "the application is killed before the 1st Produce for bills",
        "an undecodable value arrives before the 1st Produce for orders",
        "the records of the 1st Produce for orders have a header without a value",
        "logs start at a large offset, have gaps, and end with transaction markers",
        "the response to the 1st Produce for bills is lost",
        "the application is killed after the 1st Fetch for orders",
    ]


@pytest.mark.parametrize(("is_all", "count"), [(False, 2), (True, 4)])
def test_faults_are_chosen_by_name(is_all: bool, count: int) -> None:
    trials = trials_of([ORDER, ORDER])
    assert sum(is_selected(one, ["NOT_ENOUGH_REPLICAS"], is_all=is_all) for one in trials) == count


def test_an_application_without_a_group_is_killed() -> None:
    assert "application killed" in "".join(lines([ORDER], Scope(has_applications=True)))


@pytest.mark.parametrize(
    ("requests", "scope", "absent"),
    [
        (BILLING, Scope(), ["application", "broker killed"]),
        ([ORDER], Scope(has_applications=True), ["rebalance", "tombstone", "log"]),
        (
            [request for request in BILLING if request.api != "JoinGroup"],
            Scope(has_applications=True),
            ["rebalance", "expelled"],
        ),
    ],
)
def test_only_faults_that_can_happen(
    requests: list[RecordedRequest], scope: Scope, absent: list[str]
) -> None:
    found = lines(requests, scope)
    assert found
    assert [word for word in absent if word in "".join(found)] == []


def test_the_records_with_which_a_test_feeds_the_code_are_not_refused() -> None:
    feeding = sent("Produce", "feeder", topic="orders", partition=0)
    refused = 'kafka.fault("Produce", topic="orders", then="TOPIC_AUTHORIZATION_FAILED")'
    assert refused.replace("orders", "bills") in lines([feeding, *BILLING[1:]])
    assert refused not in lines([feeding, *BILLING[1:]])
    # Here it is the application that writes, and the test that reads.
    assert "AUTHORIZATION" in "".join(lines([feeding, *INPUT[1:]], Scope(has_applications=True)))


def test_one_of_several_partitions_comes_late() -> None:
    late = f'"Fetch", topic="orders", partition=0, then="response late", delay_ms={LATE_MS}'
    assert late not in "".join(lines(BILLING))
    other = sent("Produce", TEST_PRODUCER, topic="orders", partition=1)
    assert f"kafka.fault({late}, times=None)" in lines([other, *BILLING])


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

    trials = plan_trials(run("7f3a"), run("b2"), Scope())
    assert [
        (trial.what, trial.fault.after, trial.fault.topic)
        for trial in trials
        if trial.fault.then == "response lost"
    ] == [
        ("the response to the 1st Produce for orders-* is lost", 0, None),
        ("the response to the 1st Produce for bills-* is lost", 1, None),
        ("the response to the 2nd Produce for orders-* is lost", 2, None),
    ]


def test_what_differs_from_run_to_run_is_not_tried() -> None:
    trials = plan_trials([ORDER, ORDER, COMMIT], [ORDER], Scope())
    assert {trial.fault.after for trial in trials} == {0}
    assert {trial.fault.api for trial in trials} == {"Produce"}


def test_headings_are_short() -> None:
    def run(suffix: str) -> list[RecordedRequest]:
        return [sent("OffsetCommit", group=200 * "g", topic=f"{200 * 't'}-{suffix}")]

    trials = plan_trials(run("7f3a"), run("b2"), Scope())
    assert max(len(trial.what) for trial in trials) < 140


def generated(suffix: str) -> list[RecordedRequest]:
    """A run of a test whose names have nothing in common with those of another run."""
    feeding = sent("Produce", topic=f"{suffix}1", partition=0)
    result = sent("Produce", topic=f"{suffix}2", partition=0)
    commit = sent("OffsetCommit", group=f"{suffix}3", topic=f"{suffix}1", partition=0)
    return [feeding, feeding, sent("Fetch", topic=f"{suffix}1", partition=0), result, commit]


def test_names_without_a_lasting_part_are_described() -> None:
    trials = plan_trials(generated("a"), generated("b"), Scope())
    assert {
        "the response to the 1st Produce for the output topic is lost",
        "the response to the 1st OffsetCommit for the group and the input topic is lost",
    } <= {trial.what for trial in trials}


@pytest.mark.parametrize("batches", [1, 2, 3])
def test_a_topic_with_a_new_name_is_hit_however_other_topics_are_batched(batches: int) -> None:
    trial = plan_trials(generated("a"), generated("b"), Scope())[0]
    assert (trial.fault.after, trial.target) == (2, Target(topic=1, after=0))
    aiming = TargetFilter(Target(topic=1, after=0))
    topics = [*batches * ["c1"], "c2", "c1", "c2"]
    assert [topic for topic in topics if aiming.accepts([topic])] == ["c2", "c2"]


def test_a_request_for_two_new_topics_is_tried_once() -> None:
    def run(suffix: str) -> list[RecordedRequest]:
        places = ({"topic": f"orders-{suffix}"}, {"topic": f"bills-{suffix}"})
        return [RecordedRequest("CreateTopics", "shop", places, is_done=True)]

    assert len(plan_trials(run("a"), run("b"), Scope())) == 1
