"""The sweep's pytest options and hooks, which `klamm_tools.pytest_plugin` loads.

With pytest-xdist, each worker writes its findings to a file for the main process to print. Files
are used because the main process stops receiving workers' messages after Ctrl-C.
"""

import json
from collections.abc import Generator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any

import pytest

from klamm_tools.sweep.fixture_names import FIXTURES

if TYPE_CHECKING:  # As in `klamm_tools.pytest_plugin`.
    from klamm_tools.sweep.accepted import Accepted
    from klamm_tools.sweep.report import Report, Summary

TIMEOUT_S = 120.0
"""The default time limit of a run without faults."""

REPORTS = pytest.StashKey[list["Report"]]()
SWEPT = pytest.StashKey["Report"]()
"""In the stash of a test, when its sweep has ended."""
ACCEPTED = pytest.StashKey[list["Accepted"]]()
WORKER_REPORTS_DIR = pytest.StashKey[TemporaryDirectory[str]]()
"""Holds the workers' files."""
FILE = "klamm_sweep"
"""The key of a worker's file in its input."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("klamm")
    group.addoption(
        "--klamm-sweep",
        action="store_true",
        help=(
            "Repeat each test that uses a Klamm fixture with a different fault each time, and "
            "report which faults break it."
        ),
    )
    for name, text in (
        ("all", "Try the full list of faults on every request, instead of about ten."),
        ("exactly-once", "Count duplicates as findings."),
        ("strict", "Count every failed run as a finding, even if no records were harmed."),
    ):
        group.addoption(f"--klamm-sweep-{name}", action="store_true", help=text)
    group.addoption(
        "--klamm-sweep-accepted",
        type=Path,
        metavar="FILE",
        help=(
            "A file of accepted findings, which do not fail a test. Defaults to "
            "klamm-accepted.txt, if it exists."
        ),
    )
    group.addoption(
        "--klamm-sweep-timeout",
        type=float,
        default=TIMEOUT_S,
        metavar="SECONDS",
        help=f"How long a test may take without faults, in seconds. Defaults to {TIMEOUT_S:g}.",
    )
    group.addoption(
        "--klamm-sweep-only",
        action="append",
        default=[],
        metavar="NAME",
        help=(
            "Try only the faults for this API (Produce) or with this outcome (rebalance). Can be "
            "repeated."
        ),
    )
    group.addoption(
        "--klamm-sweep-json", metavar="FILE", help="Also write the sweep's report to this file."
    )


def pytest_configure(config: pytest.Config) -> None:
    config.stash[REPORTS] = []
    if config.getoption("klamm_sweep") or config.getoption("klamm_sweep_accepted"):
        _accepted(config)
    if not config.getoption("klamm_sweep_timeout") > 0:
        raise pytest.UsageError("--klamm-sweep-timeout: must be positive")
    file = config.getoption("klamm_sweep_json")
    if file and (Path(file).is_dir() or not Path(file).parent.is_dir()):
        raise pytest.UsageError(
            f"--klamm-sweep-json: {file} must be a file in an existing directory"
        )
    if only := config.getoption("klamm_sweep_only"):
        from klamm_tools.sweep.trials import CHOICES

        if unknown := [name for name in only if name not in CHOICES]:
            known = ", ".join(CHOICES)
            raise pytest.UsageError(
                f"--klamm-sweep-only: unknown value {unknown[0]}; choose from {known}"
            )


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Called before a pytest-xdist worker starts."""
    stash = node.config.stash
    if WORKER_REPORTS_DIR not in stash:
        stash[WORKER_REPORTS_DIR] = TemporaryDirectory(prefix="klamm-sweep-")
        node.config.add_cleanup(stash[WORKER_REPORTS_DIR].cleanup)
    node.workerinput[FILE] = str(Path(stash[WORKER_REPORTS_DIR].name, node.gateway.id))


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, None]:
    """Sweep before the test runs as usual."""
    is_wanted = item.config.getoption("klamm_sweep")
    for marker in reversed([*item.iter_markers("klamm")]):  # The closest one decides.
        is_wanted = marker.kwargs.get("sweep", is_wanted)
    if is_wanted and any(name in getattr(item, "fixturenames", ()) for name in FIXTURES):
        try:
            _sweep(item)
        finally:
            if file := getattr(item.config, "workerinput", {}).get(FILE):
                Path(file).write_text(json.dumps(_summaries(item.config)))
    yield


def _sweep(item: pytest.Item) -> None:
    from klamm_tools.sweep.item import sweep
    from klamm_tools.sweep.judgement import Strictness
    from klamm_tools.sweep.report import Report
    from klamm_tools.sweep.search import Settings

    config = item.config
    option = item.config.getoption
    strictness = Strictness(option("klamm_sweep_exactly_once"), option("klamm_sweep_strict"))
    faults = option("klamm_sweep_all"), option("klamm_sweep_only")
    config.stash[REPORTS].append(report := Report(item.nodeid, _accepted(config)))
    _write_line(config, f"sweeping {item.nodeid}")
    settings = Settings(option("klamm_sweep_timeout"), *faults, strictness)
    sweep(item, report, settings, lambda line: _write_line(config, f"  {line}"))
    item.stash[SWEPT] = report


def _accepted(config: pytest.Config) -> list["Accepted"]:
    from klamm_tools.sweep.accepted import read_accepted

    if ACCEPTED not in config.stash:
        try:
            explicit_path = config.getoption("klamm_sweep_accepted")
            config.stash[ACCEPTED] = read_accepted(explicit_path, config.rootpath)
        except ValueError as error:
            raise pytest.UsageError(str(error)) from None
    return config.stash[ACCEPTED]


def _write_line(config: pytest.Config, line: str) -> None:
    """Print a line at once. A worker of pytest-xdist has no terminal."""
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None and not hasattr(config, "workerinput"):
        is_in_line = config.get_terminal_writer().width_of_current_line > 0
        terminal.write(f"\n{line}\n" if is_in_line else f"{line}\n", flush=True)


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Fail a passing test if its sweep has findings or did not finish, so that pytest's last line,
    its exit status and its other reports agree."""
    outcome = yield
    swept = item.stash.get(SWEPT, None)
    if swept is not None and (swept.findings or swept.unfinished) and outcome.excinfo is None:
        report = outcome.get_result()
        if report.when == "call" and report.passed:
            report.outcome = "failed"
            report.longrepr = f"The sweep: {swept.result()}"


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_sessionfinish(session: pytest.Session) -> Generator[None, Any, None]:
    config = session.config
    file = config.getoption("klamm_sweep_json")
    if file and not hasattr(config, "workerinput"):
        reports = [summary.details for summary in _summaries(config)]
        Path(file).write_text(json.dumps(reports, indent=2) + "\n")
    yield  # Prints pytest's last line.
    if session.exitstatus == pytest.ExitCode.OK and _has_swept_nothing(config):
        session.exitstatus = pytest.ExitCode.NO_TESTS_COLLECTED
        fixtures = " or ".join(FIXTURES)
        why = "no test was suitable" if _summaries(config) else f"no test uses {fixtures}"
        _write_line(config, f"Nothing was swept: {why}.")


def pytest_terminal_summary(
    terminalreporter: "pytest.TerminalReporter", config: pytest.Config
) -> None:
    if summaries := _summaries(config):
        terminalreporter.section("what breaks if Kafka fails")
        terminalreporter.write_line("\n\n".join(summary.text for summary in summaries))


def _has_swept_nothing(config: pytest.Config) -> bool:
    """Whether a sweep was requested but found nothing to sweep. A pytest-xdist worker cannot
    tell."""
    is_wanted = config.getoption("klamm_sweep") and not config.getoption("collectonly")
    is_worker = hasattr(config, "workerinput")
    return (
        is_wanted and not is_worker and not any(summary.is_swept for summary in _summaries(config))
    )


def _summaries(config: pytest.Config) -> list["Summary"]:
    """The reports of this process, and those of its workers."""
    summaries = [report.summary() for report in config.stash[REPORTS]]
    if WORKER_REPORTS_DIR in config.stash:
        for file in sorted(Path(config.stash[WORKER_REPORTS_DIR].name).iterdir()):
            from klamm_tools.sweep.report import Summary

            summaries += (Summary(*values) for values in json.loads(file.read_text()))
    return summaries
