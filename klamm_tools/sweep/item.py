"""Reruns a pytest test, with or without a fault, while recording its Kafka requests.

Like `pytest-rerunfailures`, it calls `runtestprotocol`. That sets up the test's own fixtures again,
and keeps the module and session fixtures.
"""

import asyncio
import gc
import signal
import sys
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from klamm_tools.local_cluster.host.remote import Remote
from klamm_tools.sweep import errors
from klamm_tools.sweep.fixture_names import CLUSTER, WIDE_FIXTURES
from klamm_tools.sweep.report import Report
from klamm_tools.sweep.runs import Run
from klamm_tools.sweep.search import Attempt, Settings, search
from klamm_tools.sweep.watch import OUTPUT_CHARACTERS_MAX, Leftovers, Watch, begin_watch

POLL_S = 0.5
"""How often a signal interrupts a test to check whether it should be stopped."""

STOP_AGAIN_S = 2.0
"""A test is stopped again after this long, because the error may have ended only one asyncio
task."""

TEARDOWN_S = 15.0
"""A test's fixtures are stopped if their teardown runs this far past the test's time limit."""


class StillRunning(BaseException):
    """Raised when the sweep stops a test. It is not an `Exception`, which retry loops would
    catch."""


class SweptRun:
    """One run of a test, as a pytest plugin that is registered for the duration of the run."""

    def __init__(self, item: pytest.Item, attempt: Attempt) -> None:
        self.result = Run()
        self.watch: Remote[Watch] | None = None
        self.leftovers: Remote[Leftovers] | None = None
        self.outlives_test = any(
            name in getattr(item, "fixturenames", ()) for name in WIDE_FIXTURES
        )
        """Whether the cluster belongs to the module or the session, and so is not reset."""
        self._item = item
        self._attempt = attempt
        self._limit_s = attempt.limit_s
        self._fixtures: list[tuple[Any, Any]] = []
        """The definitions and requests of this run's own fixtures."""

    def _begin(self) -> None:
        """Begin as soon as the cluster and the fixtures that outlive the test are ready, since the
        other fixtures may contain parts of the application."""
        if self.watch is None and CLUSTER in self._item.stash:
            kafka = self._item.stash[CLUSTER]
            if self.outlives_test:
                self.leftovers = kafka.remote.keep(Leftovers.begin)
            self.watch = begin_watch(kafka, self._attempt, was_empty=not self.outlives_test)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_fixture_setup(self, fixturedef: Any, request: Any) -> Generator[None, Any, None]:
        if fixturedef.scope == "function":
            self._begin()
            self._fixtures.append((fixturedef, request))
        yield

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_call(self) -> Generator[None, Any, None]:
        """End the test function after the time limit."""
        self._begin()
        if self.watch is not None:
            # A fault that is set in the test does not see the requests of fixtures.
            self.result.fixture_matches = self.watch.read("matches")
        began_s = _now_s()
        with self._time_limit(self._limit_s, self._why_to_stop):
            yield
        self.result.took_s = _now_s() - began_s

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self) -> Generator[None, Any, None]:
        """Examine the cluster before its fixture is torn down, which must happen in any case."""
        try:
            if self.watch is not None:
                self.result = self.watch.run(Watch.finish, self.result)
        finally:
            with self._time_limit(self._limit_s + TEARDOWN_S):
                yield
            self._end_fixtures()

    def _why_to_stop(self) -> str:
        return "" if self.watch is None else str(self.watch.read("why_to_stop"))

    def _end_fixtures(self) -> None:
        """If a fixture's teardown raises StillRunning or CancelledError, pytest does not tear down
        the others, and would reuse their values in all later runs."""
        while self._fixtures:
            definition, request = self._fixtures.pop()
            if definition.cached_result is not None:
                ignored = Exception, StillRunning, asyncio.CancelledError  # The run has failed.
                with suppress(*ignored), self._time_limit(self._limit_s + TEARDOWN_S):
                    definition.finish(request)

    @contextmanager
    def _time_limit(self, limit_s: float, why_to_stop: Callable[[], str] = str) -> Iterator[None]:
        """Stop the block after a time, or as soon as `why_to_stop` gives a reason."""
        end_s = _now_s() + limit_s

        def on_alarm(*_: object) -> None:
            if why := why_to_stop() or (_now_s() >= end_s and f"after {limit_s:.0f} s"):
                self.result.is_stopped = True
                signal.setitimer(signal.ITIMER_REAL, STOP_AGAIN_S, STOP_AGAIN_S)
                raise StillRunning(f"the test was stopped {why}")

        previous_handler = signal.signal(signal.SIGALRM, on_alarm)
        timer = signal.setitimer(signal.ITIMER_REAL, POLL_S, POLL_S)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, *timer)
            signal.signal(signal.SIGALRM, previous_handler)

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(
        self, call: "pytest.CallInfo[None]"
    ) -> Generator[None, Any, None]:
        """Keep the first error, and what the test has printed until then."""
        report = (yield).get_result()
        result = self.result
        result.is_skipped |= report.skipped
        if result.error is None:
            captured = (text for title, text in report.sections if title.startswith("Captured"))
            result.output = "\n".join(captured)[-OUTPUT_CHARACTERS_MAX:]
            if report.failed and call.excinfo is not None:
                result.error = errors.from_exception(call.excinfo.value, self._item.config.rootpath)
            elif report.failed:  # As for a test that should have failed.
                result.error = errors.Error(report.longreprtext.partition("\n")[0])


def sweep(
    item: pytest.Item, report: Report, settings: Settings, on_progress: Callable[[str], None]
) -> None:
    """Find the faults that break a test; `search` describes the arguments."""
    search(report, partial(_run, item), settings, on_progress)


def _run(item: pytest.Item, attempt: Attempt) -> Run:
    run = SweptRun(item, attempt)
    plugins = item.config.pluginmanager
    plugins.register(run)
    property_count = len(item.user_properties)
    # pytest makes one instance of the class for a test, not one for each run.
    attributes = getattr(getattr(item, "instance", None), "__dict__", {})
    attributes_before = dict(attributes)
    try:
        # Hide the next test from pytest, so that it tears down only this test's fixtures.
        runtestprotocol(item, log=False, nextitem=item.parent)  # type: ignore[arg-type]
    finally:
        plugins.unregister(run)
        del item.user_properties[property_count:]
        attributes.clear()
        attributes.update(attributes_before)
        item._report_sections.clear()  # noqa: SLF001  Otherwise, the last run shows all output.
        if CLUSTER in item.stash:
            del item.stash[CLUSTER]
        _forget_error()
    if run.leftovers is not None:
        run.leftovers.run(Leftovers.remove)
    return run.result


def _now_s() -> float:
    """A monotonic clock that freezegun and time-machine leave alone, unlike `time.monotonic`."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def _forget_error() -> None:
    """Python keeps the last error for debuggers, and with it the test's local variables. A consumer
    among them would still be a member of its group in the next run."""
    for name in ("last_exc", "last_type", "last_value", "last_traceback"):
        if hasattr(sys, name):
            delattr(sys, name)
    gc.collect()
