"""Each event is one line in the log, whatever its fields contain."""

import errno
import io
import json
import logging
import re
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.telemetry import logs


@pytest.fixture(autouse=True)
def root_logger() -> Iterator[None]:
    root = logging.getLogger()
    before = (list(root.handlers), root.level, logging.raiseExceptions)
    yield
    root.handlers[:] = before[0]
    logging.raiseExceptions = before[2]
    root.setLevel(before[1])


def written(log_format: str, event: str, /, level: str = "INFO", **fields: object) -> str:
    stream = io.StringIO()
    logs.configure(log_format=log_format, level=level, node="broker-1", stream=stream)
    logs.logger("broker.test").info(event, **fields)
    return stream.getvalue()


def test_the_text_format_is_kafkas() -> None:
    line = written("text", "became leader", epoch=7, voters="1, 2", ready=True)
    assert re.fullmatch(
        r"\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3}\] INFO became leader "
        r'epoch=7 voters="1, 2" ready=True \(broker\.test\)\n',
        line,
    )


def test_the_json_format() -> None:
    line = json.loads(written("json", "became leader", epoch=7, event="mine"))
    assert line["event"] == "became leader"
    assert (line["epoch"], line["field_event"], line["node"]) == (7, "mine", "broker-1")
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z", line["time"])


def test_events_below_the_level_are_not_logged() -> None:
    assert written("text", "x", level="WARNING") == ""


@pytest.mark.parametrize("log_format", ["text", "json"])
@pytest.mark.parametrize("key", ["password", "sasl_jaas_config", "client_secret", "Token"])
def test_secrets_are_hidden(log_format: str, key: str) -> None:
    line = written(log_format, "given", **{key: "hunter2"})
    assert "hunter2" not in line
    assert "[hidden]" in line


@given(st.text(), st.text())
def test_line_breaks_are_escaped(event: str, value: str) -> None:
    for log_format in ("text", "json"):
        line = written(log_format, event, client_id=value)
        assert line.endswith("\n")
        assert len(line.splitlines()) == 1


def test_long_values_are_cut() -> None:
    line = written("text", "x", value="y" * 10_000)
    assert len(line) < 5_000
    assert "10000 characters" in line


def test_a_traceback_is_a_part_of_its_line() -> None:
    stream = io.StringIO()
    logs.configure(log_format="text", level="INFO", node="n", stream=stream)
    try:
        raise ValueError("broken\nthing")
    except ValueError:
        logs.logger("t").exception("failed", topic="a")
    assert len(stream.getvalue().splitlines()) == 1
    assert 'topic=a error="ValueError: broken\\nthing" stack="Traceback' in stream.getvalue()


def test_messages_of_other_libraries_have_the_same_format() -> None:
    stream = io.StringIO()
    logs.configure(log_format="text", level="INFO", node="n", stream=stream)
    logging.getLogger("asyncio").warning("slow %s", "callback")
    assert stream.getvalue().endswith("WARNING slow callback (asyncio)\n")


def test_a_failure_is_logged_once_until_the_work_succeeds() -> None:
    stream = io.StringIO()
    logs.configure(log_format="text", level="INFO", node="broker-1", stream=stream)
    failures = logs.RepeatedFailures(logs.logger("broker.test"), "failed")
    failures.failed("one", attempt=1)
    failures.failed("one", attempt=2)
    failures.failed("other", attempt=3)
    failures.succeeded("one")
    failures.failed("one", attempt=4)
    failures.failed("other", attempt=5)
    lines = stream.getvalue().splitlines()
    assert "INFO succeeded after earlier failures work=one" in lines.pop(2)
    assert [line.split("attempt=")[1][0] for line in lines] == [*"134"]


def test_failures_of_work_that_no_longer_exists_are_forgotten() -> None:
    stream = io.StringIO()
    logs.configure(log_format="text", level="INFO", node="broker-1", stream=stream)
    failures = logs.RepeatedFailures(logs.logger("broker.test"), "failed")
    failures.failed("kept", attempt=1)
    failures.failed("deleted", attempt=2)
    failures.forget_except(["kept"])
    failures.failed("kept", attempt=3)
    failures.failed("deleted", attempt=4)
    assert [line.split("attempt=")[1][0] for line in stream.getvalue().splitlines()] == [*"124"]


def test_repeated_events_are_counted_instead_of_logged() -> None:
    stream = io.StringIO()
    now_s = 0.0
    logs.configure(log_format="text", level="INFO", node="broker-1", stream=stream)
    log = logs.RateLimitedLogger(logs.logger("broker.test"), lambda: now_s)
    for _ in range(1_000):
        log.warning("closed")
    assert stream.getvalue().count("closed") == logs.LINES_PER_S
    now_s = 1.0
    log.warning("closed")
    log.warning("closed")
    last, but_one = stream.getvalue().splitlines()[:-3:-1]
    assert "and_more_before=990" in but_one
    assert "and_more" not in last


def test_too_many_open_files_have_no_traceback() -> None:
    """Nor have the errors of gRPC, which cannot read its own text then."""
    stream = io.StringIO()
    logs.configure(log_format="text", level="INFO", node="n", stream=stream)
    try:
        raise OSError(errno.EMFILE, "Too many open files")
    except OSError:
        logs.logger("t").exception("failed")
    assert "Too many open files" in stream.getvalue()
    try:
        b"Too many open files\xff".decode()
    except UnicodeDecodeError:
        logging.getLogger("grpc._cython.cygrpc").exception("Invalid encoding")
    assert "Invalid encoding" not in stream.getvalue()
    assert "Traceback" not in stream.getvalue()
