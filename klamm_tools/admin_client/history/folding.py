"""Folds repeated config changes to one topic into one entry. Does no I/O and reads no clock.

A program that changes a config every second would otherwise bury a failover under thousands of
entries. A *run* is a series of config changes that one requester made to one topic, each within
REPEAT_GAP_MS of the previous one. Other entries may come in between, unless they change that topic
too. A run is shown as a single decision, at the time and offset of its first change.

A value that was in force for a moment may have done harm, so a run keeps every value. It ends when
it could not list another.
"""

import re
from collections import deque
from dataclasses import dataclass, replace
from itertools import pairwise

from klamm_tools.admin_client.history.entries import (
    Decision,
    Entry,
    Field,
    Repeats,
    Topic,
    Value,
    ValuesBetween,
)

REPEAT_GAP_MS = 10_000
"""A longer pause between two config changes ends their run."""

VALUES_BETWEEN_MAX = 8
"""The most values that a run lists between a config's first and last. A series counts as one."""

SERIES_LENGTH_MIN = 4
"""This many evenly spaced numbers become a series, so that a counter does not end its run."""

_NUMBER = re.compile(r"0|-?[1-9][0-9]{0,18}")
"""A number that converts back to the same text."""


def changed_topics(entry: Entry) -> frozenset[Topic]:
    """Return the topics that an entry creates, deletes, extends or reconfigures."""
    changes = entry.changes if isinstance(entry, Decision) else ()
    return frozenset(change.subject for change in changes if isinstance(change.subject, Topic))


def configured_topic(entry: Entry) -> Topic | None:
    """Return the topic whose configs an entry changes, or None if it changes anything else."""
    if not isinstance(entry, Decision):
        return None
    topic = entry.changes[0].subject
    is_only_configs = all(
        change.subject == topic and isinstance(change.field, str) for change in entry.changes
    )
    return topic if is_only_configs and isinstance(topic, Topic) else None


def continues(run: Decision, later: Decision) -> bool:
    """Return whether a config change belongs to `run`, the previous decision about its topic."""
    return (
        configured_topic(run) == configured_topic(later)
        and (run.requester, run.request) == (later.requester, later.request)
        and later.at_ms - run.last_ms <= REPEAT_GAP_MS
        and all(len(each) <= VALUES_BETWEEN_MAX for each in _values_between(run, later).values())
    )


def merged(run: Decision, later: Decision) -> Decision:
    """Add a config change to a run. Each config keeps all the values that it has had."""
    changes = {change.field: change for change in run.changes}
    for change in later.changes:
        changes[change.field] = changes.get(change.field, change)._replace(after=change.after)
    repeats = Repeats(
        times=run.times + 1, last_ms=later.at_ms, values_between=_values_between(run, later)
    )
    return replace(run, changes=tuple(changes.values()), repeats=repeats)


def _values_between(run: Decision, later: Decision) -> dict[Field, ValuesBetween]:
    """Return the run's values in between, together with those that `later` replaces."""
    between = {} if run.repeats is None else dict(run.repeats.values_between)
    latest = {change.field: change.after for change in run.changes}
    for _, field, _, after in later.changes:
        if latest.get(field, after) != after:
            between[field] = _with_value(between.get(field, ()), latest[field])
    return between


def _with_value(values: ValuesBetween, value: Value | None) -> ValuesBetween:
    if value in values:
        return values
    series = values[-1] if values else None
    if isinstance(series, range) and value == str(series.stop):
        return *values[:-1], range(series.start, series.stop + series.step, series.step)
    values = (*values, value)
    numbers = [
        int(each)
        for each in values[-SERIES_LENGTH_MIN:]
        if isinstance(each, str) and _NUMBER.fullmatch(each)
    ]
    if len(numbers) == SERIES_LENGTH_MIN:
        step = numbers[1] - numbers[0]
        if all(later - earlier == step for earlier, later in pairwise(numbers)):
            return *values[:-SERIES_LENGTH_MIN], range(numbers[0], numbers[-1] + step, step)
    return values


@dataclass(slots=True, eq=False)
class _Row:
    entry: Entry
    is_emitted: bool = False


@dataclass(slots=True, kw_only=True)
class _Run:
    row: _Row
    all_changes: Decision
    """All changes of the run so far, merged."""
    arrived_ms: int
    """When the latest change was added, by the caller's clock."""
    shown_keys: set[Field]
    """The configs that the run's rows have mentioned."""
    deferred: Decision | None = None
    """The changes that arrived after the run's row was taken, merged."""


class Folder:
    """Folds entries for output that cannot be rewritten, such as a terminal.

    A run stays one entry until that entry is taken. Later repeats are held back, and become one
    more entry when the run ends. A change to a config that the run has not mentioned is never held
    back.

    Each `now_ms` is the caller's monotonic time, because the controllers' clocks may differ from
    the caller's.
    """

    def __init__(self) -> None:
        self._rows = deque[_Row]()
        self._runs: dict[Topic, _Run] = {}

    def add(self, entry: Entry, now_ms: int) -> None:
        """Add the next entry of the history."""
        topic = configured_topic(entry)
        if topic is None or not isinstance(entry, Decision):
            for changed in changed_topics(entry) & self._runs.keys():
                self._end_run(changed)
            self._rows.append(_Row(entry))
            return
        keys = {change.field for change in entry.changes}
        run = self._runs.get(topic)
        if run is not None and continues(run.all_changes, entry):
            if not run.row.is_emitted or keys <= run.shown_keys:
                _extend(run, entry, now_ms)
                return
            keys |= run.shown_keys
        if run is not None:
            self._end_run(topic)
        row = _Row(entry)
        self._rows.append(row)
        self._runs[topic] = _Run(row=row, all_changes=entry, arrived_ms=now_ms, shown_keys=keys)

    def take_final(self) -> list[Entry]:
        """Remove and return the oldest entries, up to the first one that may still grow."""
        latest_ms = self._rows[-1].entry.at_ms if self._rows else 0
        for topic, run in list(self._runs.items()):
            if run.deferred is None and latest_ms - run.all_changes.last_ms > REPEAT_GAP_MS:
                self._end_run(topic)
        growing = {run.row for run in self._runs.values()}
        entries = []
        while self._rows and self._rows[0] not in growing:
            entries.append(self._rows.popleft().entry)
        return entries

    def take_all(self, now_ms: int) -> list[Entry]:
        """Remove and return all entries, including the repeats of runs that have ended by now."""
        for topic, run in list(self._runs.items()):
            if now_ms - run.arrived_ms > REPEAT_GAP_MS:
                self._end_run(topic)
        rows = list(self._rows)
        self._rows.clear()
        for row in rows:
            row.is_emitted = True
        return [row.entry for row in rows]

    def finish(self) -> list[Entry]:
        """End all runs, because no more entries will be added, and return what is left."""
        for topic in list(self._runs):
            self._end_run(topic)
        return self.take_all(now_ms=0)

    def _end_run(self, topic: Topic) -> None:
        deferred = self._runs.pop(topic).deferred
        if deferred is not None:
            self._rows.append(_Row(deferred))


def _extend(run: _Run, change: Decision, now_ms: int) -> None:
    run.all_changes = merged(run.all_changes, change)
    run.arrived_ms = now_ms
    if run.row.is_emitted:
        run.deferred = change if run.deferred is None else merged(run.deferred, change)
    else:
        run.row.entry = run.all_changes
        run.shown_keys.update(changed.field for changed in change.changes)
