"""The error of a failed run, and whether it is the injected one."""

import unittest
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest
from confluent_kafka.admin import AdminClient

from klamm_tools.sweep.errors import Error, from_application, from_command, from_exception

ROOT = Path(__file__).parent


@pytest.mark.parametrize(
    "check",
    [lambda: unittest.TestCase().assertEqual(1, 2), lambda: Mock().assert_called_once()],  # noqa: PT009
)
def test_a_check_is_placed_in_the_test_and_not_in_its_helper(check: Callable[[], None]) -> None:
    with pytest.raises(AssertionError) as raised:
        check()
    place = f"test_errors.py:{check.__code__.co_firstlineno}: AssertionError"
    assert from_exception(raised.value, ROOT).text.startswith(place)


def test_an_error_of_a_kafka_client_is_placed_at_its_caller() -> None:
    with pytest.raises(ValueError, match="non-empty list") as raised:
        AdminClient({"log_level": 0}).create_topics([])
    assert from_exception(raised.value, ROOT).text.startswith("test_errors.py:")


def test_an_error_is_recognized_in_its_causes() -> None:
    wrapped = RuntimeError("not sent")
    wrapped.__cause__ = ExceptionGroup("tasks", [OSError("Topic authorization failed")])
    error = from_exception(wrapped, ROOT)
    assert error.comes_from("TOPIC_AUTHORIZATION_FAILED")
    assert not error.comes_from("NOT_ENOUGH_REPLICAS")


@pytest.mark.parametrize(
    ("text", "then"),
    [
        ("KafkaError{code=TOPIC_AUTHORIZATION_FAILED,val=29}", "TOPIC_AUTHORIZATION_FAILED"),
        ("The client is not authorized to access this topic", "TOPIC_AUTHORIZATION_FAILED"),
        ("The coordinator is loading and hence can't process", "COORDINATOR_LOAD_IN_PROGRESS"),
        ("The broker is still loading offsets", "COORDINATOR_LOAD_IN_PROGRESS"),
        ("NotEnoughReplicasException", "NOT_ENOUGH_REPLICAS"),
        ("CommitFailedError: Commit cannot be completed", "member expelled"),
        ("The coordinator is not aware of this member", "member expelled"),
        ("TopicAlreadyExistsError", "response lost"),
    ],
)
def test_how_clients_name_errors(text: str, then: str) -> None:
    assert from_exception(RuntimeError(text), ROOT).comes_from(then)
    for check in (AssertionError(text), TimeoutError(text), pytest.fail.Exception(text)):
        assert not from_exception(check, ROOT).comes_from(then), "the test's author has worded it"
    assert not from_command(f"AssertionError: {text}", "exit status 1").comes_from(then)


@pytest.mark.parametrize("text", ["invoice generation ran twice", "the balance of alice"])
@pytest.mark.parametrize("then", ["rebalance", "response lost"])
def test_parts_of_names_are_no_names(text: str, then: str) -> None:
    assert not Error(text, text).comes_from(then)


PYTHON = """\
Future exception was never retrieved
aiokafka.errors.TopicAuthorizationFailedError: [Error 29]
Traceback (most recent call last):
  File "/project/check.py", line 9, in main
    await asyncio.wait_for(done.wait(), 3)
  File "/usr/lib/python3.11/asyncio/tasks.py", line 502, in wait_for
    raise exceptions.TimeoutError() from exc
TimeoutError
"""
PYTEST = """\
>       assert stored == ["a"]
E       assert [] == ['a']

tests/test_shop.py:12: AssertionError
------------------------------ Captured log call -------------------------------
KafkaException: Topic authorization failed
"""
NODE = """\
{"level":"ERROR","message":"[Connection] Response Produce","error":"Not authorized"}
AssertionError [ERR_ASSERTION]: Expected values to be strictly equal:
    at process.processTicks (node:internal/process/task_queues:95:5)
    at main (/project/orders.test.js:21:10)
"""
JAVA = """\
java.lang.IllegalStateException: not sent
\tat shop.Shop.order(Shop.java:31)
Caused by: org.apache.kafka.common.errors.TopicAuthorizationException: Not authorized
\tat shop.Shop.send(Shop.java:44)
"""
JEST = """\
    expect(received).toHaveLength(expected)

    Expected length: 2
    Received length: 102
      at Object.<anonymous> (src/shop.spec.js:8:34)
"""
TESTIFY = """\
    shop_test.go:17:
        \tError Trace:\t/project/shop_test.go:17
        \tError:      \tReceived unexpected error:
        \t            \tThe client is not authorized to access this topic
"""
GO = "--- FAIL: TestOrder (0.10s)\n    shop_test.go:17: got 0 records\nFAIL\n"


@pytest.mark.parametrize(
    ("output", "beginning", "is_injected"),
    [
        (PYTHON, "exit status 1: TimeoutError", False),
        (PYTEST, "exit status 1: E       assert [] == ['a']", False),
        (NODE, "exit status 1: AssertionError [ERR_ASSERTION]", False),
        (JEST, "exit status 1: expect(received).toHaveLength(expected)", False),
        (TESTIFY, "exit status 1: Error Trace:", False),
        (JAVA, "exit status 1: Caused by: org.apache.kafka", True),
        (GO, "exit status 1: shop_test.go:17: got 0 records", False),
        ("not authorized\n", "exit status 1", False),
    ],
)
def test_the_error_of_a_command(output: str, beginning: str, is_injected: bool) -> None:
    error = from_command(output, "exit status 1")
    assert str(error).startswith(beginning)
    assert error.comes_from("TOPIC_AUTHORIZATION_FAILED") == is_injected


@pytest.mark.parametrize(
    ("output", "is_injected"),
    [
        (JAVA, True),
        ("cannot write: Topic Authorization Failed\nshutting down\n", True),
        ("KafkaError: Topic authorization failed\nretrying\nKeyError: 'item'\n", False),
        ("", False),
    ],
)
def test_an_application_has_ended_with_its_last_error(output: str, is_injected: bool) -> None:
    error = from_application(output, "exit status 1")
    assert error.comes_from("TOPIC_AUTHORIZATION_FAILED") == is_injected
