"""Derives from the requests of a test which faults to try, in which order. Pure.

Requests are told apart by what they are about, and by their order among those like them, never by
time: so the next run meets the same ones. Names that are new in each run, as `orders-7f3a`, stand
for the first new topic, the second one, … Faults then do not name them, but count all requests of
that API. Partitions are not told apart: a producer without keys chooses them anew in each run.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

from klamm.common.faults.fault import BROKER_KILLED, RESPONSE_LOST, TEST_PRODUCER, Fault
from klamm.common.faults.recorded import RecordedRequest

_TRY_AGAIN, _DENIED = "COORDINATOR_LOAD_IN_PROGRESS", "TOPIC_AUTHORIZATION_FAILED"
_REBALANCE = "REBALANCE_IN_PROGRESS"
"""Not UNKNOWN_MEMBER_ID: the broker would still know the member, and others would wait for it."""

TROUBLES: Mapping[str, Sequence[str]] = {
    "Produce": (RESPONSE_LOST, "NOT_ENOUGH_REPLICAS", _DENIED, BROKER_KILLED),
    "EndTxn": (RESPONSE_LOST, _TRY_AGAIN, "PRODUCER_FENCED", BROKER_KILLED),
    "TxnOffsetCommit": (RESPONSE_LOST, _TRY_AGAIN, _REBALANCE, BROKER_KILLED),
    "OffsetCommit": (RESPONSE_LOST, _TRY_AGAIN, _REBALANCE, BROKER_KILLED),
    "CreateTopics": (RESPONSE_LOST,),
    "CreatePartitions": (RESPONSE_LOST,),
    "DeleteRecords": (RESPONSE_LOST,),
    "DeleteTopics": (RESPONSE_LOST,),
}
"""What is tried with requests of each API, the most telling first: it was done, but the client does
not know; an error after which clients try again; an error that is final; and last what takes
longest: it was done, but the broker is dead. Other requests change nothing that a test could see:
clients repeat them.

Produce does not get NOT_LEADER_OR_FOLLOWER: that also refuses the requests that are under way, so
it would not show what happens if later records overtake a retry."""

_APIS = list(TROUBLES)
_AFTER_IT = (RESPONSE_LOST, BROKER_KILLED)
"""These happen only to requests that were carried out without an error."""
_FINAL = 2
"""The place of the final error in a row of TROUBLES."""

Name = tuple[str, str]
"""The name of a client, topic, group or transactional id, after its kind: a field of `Fault`."""

Subject = tuple[str, tuple[Name, ...]]
"""An API, and whom and what a request of it is about."""


@dataclass(frozen=True, slots=True)
class Trial:
    """A fault to try."""

    fault: Fault
    what: str
    """For example: the response to the 3rd Produce to payments is lost."""
    is_final: bool
    """Whether the client gets an error after which it does not try again."""
    kind: object
    """Equal for the same fault of similar requests. A killed broker also loses its response."""


def planned(
    first: Sequence[RecordedRequest], second: Sequence[RecordedRequest], *, can_kill: bool = False
) -> tuple[list[Trial], list[str]]:
    """The faults to try, in order, from the requests of two runs without faults. Also returns
    descriptions of what differs between the runs. `can_kill`: whether brokers may be killed."""
    lasting = _names(first) & _names(second)
    ours, theirs = _similar(first, lasting), _similar(second, lasting)
    trials: list[tuple[tuple[int, ...], Trial]] = []
    for kind, requests in ours.items():
        for number, (index, subject) in enumerate(requests[: len(theirs.get(kind, ()))]):
            api, names = subject
            for rank, then in enumerate(TROUBLES[api]):
                if then in _AFTER_IT and not first[index].is_done:
                    continue
                if then == BROKER_KILLED and not can_kill:
                    continue
                fault = _fault(first, index, dict(lasting.intersection(names)), then)
                cause = RESPONSE_LOST if then in _AFTER_IT else then
                what = _sentence(subject, number + 1, then)
                trial = Trial(fault, what, is_final=rank == _FINAL, kind=(kind, cause))
                # What breaks the second request of a kind mostly breaks the first.
                order = (then == BROKER_KILLED, number, rank, _APIS.index(api))
                trials.append((order, trial))
    trials.sort(key=lambda ranked: ranked[0])
    return [trial for _, trial in trials], list(_differences(ours, theirs))


def is_tried(request: RecordedRequest) -> bool:
    """Whether it is from the code under test, and changes something."""
    return request.api in TROUBLES and request.client_id != TEST_PRODUCER


def _subjects(request: RecordedRequest) -> Iterator[Subject]:
    """One for each topic of a request of the code under test, if faults of it are tried."""
    if not is_tried(request):
        return
    client = ("client_id", request.client_id)
    for named in dict.fromkeys(
        tuple((kind, str(name)) for kind, name in sorted(place.items()) if kind != "partition")
        for place in request.places
    ):
        yield request.api, (client, *named)


def _names(requests: Sequence[RecordedRequest]) -> set[Name]:
    return {name for request in requests for _, names in _subjects(request) for name in names}


Similar = dict[Subject, list[tuple[int, Subject]]]
"""The indexes of similar requests, each with its real names."""


def _similar(requests: Sequence[RecordedRequest], lasting: Collection[Name]) -> Similar:
    """Put together what is about the same. Names that are new in each run are replaced by their
    number in the order in which they appear."""
    new: dict[Name, str] = {}
    counts: Counter[str] = Counter()
    similar: Similar = defaultdict(list)
    for index, request in enumerate(requests):
        for api, names in _subjects(request):
            for name in names:
                if name not in lasting and name not in new:
                    counts[name[0]] += 1
                    new[name] = f"(new name {counts[name[0]]})"
            known = tuple((name[0], new.get(name, name[1])) for name in names)
            similar[api, known].append((index, (api, names)))
    return dict(similar)


def _differences(ours: Similar, theirs: Similar) -> Iterator[str]:
    for kind in ours | theirs:
        few, many = sorted((ours.get(kind, []), theirs.get(kind, [])), key=len)
        if len(few) != len(many):
            _, subject = many[0]
            yield f"{_request(subject)}, {len(few)} or {len(many)} times"


def _fault(
    requests: Sequence[RecordedRequest], index: int, selectors: dict[str, str], then: str
) -> Fault:
    """The fault that affects only this request, with as few selectors as that needs."""
    api = requests[index].api

    def selected(by: Mapping[str, str]) -> list[int]:
        return [
            number
            for number, request in enumerate(requests)
            if request.api == api
            and (request.is_done or then not in _AFTER_IT)
            and by.get("client_id", request.client_id) == request.client_id
            and any(
                all(place.get(kind) == name for kind, name in by.items() if kind != "client_id")
                for place in request.places
            )
        ]

    wanted = selected(selectors)
    for kind in tuple(selectors):
        fewer = {other: name for other, name in selectors.items() if other != kind}
        if selected(fewer) == wanted:
            selectors = fewer
    return Fault.from_dict({"api": api, **selectors, "then": then, "after": wanted.index(index)})


def _sentence(subject: Subject, number: int, then: str) -> str:
    request = f"the {_ordinal(number)} {_request(subject)}"
    if then == RESPONSE_LOST:
        return f"the response to {request} is lost"
    if then == BROKER_KILLED:
        return f"a broker is killed when it has handled {request}"
    return f"{request} gets {then}"


def _request(subject: Subject) -> str:
    api, names = subject
    about = " and ".join(dict.fromkeys(name for kind, name in names if kind != "client_id"))
    return f"{api} for {about}" if about else api


def _ordinal(number: int) -> str:
    ending = "th" if number % 100 in (11, 12, 13) else {1: "st", 2: "nd", 3: "rd"}.get(number % 10)
    return f"{number}{ending or 'th'}"
