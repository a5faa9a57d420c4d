"""What a fault has done to records and processes, and whether that is a finding."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from klamm.faults.fault import OBSERVER, TEST_PRODUCER, Fault
from klamm.faults.recorded import RecordedRequest
from klamm_tools.sweep.accepted import HARMS
from klamm_tools.sweep.errors import Error
from klamm_tools.sweep.judgement import Harm, Outcome, Strictness, judge
from klamm_tools.sweep.runs import ApplicationRun, Run
from klamm_tools.sweep.search import Attempt
from klamm_tools.sweep.trials import Trial
from klamm_tools.sweep.verdict import Fact, FactKind, TopicContents


def sent(api: str, topic: str, client_id: str = "shop", *, is_done: bool = True) -> RecordedRequest:
    return RecordedRequest(api, client_id, ({"topic": topic, "partition": 0},), is_done)


def topic(letters: str, uncommitted: int = 0, *, is_transactional: bool = False) -> TopicContents:
    """Each letter is a record."""
    return TopicContents(Counter(one.encode() for one in letters), uncommitted, is_transactional)


READS = [sent("Produce", "in", TEST_PRODUCER), sent("Fetch", "in")]
WRITES = [sent("Produce", "out")]
REFUSED = [sent("Produce", "out", is_done=False)]
LOOKED = [sent("Fetch", "out", OBSERVER, is_done=False)]


def copier(
    error: Error | None, out: str = "ab", left: int = 0, fed: str = "ab", **more: Any
) -> Run:
    """A run of a service that copies its input. `left` records of it are not committed."""
    topics = {"in": topic(fed, left), "out": topic(out), **more.pop("topics", {})}
    return replace(Run(error, hits=1, requests=READS + WRITES, topics=topics), **more)


def sink(error: Error | None, left: int = 0, **more: Any) -> Run:
    """A run of a service whose results are not in Kafka."""
    return replace(Run(error, hits=1, requests=READS, topics={"in": topic("ab", left)}), **more)


def source(error: Error | None, out: str = "ab", **more: Any) -> Run:
    """A run of a service that reads nothing."""
    return replace(Run(error, hits=1, requests=WRITES, topics={"out": topic(out)}), **more)


def app(*errors: Error, has_exited: bool = False) -> list[ApplicationRun]:
    return [ApplicationRun("shop", errors, has_exited)]


def trial(then: str, api: str | None = "Produce") -> Trial:
    return Trial(Fault(api=api, then=then, times=1 if api else None), "it fails", None)


DENIED = trial("TOPIC_AUTHORIZATION_FAILED")
KILLED = trial("application killed")
TOMBSTONE = trial("tombstone")
LOG = trial("production log", None)
UNDECODABLE = trial("undecodable value")
COMMIT = trial("REBALANCE_IN_PROGRESS", "OffsetCommit")
CHECK = Error("AssertionError")
OTHER = Error("AttributeError", "AttributeError: no decode")
INJECTED = Error("RuntimeError: not sent", "TopicAuthorizationFailedError: out")
MISSING = [Fact(FactKind.MISSING, 'out does not have "a"')]
RESENT = [Fact(FactKind.RESENT, 'out has "a" twice')]
IN_TRANSACTIONS = {"out": topic("aab", is_transactional=True)}
DEAD_LETTER: dict[str, Any] = {
    "requests": [*READS, *WRITES, sent("Produce", "dead")],
    "topics": {"dead": topic("a")},
}
FINDINGS = (Harm.CRASHED, Harm.LOST, Harm.STUCK, Harm.INVENTED)

OF_COPIERS = {
    "lost and committed": (KILLED, copier(CHECK, "b"), Harm.LOST),
    "lost, although the test passes": (KILLED, copier(None, "b"), Harm.LOST),
    "lost, although the error was raised": (DENIED, copier(INJECTED, "b"), Harm.LOST),
    "a dead letter instead": (DENIED, copier(CHECK, "b", **DEAD_LETTER), Harm.FAILED),
    "another result instead": (DENIED, copier(CHECK, "xb", facts=MISSING), Harm.FAILED),
    "the test has ended before its last input": (KILLED, copier(CHECK, "a", fed="a"), Harm.FAILED),
    "the same, with a tombstone": (TOMBSTONE, copier(CHECK, "a", fed="-a"), Harm.FAILED),
    "the test has deleted its topics": (KILLED, replace(copier(CHECK), topics={}), Harm.FAILED),
    "raised, and not committed": (DENIED, copier(INJECTED, "", 2), Harm.FAILED),
    "started again after the injected error": (
        DENIED,
        copier(None, applications=app(INJECTED)),
        Harm.NOTICED,
    ),
    "started again, and then stuck": (
        DENIED,
        copier(CHECK, "", 2, applications=app(INJECTED)),
        Harm.STUCK,
    ),
    "crashed with another error": (TOMBSTONE, copier(None, applications=app(OTHER)), Harm.CRASHED),
    "ended with status 0": (DENIED, copier(None, applications=app(has_exited=True)), Harm.STUCK),
    "dies of a tombstone": (TOMBSTONE, copier(OTHER, "", 3, "-ab"), Harm.STUCK),
    "has a result for a tombstone": (TOMBSTONE, copier(CHECK, "xab", fed="-ab"), Harm.FAILED),
    "stuck before its first Fetch": (LOG, copier(CHECK, "", 2, requests=READS[:1]), Harm.STUCK),
    "the test waits for offset 3": (LOG, copier(CHECK), Harm.FAILED),
    "takes a marker for a record": (LOG, copier(None, "abx"), Harm.INVENTED),
    "has offsets in its results": (LOG, copier(CHECK, "xy"), Harm.FAILED),
    "duplicates": (KILLED, copier(CHECK, "aab"), Harm.DUPLICATED),
    "counts a record twice": (KILLED, copier(CHECK, "abx"), Harm.DUPLICATED),
    "the test expects the refused commit": (COMMIT, copier(CHECK, "ab", 2), Harm.FAILED),
    "drops a batch with an undecodable value": (
        UNDECODABLE,
        copier(CHECK, "", fed="?ab"),
        Harm.FAILED,
    ),
    "crashes once at it": (UNDECODABLE, copier(None, applications=app(OTHER)), Harm.NOTICED),
    "dies of it": (
        UNDECODABLE,
        copier(CHECK, "", 3, applications=app(OTHER, has_exited=True)),
        Harm.STUCK,
    ),
}
OF_SINKS = {
    "has committed all": (KILLED, sink(CHECK), Harm.FAILED),
    "has not": (TOMBSTONE, sink(CHECK, 3), Harm.STUCK),
    "its commit was refused": (COMMIT, sink(CHECK, 2), Harm.FAILED),
}
OF_SOURCES = {
    "ignores the error": (
        DENIED,
        source(CHECK, "b", facts=MISSING, requests=REFUSED + LOOKED),
        Harm.LOST,
    ),
    "raises it": (DENIED, source(INJECTED, "b", requests=REFUSED + LOOKED), Harm.FAILED),
    "returns it": (DENIED, source(CHECK, "b", facts=MISSING, requests=REFUSED), Harm.FAILED),
    "returns it to a test that allows that": (
        DENIED,
        source(None, "b", facts=MISSING, requests=REFUSED + LOOKED),
        None,
    ),
    "sends again": (trial("response lost"), source(CHECK, "aab", facts=RESENT), Harm.DUPLICATED),
}


def outcome_of(tried: Trial, run: Run, usual: Run, **demands: bool) -> Outcome:
    outcome = judge(tried, run, [usual, usual], Strictness(**demands))
    assert outcome is not None
    return outcome


@pytest.mark.parametrize(
    ("usual", "tried", "run", "expected"),
    [
        pytest.param(service(None), *case, id=f"{service.__name__}: {name}")
        for service, cases in ((copier, OF_COPIERS), (sink, OF_SINKS), (source, OF_SOURCES))
        for name, case in cases.items()
    ],
)
def test_the_harm(usual: Run, tried: Trial, run: Run, expected: Harm | None) -> None:
    outcome = judge(tried, run, [usual, usual], Strictness())
    assert (outcome and outcome.harm) == expected
    assert bool(outcome and outcome.is_finding) == (expected in FINDINGS)


def test_duplicates_count_in_transactions_and_on_request() -> None:
    usual = copier(None)
    doubled = copier(None, "aab")
    assert not outcome_of(KILLED, doubled, usual).is_finding
    assert outcome_of(KILLED, doubled, usual, exactly_once=True).is_finding
    assert outcome_of(KILLED, copier(None, topics=IN_TRANSACTIONS), usual).is_finding


def test_every_failed_run_counts_on_request() -> None:
    usual = sink(None)
    assert outcome_of(KILLED, sink(CHECK), usual, strict=True).is_finding
    assert not outcome_of(KILLED, sink(CHECK, hits=0), usual, strict=True).is_finding
    assert not outcome_of(UNDECODABLE, sink(CHECK), usual, strict=True).is_finding
    restarted = sink(None, applications=app(INJECTED))
    assert not outcome_of(DENIED, restarted, usual, strict=True).is_finding


def test_what_is_so_without_faults_is_not_blamed_on_them() -> None:
    job = copier(None, applications=app(has_exited=True), facts=RESENT)
    assert judge(KILLED, job, [job, job], Strictness()) is None
    assert not Attempt(KILLED, 1.0, baseline=[job, job]).needs_applications


def test_a_consumer_that_does_not_commit_loses_records_in_a_restart() -> None:
    run = copier(CHECK, "b", 2, requests=READS + WRITES + LOOKED)
    assert outcome_of(KILLED, run, copier(None, left=2)).harm is Harm.LOST


@pytest.mark.parametrize(
    ("usual", "out", "lines"),
    [
        ("ab", "bb", ['out is missing "a".', 'out has duplicates of "b".']),
        ("xy", "z", ["out has 1 records, but 2 without the fault."]),
        ("x", "z", []),
    ],
)
def test_the_output_is_compared_as_far_as_runs_without_faults_agree(
    usual: str, out: str, lines: list[str]
) -> None:
    runs = [copier(None, "ab", 1), copier(None, usual)]
    outcome = judge(KILLED, copier(CHECK, out, 1), runs, Strictness())
    assert outcome is not None
    assert outcome.facts == lines


@pytest.mark.parametrize(
    ("out", "left", "expected"), [("ab", 0, True), ("ab", 2, False), ("a", 0, False)]
)
def test_a_run_has_settled_when_its_input_is_committed_and_its_output_whole(
    out: str, left: int, expected: bool
) -> None:
    attempt = Attempt(KILLED, 1.0, baseline=2 * [copier(None)])
    assert attempt.is_settled(copier(None, out, left)) == expected


def test_each_finding_can_be_accepted() -> None:
    assert set(HARMS) == set(Harm) - {Harm.NOTICED}
