"""Faults as values: valid ones, their JSON, and which matches they affect."""

import json
from typing import Any

import pytest

from klamm.faults.fault import Fault, InvalidFaultError

FAULTS: list[tuple[dict[str, Any], str]] = [
    ({"api": "Produce", "then": "response lost"}, "Produce: response lost"),
    (
        {"api": "Fetch", "topic": "orders", "partition": 0, "then": "NOT_LEADER_OR_FOLLOWER"},
        "Fetch, topic orders, partition 0: NOT_LEADER_OR_FOLLOWER",
    ),
    (
        {"api": "JoinGroup", "group": "shop", "client_id": "a", "then": "request held"},
        "JoinGroup, group shop, client id a: request held",
    ),
    (
        {"node": "broker-1", "then": "response late", "delay_ms": 200, "times": None},
        "any request, node broker-1: response late by 200 ms",
    ),
]


@pytest.mark.parametrize(("values", "text"), FAULTS)
def test_a_fault_is_the_same_after_json(values: dict[str, Any], text: str) -> None:
    fault = Fault.from_dict(json.loads(json.dumps(values)))
    assert fault == Fault(**values)
    assert (fault.to_dict(), str(fault)) == (values, text)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({}, "then: is required: request lost, response lost, .*, or an error"),
        (
            {"then": "lost"},
            "then: unknown value lost; choose from request lost, .*, REQUEST_TIMED_OUT",
        ),
        ({"then": "NONE"}, "then: unknown value NONE; choose from"),
        ({"api": "Prodduce"}, "api: unknown value Prodduce; choose from Produce, Fetch"),
        ({"api": ["Produce"]}, "api: must be a string of 1 to 1,000 characters"),
        ({"topc": "orders"}, "topc: unknown value topc; choose from api, topic, partition"),
        ({"topic": ""}, "topic: must be a string"),
        (
            {"api": "Produce", "group": "g"},
            "group: does not apply to Produce requests; valid selectors: partition",
        ),
        ({"api": "ListGroups", "topic": "t"}, "topic: does not apply to ListGroups requests"),
        ({"partition": "0"}, "partition: must be a number between 0 and 1,000,000,000, got '0'"),
        ({"times": 0}, "times: must be a number between 1 and"),
        ({"times": True}, "times: must be a number"),
        ({"after": None}, "after: must be a number"),
        (
            {"delay_ms": 5},
            "delay_ms: is required for 'request late' and 'response late', and allowed only",
        ),
        ({"then": "request late"}, "delay_ms: is required"),
    ],
)
def test_errors_name_the_field_and_what_there_is(values: dict[str, Any], message: str) -> None:
    complete = {"then": "request lost", **values} if values else values
    with pytest.raises(InvalidFaultError, match=message) as raised:
        Fault.from_dict(complete)
    assert raised.value.field == message.partition(":")[0]


@pytest.mark.parametrize(
    ("after", "times", "affected"),
    [(0, 1, [0]), (2, 1, [2]), (1, 2, [1, 2]), (3, None, [3, 4, 5]), (0, None, [0, 1, 2, 3, 4, 5])],
)
def test_which_matches_are_affected(after: int, times: int | None, affected: list[int]) -> None:
    fault = Fault(then="request lost", after=after, times=times)
    assert [match for match in range(6) if fault.fires(match)] == affected
