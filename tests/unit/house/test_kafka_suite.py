"""The verdict on a run of Apache Kafka's own tests, and the list of those that may fail."""

import pytest

from tests.client_suites.kafka import verdict
from tests.client_suites.kafka.suite import EXPECTED_FAILURES, HERE
from tests.client_suites.kafka.verdict import FAILED, PASSED, SKIPPED, Result

LISTED = {"A.all": "wording", "A.some#2": "missing feature"}


@pytest.mark.parametrize(
    ("test", "status", "is_surprise"),
    [
        ("A.other", PASSED, False),
        ("A.other", FAILED, True),
        ("A.other", SKIPPED, False),
        ("A.all#1", FAILED, False),
        ("A.all#2", PASSED, True),
        ("A.some#1", FAILED, True),
        ("A.some#2", FAILED, False),
    ],
)
def test_exactly_the_listed_tests_must_fail(test: str, status: str, is_surprise: bool) -> None:
    assert bool(verdict.surprises([Result(test, status)], LISTED)) == is_surprise


def test_a_listed_test_that_has_not_run_is_named() -> None:
    results = [Result("A.all#1", FAILED), Result("A.some#2", SKIPPED)]
    assert verdict.unknown(results, LISTED) == ["A.some#2"]


def test_the_share_leaves_out_missing_features() -> None:
    results = [Result("A.other", PASSED), Result("A.all", FAILED), Result("A.some#2", FAILED)]
    summary = verdict.summary(results, LISTED)
    assert "1 of 3 tests passed" in summary
    assert "50.0% of the 2" in summary


def test_a_failure_needs_a_known_kind_of_reason() -> None:
    with pytest.raises(ValueError, match=r"A\.b needs"):
        verdict.parse('[[failure]]\nkind = "not examined"\nwhy = "?"\ntests = ["A.b"]')


def test_the_list_names_only_classes_that_run() -> None:
    classes = {line.rpartition(".")[2] for line in (HERE / "classes.txt").read_text().split()}
    listed = verdict.parse(EXPECTED_FAILURES.read_text())
    assert {test.partition(".")[0] for test in listed} <= classes
