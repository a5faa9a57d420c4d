"""Chooses which faults to try, and in what order, based on the requests that a test sent.

By default, each kind in FIRST_KINDS is tried on the first request for each topic. This list does
not depend on how the client batched its requests, so it is the same on every machine. A full sweep
tries all KINDS on all requests, and tries each kind once before repeating any.

A request is identified by its subject and its position among similar requests, never by time, so
that the next run hits the same request. Names that change on every run, such as `orders-7f3a`, are
identified as the first new topic, the second, and so on. A fault cannot name such a topic, so it
counts all requests to that API instead (see `Target`). Partitions are ignored, because a producer
without keys picks different ones on each run.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from klamm.faults.fault import (
    APPLICATION_KILLED,
    APPLICATION_OUTCOMES,
    APPLICATION_STOPPED,
    BEFORE,
    BROKER_KILLED,
    GROUP_OUTCOMES,
    MEMBER_EXPELLED,
    NULL_HEADER,
    OBSERVER,
    ODD_RECORDS,
    PRODUCTION_LOG,
    REBALANCE,
    RESPONSE_LATE,
    RESPONSE_LOST,
    TOMBSTONE,
    UNDECODABLE,
    Fault,
)
from klamm.faults.recorded import RecordedRequest
from klamm_tools.sweep.runs import inputs, is_from_code_under_test, outputs, topics_of

LATE_MS = 1_000
"""By how much a late partition is late."""
NAME_MAX = 30
"""How many characters of a name are shown."""

DENIED = "TOPIC_AUTHORIZATION_FAILED"
"""The final error of a Produce."""
_LOAD_IN_PROGRESS = "COORDINATOR_LOAD_IN_PROGRESS"
_NOT_ENOUGH_REPLICAS = "NOT_ENOUGH_REPLICAS"
"""NOT_LEADER_OR_FOLLOWER would also reject the requests in flight, so it would not show what
happens when later records overtake a retry."""
_MEMBERSHIP_APIS = ("JoinGroup", "Heartbeat", "ConsumerGroupHeartbeat")


class Kind(NamedTuple):
    """A kind of fault: fields of `Fault`."""

    api: str | None
    then: str
    when: str | None = None
    times: int | None = 1


FIRST_KINDS = (
    Kind("Produce", DENIED),
    Kind("Produce", TOMBSTONE),
    *(Kind(api, MEMBER_EXPELLED, BEFORE) for api in ("OffsetCommit", "TxnOffsetCommit")),
    Kind("Fetch", REBALANCE),
    Kind("Fetch", APPLICATION_STOPPED),
    Kind("Produce", APPLICATION_KILLED, BEFORE),
    Kind("Produce", UNDECODABLE),
    Kind("Produce", NULL_HEADER),
    Kind(None, PRODUCTION_LOG, times=None),
    Kind("Produce", RESPONSE_LOST),
    Kind("Fetch", APPLICATION_KILLED),
)
"""The kinds that are tried by default, starting with those that found the most bugs in public
projects."""

KINDS = (
    *FIRST_KINDS,
    *(Kind(api, APPLICATION_KILLED) for api in ("OffsetCommit", "EndTxn", "Produce")),
    Kind("Produce", _NOT_ENOUGH_REPLICAS),
    *(Kind(api, "REBALANCE_IN_PROGRESS") for api in ("OffsetCommit", "TxnOffsetCommit")),
    *(
        Kind(api, _LOAD_IN_PROGRESS, times=3)
        for api in ("OffsetCommit", "TxnOffsetCommit", "EndTxn")
    ),
    *(Kind(api, RESPONSE_LOST) for api in ("EndTxn", "TxnOffsetCommit", "OffsetCommit")),
    Kind("Produce", REBALANCE, BEFORE),
    Kind("Produce", APPLICATION_STOPPED, BEFORE),
    Kind("Fetch", MEMBER_EXPELLED),
    *(Kind(api, APPLICATION_KILLED, BEFORE) for api in ("OffsetCommit", "EndTxn")),
    Kind("EndTxn", "PRODUCER_FENCED"),
    Kind("Fetch", RESPONSE_LATE, times=None),
    Kind("Produce", _NOT_ENOUGH_REPLICAS, times=3),
    *(Kind(api, _LOAD_IN_PROGRESS) for api in ("OffsetCommit", "TxnOffsetCommit", "EndTxn")),
    *(
        Kind(api, RESPONSE_LOST)
        for api in ("CreateTopics", "CreatePartitions", "DeleteRecords", "DeleteTopics")
    ),
    *(Kind(api, BROKER_KILLED) for api in ("Produce", "EndTxn", "TxnOffsetCommit", "OffsetCommit")),
)
"""The full list. Faults in other requests change nothing that a test could see, because clients
retry them."""

CHOICES = tuple(dict.fromkeys(name for kind in KINDS for name in kind[:2] if name))
"""The APIs and outcomes to which a sweep can be limited."""

NamedSelector = tuple[str, str]
"""A kind, which is a field of `Fault`, and the name of a client, topic, group or transactional
id."""

Subject = tuple[str, tuple[NamedSelector, ...]]
"""An API, and the names that one of its requests is about."""


class Target(NamedTuple):
    """Which Produce request a fault is meant for, if it cannot name the topic. Counting all
    requests is not enough, because producers batch their records differently in each run."""

    topic: int
    """How many other topics the matching requests write to first."""
    after: int
    """How many requests for the topic are handled as usual."""


class TargetFilter:
    """Follows the matching requests of one run; see `Target`."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._topics: list[str] = []
        self.skipped_count = 0
        """The number of requests for other topics."""

    def accepts(self, topics: Sequence[str]) -> bool:
        """Whether the next request, which writes to these topics, is for the target's topic."""
        self._topics = [*dict.fromkeys([*self._topics, *topics])]
        accepts = not topics or self._target.topic in map(self._topics.index, topics)
        self.skipped_count += not accepts
        return accepts


@dataclass(frozen=True, slots=True)
class Trial:
    """A fault to try."""

    fault: Fault
    what: str
    """For example: the response to the 3rd Produce for payments is lost."""
    cause: object
    """Equal for faults that would reveal the same mistake, because they give similar requests the
    same outcome. A killed broker also loses its response."""
    is_first: bool = True
    """Whether its request is the first of its kind, which every run sends."""
    target: Target | None = None


class Scope(NamedTuple):
    """Which faults are possible."""

    can_kill_brokers: bool = False
    has_applications: bool = False


def plan_trials(
    first: Sequence[RecordedRequest], second: Sequence[RecordedRequest], scope: Scope
) -> list[Trial]:
    """The full list of faults, in order, from the requests of two runs without faults."""
    plan = _Plan(first, second, scope)
    ranked = [
        ((0 if trial.is_first else priority, rank), trial)
        for rank, kind in enumerate(KINDS)
        if plan.allows(kind)
        for priority, trial in enumerate(plan.trials(kind))
    ]
    distinct: dict[object, Trial] = {}
    for _, trial in sorted(ranked, key=lambda item: item[0]):
        distinct.setdefault(
            (trial.fault, trial.target), trial
        )  # A request can name several topics.
    return [*distinct.values()]


def is_selected(trial: Trial, only: Collection[str], *, is_all: bool) -> bool:
    """Whether a fault of the full list is tried.

    Args:
        trial: The fault.
        only: Some of CHOICES, which take the place of FIRST_KINDS; or empty.
        is_all: Whether the full list was asked for.
    """
    fault = trial.fault
    if only:
        return (fault.api in only or fault.then in only) and (is_all or trial.is_first)
    kind = Kind(fault.api, fault.then, fault.when, fault.times)
    return is_all or (trial.is_first and kind in FIRST_KINDS)


class _Plan:
    """The requests that two runs have in common."""

    def __init__(
        self, first: Sequence[RecordedRequest], second: Sequence[RecordedRequest], scope: Scope
    ) -> None:
        self._requests = first
        self._second = second
        self._scope = scope
        self._names_of_second = _names(second)
        self._stable_names = _names(first) & self._names_of_second
        self._first_groups = _group_similar(first, self._stable_names)
        self._second_groups = _group_similar(second, self._stable_names)
        self._inputs = inputs(first)
        self._outputs = outputs(first)

    def allows(self, kind: Kind) -> bool:
        scope = self._scope
        if kind.then in APPLICATION_OUTCOMES:
            return scope.has_applications
        if kind.then in GROUP_OUTCOMES:
            return any(
                request.api in _MEMBERSHIP_APIS and is_from_code_under_test(request)
                for request in self._requests
            )
        return kind.then != BROKER_KILLED or scope.can_kill_brokers

    def trials(self, kind: Kind) -> Iterator[Trial]:
        """Yield the faults of one kind: at the first request about each subject, then at the last,
        then at the others."""
        if kind.then == PRODUCTION_LOG:
            if self._inputs:
                what = "logs start at a large offset, have gaps, and end with transaction markers"
                yield Trial(Fault(then=PRODUCTION_LOG, times=None), what, kind)
            return
        if kind.then == RESPONSE_LATE:
            yield from self._late_partitions()
            return
        candidates = []
        for similar, requests in self._first_groups.items():
            count = min(len(requests), len(self._second_groups.get(similar, ())))
            for number, (index, subject) in enumerate(requests[:count]):
                # The code's state at its last request differs most from its state at the first.
                priority = 0 if number == 0 else 1 if number == count - 1 else number + 1
                candidates += [(priority, number, index, subject, similar)] * (
                    similar[0] == kind.api
                )
        for _, number, index, subject, similar in sorted(candidates, key=lambda item: item[:3]):
            request = self._requests[index]
            topic = dict(subject[1]).get("topic")
            if not self._applies(kind, request, is_input=topic in self._inputs):
                continue
            selectors = dict(self._stable_names.intersection(subject[1]))
            fault, before = _fault(self._requests, index, selectors, kind)
            needs_target = kind.api == "Produce" and "topic" not in selectors
            target = _target(before, request, str(topic)) if needs_target else None
            what = _sentence(kind, f"the {_ordinal(number + 1)} {self._request(subject)}")
            cause = similar, RESPONSE_LOST if kind.then == BROKER_KILLED else kind.then, kind.when
            yield Trial(fault, what, cause, number == 0, target)

    def _applies(self, kind: Kind, request: RecordedRequest, *, is_input: bool) -> bool:
        """Whether a kind of fault is tried at a request, depending on whether it is about an
        input."""
        if kind.then in ODD_RECORDS:
            return is_input
        if not is_from_code_under_test(request) or (_needs_success(kind) and not request.is_done):
            return False
        if kind.then in (*GROUP_OUTCOMES, *APPLICATION_OUTCOMES) and kind.api in (
            "Fetch",
            "Produce",
        ):
            return is_input == (kind.api == "Fetch")
        # If the code writes its results elsewhere, it is the test that writes the input.
        return not (kind.api == "Produce" and is_input and self._outputs)

    def _late_partitions(self) -> Iterator[Trial]:
        """For each input that has records in several partitions: the first of them is late."""
        for topic in sorted(self._inputs):
            numbers = _partitions(self._requests, topic)
            has_stable_name = ("topic", topic) in self._stable_names
            if len(numbers) > 1 and (
                not has_stable_name or numbers == _partitions(self._second, topic)
            ):
                fault = Fault(
                    api="Fetch",
                    topic=topic if has_stable_name else None,
                    partition=min(numbers),
                    then=RESPONSE_LATE,
                    delay_ms=LATE_MS,
                    times=None,
                )
                name = self._name(("topic", topic))
                what = f"partition {min(numbers)} of {name} arrives {LATE_MS / 1000:g} s late"
                yield Trial(fault, what, fault)

    def _request(self, subject: Subject) -> str:
        api, names = subject
        # With a third name, the heading of a TxnOffsetCommit would not fit into a line.
        shown = [self._name(name) for name in names if name[0] != "client_id"][:2]
        about = " and ".join(dict.fromkeys(shown))
        return f"{api} for {about}" if about else api

    def _name(self, name: NamedSelector) -> str:
        """A short name that is valid in every run."""
        text = name[1]
        others = [other for kind, other in self._names_of_second if kind == name[0]]
        if others and text not in others:
            words = re.findall(r"[^\W_]+[\W_]*|[\W_]+", text)
            while words and not any(other.startswith("".join(words)) for other in others):
                words.pop()
            if not words:
                role = "input " if text in self._inputs else "output " * (text in self._outputs)
                return f"the {role}{name[0].replace('_', ' ')}"
            text = f"{''.join(words)[:NAME_MAX]}*"
        return text if len(text) <= NAME_MAX + 1 else f"{text[:NAME_MAX]}…"


def _needs_success(kind: Kind) -> bool:
    """Whether the fault happens only to requests that were carried out without an error."""
    if kind.then in (*GROUP_OUTCOMES, *APPLICATION_OUTCOMES):
        return kind.when != BEFORE
    return kind.then in (RESPONSE_LOST, BROKER_KILLED)


def _partitions(requests: Sequence[RecordedRequest], topic: str) -> set[int]:
    """The partitions of a topic that received records."""
    produced = (
        values for request in requests if request.api == "Produce" for values in request.selectors
    )
    return {int(str(values["partition"])) for values in produced if values["topic"] == topic}


def _subjects(request: RecordedRequest) -> Iterator[Subject]:
    """One for each topic of a request, if faults of it may be tried."""
    is_empty = request.api == "Fetch" and not request.is_done
    if request.api not in CHOICES or request.client_id == OBSERVER or is_empty:
        return
    client = ("client_id", request.client_id)
    for named in dict.fromkeys(
        tuple((kind, str(name)) for kind, name in sorted(values.items()) if kind != "partition")
        for values in request.selectors
    ):
        yield request.api, (client, *named)


def _names(requests: Sequence[RecordedRequest]) -> set[NamedSelector]:
    return {name for request in requests for _, names in _subjects(request) for name in names}


RequestGroups = dict[Subject, list[tuple[int, Subject]]]
"""The indexes of similar requests, each with its real names."""


def _group_similar(
    requests: Sequence[RecordedRequest], stable_names: Collection[NamedSelector]
) -> RequestGroups:
    """Group the requests that have the same subject. Names that change in each run are replaced by
    their number in order of appearance."""
    new: dict[NamedSelector, str] = {}
    counts: Counter[str] = Counter()
    similar: RequestGroups = defaultdict(list)
    for index, request in enumerate(requests):
        for api, names in _subjects(request):
            for name in names:
                if name not in stable_names and name not in new:
                    counts[name[0]] += 1
                    new[name] = f"(new name {counts[name[0]]})"
            known = tuple((name[0], new.get(name, name[1])) for name in names)
            similar[api, known].append((index, (api, names)))
    return dict(similar)


def _fault(
    requests: Sequence[RecordedRequest], index: int, selectors: dict[str, str], kind: Kind
) -> tuple[Fault, list[RecordedRequest]]:
    """Return the fault that starts at this request, with as few selectors as possible, and the
    matching requests before it."""

    def selected(by: Mapping[str, str]) -> list[int]:
        return [
            number
            for number, request in enumerate(requests)
            if request.api == kind.api
            and request.client_id != OBSERVER
            and (request.is_done or not _needs_success(kind))
            and by.get("client_id", request.client_id) == request.client_id
            and any(
                all(values.get(field) == name for field, name in by.items() if field != "client_id")
                for values in request.selectors
            )
        ]

    selectors = {field: name for field, name in sorted(selectors.items()) if name}
    wanted = selected(selectors)
    for field in tuple(selectors):
        fewer = {other: name for other, name in selectors.items() if other != field}
        if selected(fewer) == wanted:
            selectors = fewer
    before = [requests[number] for number in wanted if number < index]
    return Fault.from_dict({**kind._asdict(), **selectors, "after": len(before)}), before


def _target(
    before: Sequence[RecordedRequest], request: RecordedRequest, topic: str
) -> Target | None:
    """None if no other topic is written first, so that counting all requests is exact."""
    topics = [*dict.fromkeys(name for sent in (*before, request) for name in topics_of(sent))]
    after = sum(topic in topics_of(sent) for sent in before)
    return Target(topics.index(topic), after) if after < len(before) else None


_SENTENCES = {
    RESPONSE_LOST: "the response to {request} is lost",
    BROKER_KILLED: "a broker is killed after handling {request}",
    REBALANCE: "the group rebalances {when} {request}",
    MEMBER_EXPELLED: "the consumer is expelled {when} {request}",
    APPLICATION_KILLED: "the application is killed {when} {request}",
    APPLICATION_STOPPED: "the application gets SIGTERM {when} {request}",
    TOMBSTONE: "a tombstone arrives before {request}",
    UNDECODABLE: "an undecodable value arrives before {request}",
    NULL_HEADER: "the records of {request} have a header without a value",
}


def _sentence(kind: Kind, request: str) -> str:
    if kind.then in _SENTENCES:
        during = kind.api == "Produce" and kind.then != APPLICATION_KILLED
        when = "after" if kind.when != BEFORE else "during" if during else "before"
        return _SENTENCES[kind.then].format(request=request, when=when)
    return f"{request} gets {kind.then}{'' if kind.times == 1 else f', {kind.times} times'}"


def _ordinal(number: int) -> str:
    ending = "th" if number % 100 in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}.get(number % 10)
    return f"{number}{ending or 'th'}"
