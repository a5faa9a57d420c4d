"""The error of a failed run, with its file and line."""

import runpy
import unittest
from collections.abc import Callable
from concurrent.futures import Future
from inspect import currentframe
from pathlib import Path
from traceback import walk_stack
from types import FrameType
from unittest.mock import Mock

import pytest
from confluent_kafka.admin import AdminClient

from klamm.sweep.errors import in_output, is_test_calling_client, names, of_exception

ROOT = Path(__file__).parent


@pytest.mark.parametrize(
    "check",
    [lambda: unittest.TestCase().assertEqual(1, 2), lambda: Mock().assert_called_once()],  # noqa: PT009
)
def test_a_check_is_placed_in_the_test_and_not_in_its_helper(check: Callable[[], None]) -> None:
    with pytest.raises(AssertionError) as raised:
        check()
    error = of_exception(raised.value, ROOT)
    assert (error.is_check, error.is_in_test) == (True, True)
    assert error.place == f"test_errors.py:{check.__code__.co_firstlineno}"


def test_an_error_of_a_kafka_client_is_placed_at_its_caller() -> None:
    with pytest.raises(ValueError, match="non-empty list") as raised:
        AdminClient({"log_level": 0}).create_topics([])
    assert of_exception(raised.value, ROOT).place.startswith("test_errors.py:")


def test_an_assert_without_a_message_is_quoted(tmp_path: Path) -> None:
    (mixin := tmp_path / "mixin.py").write_text("assert [] == ['a']")
    with pytest.raises(AssertionError) as raised:
        runpy.run_path(str(mixin))
    error = of_exception(raised.value, tmp_path)
    assert str(error) == "mixin.py:1: AssertionError: assert [] == ['a']"


@pytest.mark.parametrize(("api", "expected"), [("CreateTopics", True), ("Produce", False)])
def test_a_test_that_waits_for_a_future(api: str, expected: bool) -> None:
    future: Future[None] = Future()
    frames: list[FrameType] = []
    future.add_done_callback(lambda _: frames.extend(one for one, _ in walk_stack(currentframe())))
    future.set_result(None)
    in_future = [one for one in frames if one.f_code.co_name != "<lambda>"]
    assert is_test_calling_client(in_future, api) == expected


def test_an_error_is_recognized_in_its_causes() -> None:
    wrapped = RuntimeError("not sent")
    wrapped.__cause__ = ExceptionGroup("tasks", [OSError("Topic authorization failed")])
    error = of_exception(wrapped, ROOT)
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
    assert names(text, then)
    assert not names("AssertionError: assert ['plum cake'] == ['apple pie']", then)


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
        (PYTHON, "check.py:9: TimeoutError", False),
        (PYTEST, "tests/test_shop.py:12: assert [] == ['a']", False),
        (NODE, "orders.test.js:21: AssertionError [ERR_ASSERTION]", False),
        (JEST, "src/shop.spec.js:8: expect(received).toHaveLength(expected); Expected l", False),
        (TESTIFY, "shop_test.go:17: Error: Received unexpected error: The client is not", True),
        (JAVA, "Shop.java:44: Caused by: org.apache.kafka", True),
        (GO, "shop_test.go:17: ", False),
        ("first\nno order\n", "exit status 1: no order", False),
        ("", "exit status 1", False),
    ],
)
def test_the_error_in_a_programs_output(output: str, beginning: str, is_injected: bool) -> None:
    error = in_output(output, "exit status 1", Path("/project"))
    assert str(error).startswith(beginning)
    assert error.comes_from("TOPIC_AUTHORIZATION_FAILED") == is_injected
