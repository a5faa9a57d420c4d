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

if TYPE_CHECKING:  # As in `klamm.pytest_plugin`.
    from klamm.sweep.report import Report
    from klamm.testing import Cluster

SECONDS = 30.0

CLUSTER: "pytest.StashKey[Cluster]" = pytest.StashKey()
"""In the stash of a test: the running cluster that it uses. `klamm.pytest_fixtures` sets it."""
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
        help="Repeat each test that uses the fixture `kafka`, make a different request fail each "
        "time, and print which faults break the test.",
    )
    group.addoption(
        "--klamm-sweep-seconds",
        type=float,
        default=SECONDS,
        metavar="SECONDS",
        help=f"How long to try faults for each test, by default {SECONDS:g}.",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[REPORTS] = []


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
    if is_wanted and "kafka" in getattr(item, "fixturenames", ()):
        from klamm.sweep.item import sweep
        from klamm.sweep.report import Report

        report = Report(item.nodeid)
        item.config.stash[REPORTS].append(report)
        try:
            sweep(item, report, item.config.getoption("klamm_sweep_seconds"))
        finally:
            if file := getattr(item.config, "workerinput", {}).get(FILE):
                Path(file).write_text(json.dumps(_texts(item.config)))
    yield


def pytest_sessionfinish(session: pytest.Session) -> None:
    has_found = any(has_found for _, has_found in _texts(session.config))
    if session.exitstatus == pytest.ExitCode.OK and has_found:
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


def pytest_terminal_summary(
    terminalreporter: "pytest.TerminalReporter", config: pytest.Config
) -> None:
    if texts := _texts(config):
        terminalreporter.section("what breaks if Kafka fails")
        for text, _ in texts:
            terminalreporter.write_line(text)


def _texts(config: pytest.Config) -> list[tuple[str, bool]]:
    """The texts of all reports, and whether they have findings."""
    texts = [(report.text(), bool(report.findings)) for report in config.stash[REPORTS]]
    if FROM_WORKERS in config.stash:
        for file in sorted(Path(config.stash[FROM_WORKERS].name).iterdir()):
            texts += json.loads(file.read_text())
    return texts
