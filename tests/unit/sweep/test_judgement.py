"""Which failed runs are findings, and which are notes."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from klamm.common.faults.fault import OBSERVER, TEST_PRODUCER, Fault
from klamm.common.faults.recorded import ReadStart, RecordedRequest
from klamm.sweep.errors import Error
from klamm.sweep.judgement import Class, judged
from klamm.sweep.runs import ApplicationRun, Run
from klamm.sweep.trials import Trial
from klamm.sweep.verdict import Fact, FactKind, TopicContents


def sent(api: str, topic: str, client_id: str = "shop", *, is_done: bool = True) -> RecordedRequest:
    return RecordedRequest(api, client_id, ({"topic": topic, "partition": 0},), is_done)


REQUESTS = [sent("Produce", "in", TEST_PRODUCER), sent("Fetch", "in"), sent("Produce", "out")]
REFUSED = [sent("Produce", "out", is_done=False)]
DELETED = [sent("Produce", "out"), sent("DeleteTopics", "out")]
LOOKED = [*REFUSED, sent("Fetch", "out", OBSERVER, is_done=False)]


def run(error: Error | None, out: str = "ab", uncommitted: int = 0, **more: Any) -> Run:
    """A run of a service that copies `a` and `b`. Each letter of `out` is a record."""
    topics = {
        "in": TopicContents(Counter([b"a", b"b"]), uncommitted, is_transactional=False),
        "out": TopicContents(
            Counter(letter.encode() for letter in out), 0, more.pop("is_transactional", False)
        ),
    }
    return replace(Run(error, hits=1, took_s=1.0, requests=REQUESTS, topics=topics), **more)


def trial(then: str, api: str | None = "Produce", **more: Any) -> Trial:
    return Trial(Fault(api=api, then=then, times=1 if api else None), "it fails", None, **more)


USUAL = 2 * [run(None)]
DENIED, KILLED = trial("TOPIC_AUTHORIZATION_FAILED"), trial("application killed")
TOMBSTONE, LOG = trial("tombstone"), trial("production log", None)
COMMIT, REBALANCE = trial("REBALANCE_IN_PROGRESS", "OffsetCommit"), trial("rebalance", "Fetch")
CHECK = Error(text="AssertionError", is_check=True, is_in_test=True)
TIMEOUT = Error(text="TimeoutError", is_timeout=True, is_in_test=True)
OTHER = Error(text="AttributeError: 'NoneType' object has no attribute 'decode'")
LOUD = Error(text="RuntimeError: not sent", causes="TopicAuthorizationFailedError: out")
MISSING = [Fact(FactKind.MISSING, 'out does not have "a"')]

CASES = {
    "lost, and the test fails with any error": (
        DENIED,
        run(OTHER, "b", 2, facts=MISSING, requests=LOOKED),
        Class.FINDING,
    ),
    "lost and committed, although the error was raised": (
        DENIED,
        run(LOUD, "b", facts=MISSING),
        Class.FINDING,
    ),
    "raised, and not committed": (DENIED, run(LOUD, "", 2, facts=MISSING), Class.GAVE_UP),
    "returned to a test that did not look at the data": (
        DENIED,
        run(CHECK, "b", facts=MISSING, requests=REFUSED),
        Class.GAVE_UP,
    ),
    "a thread has stopped, and has said why": (
        DENIED,
        run(TIMEOUT, "", 2, output="Topic authorization failed"),
        Class.GAVE_UP,
    ),
    "an application has stopped for good, and has said why": (
        DENIED,
        run(TIMEOUT, "", 2, applications=[ApplicationRun("shop", [LOUD], is_running=False)]),
        Class.GAVE_UP,
    ),
    "an application runs, but is stuck": (
        DENIED,
        run(TIMEOUT, "", 2, applications=[ApplicationRun("shop", [LOUD])]),
        Class.FINDING,
    ),
    "an application has recovered from the injected error": (
        DENIED,
        run(None, applications=[ApplicationRun("shop", [LOUD])]),
        Class.GAVE_UP,
    ),
    "an application has crashed with another error": (
        TOMBSTONE,
        run(None, applications=[ApplicationRun("shop", [OTHER])]),
        Class.FINDING,
    ),
    "a fixture has failed": (DENIED, run(OTHER, phase="setup"), Class.SET_UP),
    "the test's input was refused": (
        trial("TOPIC_AUTHORIZATION_FAILED", feeds_code=True),
        run(CHECK, "b"),
        Class.SET_UP,
    ),
    "the test's own producer was refused": (
        trial("TOPIC_AUTHORIZATION_FAILED", is_input=True),
        run(CHECK, is_sent_by_test=True),
        Class.SET_UP,
    ),
    "the test itself has created a topic": (
        trial("response lost", "CreateTopics"),
        run(Error(text="KafkaException: Broker transport failure"), is_sent_by_test=True),
        Class.SET_UP,
    ),
    "sent again, to a topic that the test deletes": (
        trial("response lost"),
        run(CHECK, requests=DELETED, topics={}),
        Class.NOT_IDEMPOTENT,
    ),
    "sent again by an idempotent producer": (
        trial("response lost"),
        run(CHECK, requests=[sent("InitProducerId", ""), *DELETED], topics={}),
        Class.FINDING,
    ),
    "the test expects the commit that was refused": (COMMIT, run(CHECK, "ab", 2), Class.SET_UP),
    "the commit never comes": (COMMIT, run(TIMEOUT, "ab", 2), Class.FINDING),
    "the commit was refused, and output lacks": (COMMIT, run(CHECK, "a", 2), Class.FINDING),
    "reads again what it never commits": (REBALANCE, run(CHECK), Class.SET_UP),
    "has committed, and the test misses something": (
        REBALANCE,
        run(CHECK, requests=[*REQUESTS, sent("OffsetCommit", "in")]),
        Class.FINDING,
    ),
    "a check about a topic that a file of tests has created": (
        trial("response lost", "CreateTopics"),
        run(CHECK, is_sent_by_test=True),
        Class.FINDING,
    ),
    "the fault has not happened": (DENIED, run(CHECK, hits=0), Class.IRREGULAR),
    "lost in a crash": (KILLED, run(TIMEOUT, "b"), Class.FINDING),
    "doubled in a crash": (KILLED, run(CHECK, "aab"), Class.AT_LEAST_ONCE),
    "doubled in spite of transactions": (
        KILLED,
        run(CHECK, "aab", is_transactional=True),
        Class.FINDING,
    ),
    "doubled in a rebalance": (trial("rebalance"), run(CHECK, "aab"), Class.AT_LEAST_ONCE),
    "doubled in a shutdown": (trial("application stopped"), run(CHECK, "aab"), Class.FINDING),
    "dies of a tombstone": (TOMBSTONE, run(OTHER, "", 3), Class.FINDING),
    "is stuck at a tombstone": (TOMBSTONE, run(TIMEOUT, "", 3), Class.FINDING),
    "the test dies of a tombstone": (TOMBSTONE, run(replace(OTHER, is_in_test=True)), Class.SET_UP),
    "the test does not expect a tombstone's result": (TOMBSTONE, run(CHECK, "xab"), Class.SET_UP),
    "the test waits for fewer results": (TOMBSTONE, run(TIMEOUT, "xab"), Class.SET_UP),
    "the test expects the headers that it sent": (
        trial("null header"),
        run(CHECK, "xy"),
        Class.SET_UP,
    ),
    "the test has waited 3 s for a consumer that is stuck": (
        trial("null header"),
        run(CHECK, "xy", 2, took_s=3.5),
        Class.FINDING,
    ),
    "waits for a marker": (LOG, run(TIMEOUT), Class.FINDING),
    "stops at a gap": (LOG, run(CHECK, "a", 1), Class.FINDING),
    "the test expects offset 0": (
        LOG,
        run(replace(CHECK, text="assert 5000000000 == 0"), "", 2),
        Class.SET_UP,
    ),
}


@pytest.mark.parametrize(("tried", "failed", "expected"), CASES.values(), ids=CASES)
def test_the_class_of_a_failure(tried: Trial, failed: Run, expected: Class) -> None:
    failure = judged(tried, failed, USUAL)
    assert failure is not None
    assert failure.class_ == expected


@pytest.mark.parametrize(
    ("usual", "out", "lines"),
    [
        ("ab", "bb", ['out lacks "a".', 'out has duplicates of "b".']),
        ("xy", "z", ["out has 1 records, and without the fault 2."]),
        ("x", "z", []),
    ],
)
def test_the_output_is_compared_as_far_as_runs_without_faults_agree(
    usual: str, out: str, lines: list[str]
) -> None:
    failure = judged(KILLED, run(CHECK, out), [run(None, "ab", 1), run(None, usual)])
    assert failure is not None
    assert failure.facts == lines


@pytest.mark.parametrize(
    ("error", "batches", "second_start", "expected"),
    [
        (CHECK, 2, 0, Class.AT_LEAST_ONCE),
        (CHECK, 1, 1, Class.AT_LEAST_ONCE),
        (CHECK, 2, 1, Class.FINDING),
        (TIMEOUT, 2, 0, Class.FINDING),
    ],
)
def test_a_consumer_without_output_is_expelled(
    error: Error, batches: int, second_start: int, expected: Class
) -> None:
    once = [*batches * REQUESTS[:1], sent("Fetch", "in"), sent("OffsetCommit", "in")]
    start = ReadStart("shop", "in", 0, 0)
    usual = run(None, "", requests=once, reads=[start])
    reads = [start, replace(start, offset=second_start)]
    failed = run(error, "", requests=[*once, sent("Fetch", "in")], reads=reads)
    failure = judged(trial("member expelled", "Fetch"), failed, [usual, usual])
    assert failure is not None
    assert failure.class_ == expected
