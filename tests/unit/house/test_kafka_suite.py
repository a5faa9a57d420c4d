"""The verdict on a run of Apache Kafka's own tests, and the list of those that may fail."""

import re

import pytest

from tests.client_suites.kafka import verdict
from tests.client_suites.kafka.suite import EXPECTED_FAILURES, HERE
from tests.client_suites.kafka.verdict import FAILED, PASSED, SKIPPED, Failure, Result

LISTED = {
    "A.all": Failure("wording", re.compile("too old")),
    "A.some#2": Failure("missing feature", re.compile("too old")),
}
ERROR = "line 7: the record is too old"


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
    assert bool(verdict.surprises([Result(test, status, error=ERROR)], LISTED)) == is_surprise


def test_a_listed_test_must_fail_with_its_own_error() -> None:
    results = [Result("A.all", FAILED, error="line 3: connection refused")]
    assert verdict.surprises(results, LISTED) == results
    assert verdict.second_tries(results, LISTED) == {"A.all"}


def test_an_intermittent_failure_may_pass_but_not_fail_with_another_error() -> None:
    listed = verdict.parse(
        '[[failure]]\nkind = "wording"\nwhy = "?"\nintermittent = true\ntests = {"A.b" = "too old"}'
    )
    other_error = Result("A.b#1", FAILED, error="connection refused")
    results = [other_error, Result("A.b#2", PASSED), Result("A.b#3", FAILED, error=ERROR)]
    assert verdict.surprises(results, listed) == [other_error]


def test_a_traceback_fails_the_run_and_gets_no_second_try() -> None:
    results = [
        Result("A.all#1", FAILED, error=ERROR, has_traceback=True),
        Result("A.all#2", PASSED),
    ]
    assert verdict.surprises(results, LISTED) == results
    assert verdict.second_tries(results, LISTED) == set()


def test_an_error_says_where_it_was_raised_and_what_the_nodes_have_refused() -> None:
    trace = "at B.help(B.java:5)\nat A.send(A.scala:12)\nat A.all(A.scala:40)"
    logs = 'connection closed reason="key 88 is not supported on this listener"'
    error = verdict.describe_error("A.all#1", "EOFException:\n null", trace, logs)
    assert error == "line 12: refused key 88: EOFException: null"


def test_a_listed_test_that_has_not_run_is_named() -> None:
    results = [Result("A.all#1", FAILED), Result("A.some#2", SKIPPED)]
    assert verdict.unknown(results, LISTED) == ["A.some#2"]


def test_the_share_leaves_out_missing_features() -> None:
    results = [Result(test, FAILED, error=ERROR) for test in LISTED] + [Result("A.other", PASSED)]
    summary = verdict.summary(results, LISTED)
    assert "1 of 3 tests passed" in summary
    assert "50.0% of the 2" in summary


def test_a_failure_needs_a_known_kind_of_reason() -> None:
    with pytest.raises(ValueError, match=r"A\.b needs"):
        verdict.parse('[[failure]]\nkind = "not examined"\nwhy = "?"\ntests = {"A.b" = "x"}')


def test_a_failure_needs_an_error() -> None:
    with pytest.raises(ValueError, match="every error"):
        verdict.parse('[[failure]]\nkind = "wording"\nwhy = "?"\ntests = {"A.b" = ".*"}')


def test_the_list_names_only_classes_that_run() -> None:
    classes = {line.rpartition(".")[2] for line in (HERE / "classes.txt").read_text().split()}
    listed = verdict.parse(EXPECTED_FAILURES.read_text())
    assert {test.partition(".")[0] for test in listed} <= classes
