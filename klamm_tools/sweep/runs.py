"""The results of one test run, and how its data differs from other runs."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from klamm.faults.fault import OBSERVER, TEST_PRODUCER
from klamm.faults.recorded import RecordedRequest
from klamm_tools.sweep.errors import Error
from klamm_tools.sweep.verdict import Fact, TopicContents, join_some, value_text


class ApplicationRun(NamedTuple):
    """What happened to a process started with `Cluster.application`."""

    name: str
    errors: Sequence[Error] = ()
    """One error for each time that it failed on its own."""
    has_exited: bool = False
    """Whether it exited on its own and was not restarted."""
    output: str = ""
    """The end of its log, or of its last failed process's log if there is one."""


@dataclass(slots=True)
class Run:
    """A run of the test."""

    error: Error | None = None
    """None if the test has passed."""
    output: str = ""
    """The end of what the test has printed and logged."""
    is_skipped: bool = False
    is_stopped: bool = False
    """Whether the sweep has stopped the test."""
    took_s: float = 0.0
    """How long the test took. The time limit of later runs is derived from it."""
    requests: Sequence[RecordedRequest] = ()
    can_lose_broker: bool = False
    """Whether the test could do without one of the brokers."""
    applications: Sequence[ApplicationRun] = ()
    hits: int = 0
    """How often the fault has happened."""
    fixture_matches: int = 0
    """How many requests that match the fault were sent before the test function began."""
    timeline: str = ""
    facts: Sequence[Fact] = ()
    """What went wrong with the data."""
    topics: Mapping[str, TopicContents] = field(default_factory=dict)
    """The topics that received all their records during this run."""

    @property
    def crashes(self) -> list[Error]:
        """The errors with which applications have failed."""
        return [error for application in self.applications for error in application.errors]


def is_from_code_under_test(request: RecordedRequest) -> bool:
    """Whether a request may come from the code under test, rather than from the fixture."""
    return request.client_id not in (TEST_PRODUCER, OBSERVER)


def topics_of(request: RecordedRequest) -> list[str]:
    """The names of a request's topics."""
    return [
        *dict.fromkeys(str(values["topic"]) for values in request.selectors if "topic" in values)
    ]


def inputs(requests: Sequence[RecordedRequest]) -> set[str]:
    """The topics from which the code under test gets its work. It fetched their records, which were
    written either by the fixture or before it had fetched anything else."""
    fetched: set[str] = set()
    derived: dict[str, bool] = {}
    for request in requests:
        if request.api == "Fetch" and request.is_done and is_from_code_under_test(request):
            fetched.update(topics_of(request))
        for topic in topics_of(request) if request.api == "Produce" else ():
            derived.setdefault(topic, is_from_code_under_test(request) and bool(fetched - {topic}))
    return {topic for topic in fetched if not derived.get(topic)}


def outputs(requests: Sequence[RecordedRequest]) -> set[str]:
    """The other topics that the code under test has written to."""
    written = (
        request
        for request in requests
        if request.api == "Produce" and is_from_code_under_test(request)
    )
    return {topic for request in written for topic in topics_of(request)} - inputs(requests)


class Difference(NamedTuple):
    """How the output of a run differs from that of runs without faults."""

    lines: Sequence[str] = ()
    """The differences, in sentences."""
    has_output: bool = False
    """Whether the runs without faults have an output that can be compared."""
    has_fewer: bool = False
    """Whether records are missing, with no others, such as dead letters, in their place."""
    has_more: bool = False
    """There are duplicates, or more records than without the fault."""
    has_more_in_transactions: bool = False
    """Like `has_more`, for a topic that is written in transactions."""
    has_all_input: bool = True
    """Whether the test got far enough to write as much input as usual."""
    lag: int | None = None
    """The number of input records that no group has committed. None if there is no input, or if
    runs without faults leave some, too."""


def difference(baseline: Sequence[Run], run: Run, injected_count: int = 0) -> Difference:
    """Compare a run's data with that of runs without faults. Values are compared if those runs
    agree on them, and otherwise record counts, if they agree on those. `injected_count` is the
    number of records that a fault added to the input."""
    stable_names = set.intersection(*(set(baseline_run.topics) for baseline_run in baseline))
    # A consumer that is stuck may not have fetched its input.
    input_topics = inputs(run.requests) | (inputs(baseline[0].requests) & stable_names)
    first, *others = (
        _output_values(baseline_run, stable_names, inputs(baseline_run.requests))
        for baseline_run in baseline
    )
    if unknown := outputs(run.requests) - run.topics.keys():
        # The test has deleted these topics, or they could not be read. That is not a loss.
        first = {key: first[key] for key in first.keys() & stable_names - unknown}
    actual = _output_values(run, stable_names, input_topics)
    lines = []
    topics_with_duplicates = set()
    compared_count = 0
    surplus = sum(values.total() for key, values in actual.items() if not first.get(key))
    other_topics_count = surplus  # Such as dead letters.
    for key, expected in sorted(first.items()):
        if not expected or any(
            other.get(key, Counter()).total() != expected.total() for other in others
        ):
            continue
        values = actual.get(key, Counter())
        name = key or "The output"
        compared_count += expected.total()
        extra_count = values.total() - expected.total()
        if all(other.get(key) == expected for other in others):
            missing = expected - values
            extra = values - expected
            duplicates = [value for value in extra if value in expected]
            new = [value for value in extra if value not in expected]
            lines += [f"{name} is missing {_join_values(missing)}."] if missing else []
            lines += [f"{name} has duplicates of {_join_values(duplicates)}."] if duplicates else []
            lines += [f"{name} unexpectedly has {_join_values(new)}."] if new else []
            surplus += len(new) - missing.total()
            topics_with_duplicates |= {key} if duplicates else set()
        elif extra_count:
            lines += [
                f"{name} has {values.total()} records, but {expected.total()} without the fault."
            ]
            surplus += extra_count
            topics_with_duplicates |= {key} if extra_count > 0 else set()
    in_transactions = {
        name if name in stable_names else ""
        for name, contents in run.topics.items()
        if contents.is_transactional
    }
    input_lag = lag(run, input_topics)
    return Difference(
        lines,
        has_output=compared_count > 0,
        has_fewer=surplus < 0,
        has_more=bool(topics_with_duplicates)
        or (compared_count > 0 and surplus > other_topics_count),
        has_more_in_transactions=bool(topics_with_duplicates & in_transactions),
        has_all_input=_count(run, input_topics) - injected_count
        >= _count(baseline[0], inputs(baseline[0].requests)),
        lag=input_lag if input_lag == 0 or commits_all(baseline) else None,
    )


def commits_all(runs: Sequence[Run]) -> bool:
    """Whether all input was committed in each of these runs."""
    return all(lag(run, inputs(run.requests)) == 0 for run in runs)


def lag(run: Run, topics: set[str]) -> int | None:
    """How many records of these topics no group has committed; None if none of them is known."""
    known = topics & run.topics.keys()
    return sum(run.topics[topic].lag for topic in known) if known else None


def _output_values(
    run: Run, stable_names: set[str], input_topics: set[str]
) -> dict[str, Counter[bytes | None]]:
    """The values in each output. Outputs whose names are new in each run count as one, named ""."""
    values: dict[str, Counter[bytes | None]] = {}
    for topic in sorted((outputs(run.requests) - input_topics) & run.topics.keys()):
        key = topic if topic in stable_names else ""
        values.setdefault(key, Counter()).update(run.topics[topic].values)
    return values


def _count(run: Run, topics: set[str]) -> int:
    """The number of records in these topics."""
    return sum(contents.values.total() for name, contents in run.topics.items() if name in topics)


def _join_values(values: Iterable[bytes | None]) -> str:
    return join_some([value_text(value) for value in values])
