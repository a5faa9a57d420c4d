"""Options and hooks of pytest for a sweep. `klamm.pytest_plugin` loads them.

With pytest-xdist, each worker writes what it has found to a file, and the main process prints it,
also after Ctrl-C. Then it does not receive messages any more.
"""

import json
from collections.abc import Generator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import pytest

from klamm.sweep.fixture_names import FIXTURES

if TYPE_CHECKING:  # As in `klamm.pytest_plugin`.
    from klamm.sweep.report import Report, Summary

SECONDS = 60.0

REPORTS = pytest.StashKey[list["Report"]]()
FROM_WORKERS = pytest.StashKey[TemporaryDirectory[str]]()
"""Has the workers' files."""
FILE = "klamm_sweep"
"""The key of a worker's file in its input."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("klamm")
    group.addoption(
        "--klamm-sweep",
        action="store_true",
        help="Repeat each test that uses a fixture of Klamm, with another fault each time, and "
        "print which faults break the test.",
    )
    group.addoption(
        "--klamm-sweep-seconds",
        type=float,
        default=SECONDS,
        metavar="SECONDS",
        help=f"How long to try faults for each test, by default {SECONDS:g}.",
    )
    group.addoption(
        "--klamm-sweep-only",
        action="append",
        default=[],
        metavar="NAME",
        help="Try only the faults of this API (Produce) or with this outcome (rebalance). Can be "
        "given several times.",
    )
    group.addoption(
        "--klamm-sweep-json", metavar="FILE", help="Also write the sweep's report to this file."
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[REPORTS] = []
    file = config.getoption("klamm_sweep_json")
    if file and (Path(file).is_dir() or not Path(file).parent.is_dir()):
        raise pytest.UsageError(
            f"--klamm-sweep-json: {file} must be a file in an existing directory"
        )
    if only := config.getoption("klamm_sweep_only"):
        from klamm.sweep.trials import CHOICES

        if unknown := [name for name in only if name not in CHOICES]:
            known = ", ".join(CHOICES)
            raise pytest.UsageError(
                f"--klamm-sweep-only: there is no {unknown[0]}; there are {known}"
            )


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """A worker of pytest-xdist is to start."""
    stash = node.config.stash
    if FROM_WORKERS not in stash:
        stash[FROM_WORKERS] = TemporaryDirectory(prefix="klamm-sweep-")
        node.config.add_cleanup(stash[FROM_WORKERS].cleanup)
    node.workerinput[FILE] = str(Path(stash[FROM_WORKERS].name, node.gateway.id))


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, None]:
    """Sweep before the test runs as usual, which reports whether it passes."""
    is_wanted = item.config.getoption("klamm_sweep")
    for marker in reversed([*item.iter_markers("klamm")]):  # The closest one decides.
        is_wanted = marker.kwargs.get("sweep", is_wanted)
    if is_wanted and any(name in getattr(item, "fixturenames", ()) for name in FIXTURES):
        from klamm.sweep.item import sweep
        from klamm.sweep.report import Report

        report = Report(item.nodeid)
        item.config.stash[REPORTS].append(report)
        try:
            option = item.config.getoption
            sweep(item, report, option("klamm_sweep_seconds"), option("klamm_sweep_only"))
        finally:
            if file := getattr(item.config, "workerinput", {}).get(FILE):
                Path(file).write_text(json.dumps(_summaries(item.config)))
    yield


def pytest_sessionfinish(session: pytest.Session) -> None:
    file = session.config.getoption("klamm_sweep_json")
    if file and not hasattr(session.config, "workerinput"):
        reports = [summary.details for summary in _summaries(session.config)]
        Path(file).write_text(json.dumps(reports, indent=2) + "\n")
    if session.exitstatus == pytest.ExitCode.OK:
        if any(summary.has_findings for summary in _summaries(session.config)):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
        elif _has_swept_nothing(session.config):
            session.exitstatus = pytest.ExitCode.NO_TESTS_COLLECTED


def pytest_terminal_summary(
    terminalreporter: "pytest.TerminalReporter", config: pytest.Config
) -> None:
    summaries = _summaries(config)
    if summaries or _has_swept_nothing(config):
        terminalreporter.section("what breaks if Kafka fails")
    if summaries:
        from klamm.sweep.report import text_of

        terminalreporter.write_line(text_of(summaries))
    if _has_swept_nothing(config):
        why = "all tests were left out" if summaries else f"no test uses {' or '.join(FIXTURES)}"
        terminalreporter.write_line(f"Nothing was swept: {why}.")


def _has_swept_nothing(config: pytest.Config) -> bool:
    """Whether a sweep was asked for in vain. A worker of pytest-xdist does not know."""
    is_wanted = config.getoption("klamm_sweep") and not config.getoption("collectonly")
    is_worker = hasattr(config, "workerinput")
    return is_wanted and not is_worker and not any(one.is_swept for one in _summaries(config))


def _summaries(config: pytest.Config) -> list["Summary"]:
    """The reports of this process, and those of its workers."""
    summaries = [report.summary() for report in config.stash[REPORTS]]
    if FROM_WORKERS in config.stash:
        for file in sorted(Path(config.stash[FROM_WORKERS].name).iterdir()):
            from klamm.sweep.report import Summary

            summaries += (Summary(*values) for values in json.loads(file.read_text()))
    return summaries
