"""What is known about one run of a test, and how its data differs from that of other runs. Pure."""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from klamm.common.faults.fault import OBSERVER, TEST_PRODUCER
from klamm.common.faults.recorded import ReadStart, RecordedRequest
from klamm.sweep.errors import Error
from klamm.sweep.verdict import Fact, TopicContents, some, value_text

SET_UP, CALL, TEARDOWN = "setup", "call", "teardown"
"""pytest's names for the phases of a test."""


class ApplicationRun(NamedTuple):
    """What has become of a process of `Cluster.application`."""

    name: str
    errors: Sequence[Error] = ()
    """One for each time that it has failed by itself."""
    is_running: bool = True


@dataclass(slots=True)
class Run:
    """A run of the test."""

    error: Error | None = None
    """None if the test has passed."""
    phase: str = CALL
    """When the error has happened."""
    output: str = ""
    """The end of what the test has printed and logged."""
    is_skipped: bool = False
    is_stopped: bool = False
    """Whether it was stopped after its time limit."""
    took_s: float = 0.0
    """How long the test took, without what was done before and after it."""
    requests: Sequence[RecordedRequest] = ()
    can_kill: bool = False
    """Whether the test could do without one of the brokers."""
    applications: Sequence[ApplicationRun] = ()
    hits: int = 0
    """How often the fault has happened."""
    requests_before: int = 0
    """How many of the requests were recorded before the fault."""
    by_fixtures: int = 0
    """How many requests that match the fault were sent before the test function began."""
    is_sent_by_test: bool = False
    """Whether the test's own code was waiting in a Kafka client when the fault happened."""
    reads: Sequence[ReadStart] = ()
    """Where clients have begun to read."""
    timeline: str = ""
    facts: Sequence[Fact] = ()
    """What went wrong with the data."""
    topics: Mapping[str, TopicContents] = field(default_factory=dict)
    """The topics that have got all their records in this run."""

    @property
    def crashes(self) -> list[tuple[str, Error]]:
        """The errors with which applications have failed, each after the application's name."""
        return [(one.name, error) for one in self.applications for error in one.errors]


def is_of_code(request: RecordedRequest) -> bool:
    """Whether a request may be from the code under test, and is not from the fixture."""
    return request.client_id not in (TEST_PRODUCER, OBSERVER)


def topics_of(request: RecordedRequest) -> list[str]:
    """The names of a request's topics."""
    return [*dict.fromkeys(str(place["topic"]) for place in request.places if "topic" in place)]


def has_deleted_topics(run: Run) -> bool:
    """Whether topics were deleted before their records could be looked at."""
    return any(request.api == "DeleteTopics" for request in run.requests)


def inputs(requests: Sequence[RecordedRequest]) -> set[str]:
    """The topics from which the code under test gets its work: it has fetched their records, and
    they were written by the fixture, or before it had fetched anything else."""
    fetched: set[str] = set()
    derived: dict[str, bool] = {}
    for request in requests:
        if request.api == "Fetch" and request.is_done and is_of_code(request):
            fetched.update(topics_of(request))
        for topic in topics_of(request) if request.api == "Produce" else ():
            derived.setdefault(topic, is_of_code(request) and bool(fetched - {topic}))
    return {topic for topic in fetched if not derived.get(topic)}


def outputs(requests: Sequence[RecordedRequest]) -> set[str]:
    """The other topics that the code under test has written to."""
    written = (request for request in requests if request.api == "Produce" and is_of_code(request))
    return {topic for request in written for topic in topics_of(request)} - inputs(requests)


class Difference(NamedTuple):
    """How the data after a fault differs from that of runs without faults."""

    lines: Sequence[str] = ()
    has_fewer: bool = False
    """Records are missing in the output."""
    has_more: bool = False
    """Records are in the output more often."""
    has_wrong: bool = False
    """Other records have taken the place of all missing ones."""
    is_transactional: bool = False
    """The output was written in transactions."""
    uncommitted: int | None = None
    """The number of input records that no group has committed. None if that shows nothing, because
    runs without faults leave some, too."""
    has_output: bool = False
    """Whether runs without faults have an output that can be compared."""
    read_again: Sequence[str] = ()
    """The partitions whose records the code has read again from the same offset."""


def difference(usual: Sequence[Run], run: Run) -> Difference:
    """Compare a run's data with that of runs without faults. Values are compared if those runs
    agree on them, otherwise numbers of records if they agree on these."""
    lasting = set.intersection(*(outputs(one.requests) for one in usual))
    first, *others = (_written(one, lasting) for one in usual)
    now, lines = _written(run, lasting), []
    fewer = more = replaced = False
    comparable = {
        key: values
        for key, values in first.items()
        if values and all(other.get(key, Counter()).total() == values.total() for other in others)
    }
    for key, expected in comparable.items():
        values = now.get(key, Counter())
        name = key or some(sorted(outputs(run.requests) - lasting) or ["The output"])
        if all(other[key] == expected for other in others):
            missing = [value_text(value) for value in expected if value not in values]
            doubled = [value_text(value) for value in values - expected if value in expected]
            wrong = [value_text(value) for value in values if value not in expected]
            lines += [f"{name} lacks {some(missing)}."] if missing else []
            lines += [f"{name} has duplicates of {some(doubled)}."] if doubled else []
            lines += [f"{name} has {some(wrong)}, unlike without the fault."] if wrong else []
            fewer, more = fewer or bool(missing), more or bool(doubled)
            replaced = replaced or 0 < len(missing) <= len(wrong)
        elif (count := values.total()) != expected.total():
            lines.append(f"{name} has {count} records, and without the fault {expected.total()}.")
            fewer, more = fewer or count < expected.total(), more or count > expected.total()
    commits = all(_uncommitted(one) == 0 for one in usual)
    return Difference(
        lines,
        has_fewer=fewer,
        has_more=more,
        has_wrong=replaced,
        is_transactional=any(topic.is_transactional for topic in run.topics.values()),
        uncommitted=_uncommitted(run) if commits else None,
        has_output=bool(comparable),
        read_again=() if any(map(_read_again, usual)) else _read_again(run),
    )


def _written(run: Run, lasting: Collection[str]) -> dict[str, Counter[bytes | None]]:
    """The values in each output. Outputs whose names are new in each run count as one, named ""."""
    found: dict[str, Counter[bytes | None]] = {}
    for topic in outputs(run.requests) & run.topics.keys():
        found.setdefault(topic if topic in lasting else "", Counter()).update(
            run.topics[topic].values
        )
    return found


def _uncommitted(run: Run) -> int | None:
    read = inputs(run.requests) & run.topics.keys()
    return sum(run.topics[topic].uncommitted for topic in read) if read else None


def _read_again(run: Run) -> list[str]:
    """Brokers do not report a read that begins at the offset of the Fetch before it. But that shows
    if a partition has served more responses than it has got batches."""

    def count(api: str) -> Counter[str]:
        done = (one for one in run.requests if one.api == api and one.is_done)
        places = (place for one in done if one.client_id != OBSERVER for place in one.places)
        return Counter(f"{one.get('topic')}-{one.get('partition')}" for one in places)

    served, written = count("Fetch"), count("Produce")
    starts = Counter((f"{one.topic}-{one.partition}", one.offset) for one in run.reads)
    twice = {name for (name, _), times in starts.items() if times > 1 and served[name] > 1}
    return sorted(twice | {name for name in written if served[name] > written[name]})
