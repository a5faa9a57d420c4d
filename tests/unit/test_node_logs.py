"""A traceback in a node's log is reported exactly once."""

from pathlib import Path

from tests.node_logs import TracebackCheck


def append(log: Path, text: str) -> None:
    with log.open("a") as file:
        file.write(text)


def test_a_traceback_is_reported_once(tmp_path: Path) -> None:
    check = TracebackCheck(tmp_path)
    append(tmp_path / "broker-1.log", "started\nTraceback: first\n")
    append(tmp_path / "broker-2.log", "started\n")
    assert check.new_tracebacks() == ["broker-1.log: …started\nTraceback: first\n"]
    assert check.new_tracebacks() == []

    append(tmp_path / "broker-1.log", "Traceback: second\n")
    assert check.new_tracebacks() == ["broker-1.log: …Traceback: second\n"]


def test_a_check_in_the_middle_of_a_line_neither_misses_nor_repeats_it(tmp_path: Path) -> None:
    check = TracebackCheck(tmp_path)
    log = tmp_path / "broker-1.log"
    append(log, "started\nTrace")
    assert check.new_tracebacks() == []
    append(log, "back: fir")
    assert check.new_tracebacks() == ["broker-1.log: …Traceback: fir"]
    append(log, "st\n")
    assert check.new_tracebacks() == []


def test_a_truncated_log_is_read_from_its_start(tmp_path: Path) -> None:
    check = TracebackCheck(tmp_path)
    log = tmp_path / "broker-1.log"
    log.write_text("a line that is longer than the next log\n")
    assert check.new_tracebacks() == []
    log.write_text("Traceback\n")
    assert check.new_tracebacks() == ["broker-1.log: …Traceback\n"]
