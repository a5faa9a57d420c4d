"""Only a timeout gives a test with real processes a second attempt."""

import subprocess
import sys
from pathlib import Path

import grpc
import httpx
import pytest
from confluent_kafka import KafkaError, KafkaException
from kafka.errors import KafkaTimeoutError

from klamm.common.errors import ApiError, ErrorCode, HandshakeError, StartError, UnreachableError
from tests.second_attempt import is_timeout


def during(earlier: Exception, error: Exception) -> Exception:
    error.__context__ = earlier
    return error


def of_grpc(code: grpc.StatusCode) -> Exception:
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata())


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (TimeoutError(), True),
        (subprocess.TimeoutExpired("klamm", 1), True),
        (httpx.ReadTimeout(""), True),
        (KafkaTimeoutError(), True),
        (KafkaException(KafkaError(KafkaError._TIMED_OUT)), True),
        (of_grpc(grpc.StatusCode.DEADLINE_EXCEEDED), True),
        (UnreachableError(), True),
        (during(TimeoutError(), StartError("broker-1 was not ready")), True),
        (ExceptionGroup("", [TimeoutError()]), True),
        (AssertionError("TimeoutError"), False),
        (KeyError("Timeout"), False),
        (KafkaException(KafkaError(KafkaError.OFFSET_OUT_OF_RANGE)), False),
        (of_grpc(grpc.StatusCode.NOT_FOUND), False),
        (HandshakeError(), False),
        (ApiError(ErrorCode.CORRUPT_MESSAGE, ""), False),
        (during(TimeoutError(), AssertionError()), False),
        (during(AssertionError(), TimeoutError()), False),
        (ExceptionGroup("", [TimeoutError(), AssertionError()]), False),
    ],
    ids=lambda value: type(value).__name__,
)
def test_timeouts_are_told_from_other_errors(error: Exception, expected: bool) -> None:
    assert is_timeout(error) is expected


FAIL_ONCE = """
import pytest

pytestmark = pytest.mark.process

@pytest.fixture
def is_first(request):
    return request.node.execution_count == 1

@pytest.fixture
def slow_teardown(is_first):
    yield
    if is_first:
        raise TimeoutError

def test_timeout(is_first):
    if is_first:
        raise TimeoutError

def test_assert(is_first):
    assert not is_first

def test_other_error(is_first):
    if is_first:
        raise KeyError

def test_assert_then_timeout(is_first, slow_teardown):
    assert not is_first
"""


@pytest.mark.slow
def test_pytest_repeats_a_process_test_only_after_a_timeout(tmp_path: Path) -> None:
    (tmp_path / "test_once.py").write_text(FAIL_ONCE)
    options = ["-p", "tests.process.conftest", "-p", "no:django", "-rR", "--tb=no"]
    said = subprocess.run(
        [sys.executable, "-m", "pytest", *options, str(tmp_path)],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        check=False,
    ).stdout
    repeated = [line.partition("::")[2] for line in said.splitlines() if line.startswith("RERUN")]
    assert repeated == ["test_timeout"], said
    assert "3 failed, 1 passed" in said
