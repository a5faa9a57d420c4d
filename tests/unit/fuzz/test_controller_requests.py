"""The fuzzer of gRPC calls gets past the validation of every call, and notices what goes wrong."""

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from controller.plan import producer_ids
from klamm.metadata import codec
from tests.fuzz.controller_requests import (
    CALLS,
    SEPARATOR,
    TARGET,
    Reached,
    calls_in,
    grow_call,
    reach,
)
from tests.fuzz.engine import corpus

ATTEMPTS_MAX = 200
CALLS_IN_AN_ATTEMPT = 5
CHANGE_ONLY_THE_QUORUM = {"TransferLeadership", "ChangeVoters"}
ALLOCATE = CALLS["/klamm.v1.ControllerService/AllocateProducerIds"]


def attempts(call: Any) -> Iterator[Reached]:
    random = Random(call.name)
    for _ in range(ATTEMPTS_MAX):
        yield reach(SEPARATOR.join(grow_call(call, random) for _ in range(CALLS_IN_AN_ATTEMPT)))


@pytest.mark.slow
@pytest.mark.parametrize("path", CALLS)
def test_random_requests_get_a_response_and_change_the_metadata(path: str) -> None:
    call = CALLS[path]
    is_change = call.containing_service.name in ("AdminService", "ControllerService")
    must_change = is_change and call.name not in CHANGE_ONLY_THE_QUORUM
    assert any(
        reached.responded and (reached.changed or not must_change) for reached in attempts(call)
    ), "add values for the request's fields to likely_values"


def test_the_inputs_of_the_corpus_still_name_their_calls() -> None:
    assert [path.name for path in corpus(TARGET) if not calls_in(path.read_bytes())] == []


@pytest.mark.slow
def test_an_exception_in_a_decision_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_ids, "allocate", lambda *_: 1 // 0)
    with pytest.raises(ZeroDivisionError):
        list(attempts(ALLOCATE))


@pytest.mark.slow
def test_a_record_that_a_standby_misreads_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    next(attempts(ALLOCATE))  # The cluster is prepared without the bug.
    serialized = codec._serialize

    def with_other_ids(record: Any) -> bytes:
        message = codec.to_proto(record)
        if not message.HasField("producer_ids"):
            return serialized(record)
        message.producer_ids.next_producer_id += 1
        return message.SerializeToString()

    monkeypatch.setattr(codec, "_serialize", with_other_ids)
    with pytest.raises(AssertionError, match="a standby would replay"):
        list(attempts(ALLOCATE))
