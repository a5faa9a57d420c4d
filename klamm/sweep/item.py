"""Runs a test of pytest again, with a fault or while its requests are recorded.

The plugin `pytest-rerunfailures` repeats tests in the same way: with `runtestprotocol`, which sets
up the fixtures of the test again. Those of its module and session remain.
"""

import gc
import signal
import sys
import time
import traceback
from collections.abc import Generator
from functools import partial
from types import FrameType
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from klamm.cluster.fault_service import InjectedFault
from klamm.common.faults.fault import Fault
from klamm.sweep import cluster
from klamm.sweep.report import Report
from klamm.sweep.search import Run, search
from klamm.sweep.trials import Trial
from klamm.testing import Cluster

STOP_AGAIN_S = 5.0
"""A test is stopped again after this time: the error may have ended only a task of asyncio."""


class StillRunning(BaseException):
    """A test takes too long. It is no `Exception`, which loops that try again would catch."""


class SweptRun:
    """One run of a test, as a plugin of pytest that is registered while it lasts."""

    def __init__(self, fault: Fault | None, limit_s: float) -> None:
        """`limit_s` is for the test function."""
        self.result = Run()
        self._fault, self._limit_s = fault, limit_s
        self._kafka: Cluster | None = None
        self._injected: InjectedFault | None = None
        self._began_s = 0.0
        self._has_passed = False

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: "pytest.FixtureDef[object]"
    ) -> Generator[None, Any, None]:
        """Begin when the cluster is ready: other fixtures can have parts of the application."""
        outcome = yield
        value = None if outcome.excinfo else outcome.get_result()
        if fixturedef.argname == "kafka" and isinstance(value, Cluster):
            self._kafka, self._began_s = value, time.time()
            if self._fault is None:
                cluster.start_recording(value)
            else:
                self._injected = cluster.inject(value, self._fault)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_setup(self) -> Generator[None, Any, None]:
        """Count the requests of fixtures, which a fault that is set in the test does not see."""
        yield
        if self._injected is not None:
            self.result.by_fixtures = self._injected.matches

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self, item: pytest.Item) -> Generator[None, Any, None]:
        """End the test function after the time limit."""

        def stop(_: int, __: FrameType | None) -> None:
            self.result.is_stopped = True
            raise StillRunning(f"the test timed out after {self._limit_s:.0f} s")

        began_s = time.monotonic()
        before = signal.signal(signal.SIGALRM, stop)
        signal.setitimer(signal.ITIMER_REAL, self._limit_s, STOP_AGAIN_S)
        try:
            outcome = yield
            self._has_passed = outcome.excinfo is None
            if outcome.excinfo and isinstance(error := outcome.excinfo[1], AssertionError):
                *_, (frame, _) = traceback.walk_tb(error.__traceback__)
                self.result.is_assertion = frame.f_code.co_filename == str(item.path)
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0)
            signal.signal(signal.SIGALRM, before)
            self.result.took_s = time.monotonic() - began_s

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self) -> Generator[None, Any, None]:
        """Look at the cluster before its fixture ends, which it must do in any case."""
        try:
            self._look_at_cluster()
        finally:
            yield

    def _look_at_cluster(self) -> None:
        if self._kafka is not None and self._injected is None:
            self.result.requests = cluster.stop_recording(self._kafka)
            self.result.can_kill = cluster.can_lose_a_broker(self._kafka, self._began_s)
        elif self._kafka is not None and self._injected is not None:
            self.result.hits = self._injected.hits
            if self.result.hits and not self._has_passed:
                self.result.timeline = self._kafka.timeline(self._began_s)
        if self._kafka is not None:
            self.result.verdict = cluster.examine_data(self._kafka)


def sweep(item: pytest.Item, report: Report, seconds: float) -> None:
    """Find the faults that break a test, within about `seconds`."""
    search(report, partial(_run, item), time.monotonic, seconds)


def _run(item: pytest.Item, trial: Trial | None, limit_s: float) -> Run:
    run = SweptRun(None if trial is None else trial.fault, limit_s)
    plugins = item.config.pluginmanager
    plugins.register(run)
    properties = len(item.user_properties)
    # pytest makes one instance of the class for a test, not one for each run.
    attributes = getattr(getattr(item, "instance", None), "__dict__", {})
    attributes_before = dict(attributes)
    try:
        # The next test is unknown to it, so that only the fixtures of this one are torn down.
        reports = runtestprotocol(item, log=False, nextitem=item.parent)  # type: ignore[arg-type]
    finally:
        plugins.unregister(run)
        del item.user_properties[properties:]
        attributes.clear()
        attributes.update(attributes_before)
        item._report_sections.clear()  # noqa: SLF001  Otherwise, the last run shows all output.
        _forget_error()
    run.result.is_skipped = any(report.skipped for report in reports)
    failed = [report for report in reports if report.failed]
    if failed:
        crash = getattr(failed[0].longrepr, "reprcrash", None)
        run.result.failure = (crash.message if crash else failed[0].longreprtext).split("\n")[0]
    return run.result


def _forget_error() -> None:
    """Python keeps the last error for debuggers, and with it the local variables of the test: a
    consumer among them would remain a member of its group in the next run."""
    for name in ("last_exc", "last_type", "last_value", "last_traceback"):
        if hasattr(sys, name):
            delattr(sys, name)
    gc.collect()
