"""The pytest plugin of `make test-all` that lists slow tests without the mark `slow`.

The list never fails a run, because times depend on the machine and on its load.
"""

import re
from collections import defaultdict
from itertools import chain

import pytest

SLOW_S = 1.0
"""A test function is slow if all its cases together take longer, including their fixtures."""

LISTED_MAX = 30
MAY_BE_SLOW = ("slow", "process", "smoke")
UNMARKED = ("may_be_slow", False)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Note the lack of a mark in the test's reports, which xdist's workers send on."""
    if not any(map(item.get_closest_marker, MAY_BE_SLOW)):
        item.user_properties.append(UNMARKED)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    durations_s: dict[str, float] = defaultdict(float)
    for report in chain(*terminalreporter.stats.values()):
        if isinstance(report, pytest.TestReport) and UNMARKED in report.user_properties:
            function = re.split(r"[\[@]", report.nodeid)[0]  # Without its case and its group.
            durations_s[function] += report.duration
    slow = [(took_s, function) for function, took_s in durations_s.items() if took_s > SLOW_S]
    if slow:
        terminalreporter.section(f"tests over {SLOW_S:g} s without @pytest.mark.slow: {len(slow)}")
        for took_s, function in sorted(slow, reverse=True)[:LISTED_MAX]:
            terminalreporter.write_line(f"{took_s:.2f}s {function}")
