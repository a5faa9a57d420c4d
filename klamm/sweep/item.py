"""Runs a test of pytest again, with a fault or without, while its requests are recorded.

The plugin `pytest-rerunfailures` repeats tests in the same way: with `runtestprotocol`, which sets
up the fixtures of the test again. Those of its module and session remain.
"""

import asyncio
import gc
import signal
import sys
import threading
import time
import traceback
from collections.abc import Collection, Generator, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from types import FrameType
from typing import Any

import pytest
from _pytest.runner import runtestprotocol

from klamm.sweep import errors
from klamm.sweep.cluster import OUTPUT_CHARACTERS_MAX, Leftovers, Watch
from klamm.sweep.fixture_names import CLUSTER, WIDE
from klamm.sweep.report import Report
from klamm.sweep.runs import Run
from klamm.sweep.search import search
from klamm.sweep.trials import Trial

STOP_AGAIN_S = 2.0
"""A test is stopped again after this time: the error may have ended only a task of asyncio."""

TEARDOWN_S = 15.0
"""The fixtures of a test are stopped if they take this much longer than its limit to end."""


class StillRunning(BaseException):
    """A test takes too long. It is no `Exception`, which loops that try again would catch."""


class SweptRun:
    """One run of a test, as a plugin of pytest that is registered while it lasts."""

    def __init__(self, item: pytest.Item, trial: Trial | None, limit_s: float) -> None:
        """`limit_s` is for the test function."""
        self.result = Run()
        self.watch: Watch | None = None
        self.leftovers: Leftovers | None = None
        self.outlives_test = any(name in getattr(item, "fixturenames", ()) for name in WIDE)
        """Whether the cluster is that of the module or the session, which is not reset."""
        self._item, self._trial, self._limit_s = item, trial, limit_s
        self._stopped_at: list[tuple[FrameType, int]] | None = None
        self._fixtures: list[tuple[Any, Any]] = []
        """The definitions and requests of this run's own fixtures."""

    def forget_frames(self) -> None:
        """The frames have the test's local variables; see `_forget_error`."""
        self._stopped_at = None

    def _begin(self) -> None:
        """Begin as soon as the cluster is ready, and the fixtures that outlive the test are. Other
        fixtures can have parts of the application."""
        if self.watch is None and CLUSTER in self._item.stash:
            if self.outlives_test:
                self.leftovers = Leftovers(self._item.stash[CLUSTER])
            self.watch = Watch(self._item.stash[CLUSTER], self._trial, self._limit_s)
            if self.watch.injected is not None:
                self.watch.injected.on_first_hit = partial(self._on_hit, threading.get_ident())

    def _on_hit(self, test_thread: int) -> None:
        frame = sys._current_frames().get(test_thread)  # noqa: SLF001
        frames = [one for one, _ in traceback.walk_stack(frame)] if frame else []
        api = self._trial.fault.api if self._trial else None
        self.result.is_sent_by_test = errors.is_test_calling_client(frames, api)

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
            self.result.by_fixtures = self.watch.matches
        began_s = time.monotonic()
        with self._limited(self._limit_s):
            yield
        self.result.took_s = time.monotonic() - began_s

    @pytest.hookimpl(hookwrapper=True, tryfirst=True)
    def pytest_runtest_teardown(self) -> Generator[None, Any, None]:
        """Look at the cluster before its fixture ends, which it must do in any case."""
        try:
            if self.watch is not None:
                root = self._item.config.rootpath
                self.watch.finish(self.result, root, was_empty=not self.outlives_test)
        finally:
            with self._limited(self._limit_s + TEARDOWN_S):
                yield
            self._end_fixtures()

    def _end_fixtures(self) -> None:
        """If a fixture ends with StillRunning or CancelledError, pytest does not end the others,
        and would give their values to all later runs."""
        while self._fixtures:
            definition, request = self._fixtures.pop()
            if definition.cached_result is not None:
                ignored = Exception, StillRunning, asyncio.CancelledError  # The run has failed.
                with suppress(*ignored), self._limited(self._limit_s + TEARDOWN_S):
                    definition.finish(request)

    @contextmanager
    def _limited(self, limit_s: float) -> Iterator[None]:
        """Stop the block after a time."""

        def stop(_: int, frame: FrameType | None) -> None:
            if not self.result.is_stopped:
                self._stopped_at = [*reversed([*traceback.walk_stack(frame)]), *self._awaiting()]
            self.result.is_stopped = True
            raise StillRunning(f"the test was stopped after {limit_s:.0f} s")

        before = signal.signal(signal.SIGALRM, stop)
        timer = signal.setitimer(signal.ITIMER_REAL, limit_s, STOP_AGAIN_S)
        try:
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, *timer)
            signal.signal(signal.SIGALRM, before)

    def _awaiting(self) -> Iterator[tuple[FrameType, int]]:
        """The frames and lines of a test that is a waiting coroutine, the innermost last."""
        name = getattr(self._item, "originalname", None)
        with suppress(RuntimeError):  # No event loop runs.
            for task in asyncio.all_tasks():
                awaited: Any = task.get_coro()
                while frame := getattr(awaited, "cr_frame", None):
                    if name in (None, frame.f_code.co_name):
                        name = None
                        yield frame, frame.f_lineno
                    awaited = awaited.cr_await
                if name is None:
                    return

    @pytest.hookimpl(hookwrapper=True)
    def pytest_runtest_makereport(
        self, call: "pytest.CallInfo[None]"
    ) -> Generator[None, Any, None]:
        """Keep the first error."""
        report, result = (yield).get_result(), self.result
        result.is_skipped |= report.skipped
        if report.failed and result.error is None:
            result.phase = report.when
            result.output = "\n".join(text for _, text in report.sections)[-OUTPUT_CHARACTERS_MAX:]
            if call.excinfo is None:  # As for a test that should have failed.
                result.error = errors.Error(text=report.longreprtext.partition("\n")[0])
                return
            error = call.excinfo.value
            result.error = errors.of_exception(
                error,
                self._item.config.rootpath,
                is_check=isinstance(error, pytest.fail.Exception),
                stopped_at=self._stopped_at,
            )


def sweep(item: pytest.Item, report: Report, seconds: float, only: Collection[str]) -> None:
    """Find the faults that break a test; `search` describes the arguments."""
    search(report, partial(_run, item), time.monotonic, seconds, only)


def _run(item: pytest.Item, trial: Trial | None, limit_s: float) -> Run:
    run = SweptRun(item, trial, limit_s)
    plugins = item.config.pluginmanager
    plugins.register(run)
    properties = len(item.user_properties)
    # pytest makes one instance of the class for a test, not one for each run.
    attributes = getattr(getattr(item, "instance", None), "__dict__", {})
    attributes_before = dict(attributes)
    try:
        # The next test is unknown to it, so that only the fixtures of this one are torn down.
        runtestprotocol(item, log=False, nextitem=item.parent)  # type: ignore[arg-type]
    finally:
        plugins.unregister(run)
        run.forget_frames()
        del item.user_properties[properties:]
        attributes.clear()
        attributes.update(attributes_before)
        item._report_sections.clear()  # noqa: SLF001  Otherwise, the last run shows all output.
        if CLUSTER in item.stash:
            del item.stash[CLUSTER]
        _forget_error()
    if run.leftovers is not None:
        run.leftovers.remove()
    return run.result


def _forget_error() -> None:
    """Python keeps the last error for debuggers, and with it the local variables of the test: a
    consumer among them would remain a member of its group in the next run."""
    for name in ("last_exc", "last_type", "last_value", "last_traceback"):
        if hasattr(sys, name):
            delattr(sys, name)
    gc.collect()
