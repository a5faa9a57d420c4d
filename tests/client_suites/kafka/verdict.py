"""Compares the results of Kafka's tests with the list of expected failures. Pure."""

import re
import tomllib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

MISSING_FEATURE = "missing feature"
INTERNALS = "Java's internals"
KINDS = (MISSING_FEATURE, INTERNALS, "difference", "wording")
"""The reasons for which a test may fail."""

PASSED = "passed"
FAILED = "failed"
SKIPPED = "skipped"
"""By Kafka's own annotations, or because another test is the same with Klamm."""

ERROR_CHARACTERS_MAX = 500


class Result(NamedTuple):
    test: str
    """`Class.method`, followed by `#N` for the Nth run of a method with parameters."""
    status: str
    seconds: float = 0.0
    error: str = ""
    """See `describe_error`."""
    has_traceback: bool = False
    """A node has logged one. That is never expected."""

    @property
    def method(self) -> str:
        return self.test.partition("#")[0]


def describe_error(test: str, error: str, trace: str, logs: str) -> str:
    """A test's error on one line, with what tells it from others in the same words: its line in the
    test's class according to the stack trace, and the API keys that the nodes have refused."""
    source = re.escape(test.partition(".")[0])
    lines = [f"line {number}:" for number in re.findall(rf"\({source}\.\w+:(\d+)\)", trace)]
    keys = sorted(set(re.findall(r"key (\d+) is not supported", logs)))
    refused = [f"refused key {key}:" for key in keys]
    return " ".join((*lines[:1], *refused, *error.split()))[:ERROR_CHARACTERS_MAX]


class Failure(NamedTuple):
    """An entry of the list."""

    kind: str
    error: re.Pattern[str]
    """What the test's error must contain."""
    is_intermittent: bool = False
    """Whether the test may also pass."""


Expected = Mapping[str, Failure]
"""The tests that are expected to fail. A method stands for all its runs."""


def parse(text: str) -> Expected:
    """Read `expected_failures.toml`.

    Raises:
        ValueError: A kind is unknown, a reason or an error is missing, or a test is listed twice.
    """
    expected: dict[str, Failure] = {}
    for group in tomllib.loads(text).get("failure", ()):
        for test, pattern in group["tests"].items():
            if group.get("kind") not in KINDS or not group.get("why"):
                raise ValueError(f"{test} needs `why`, and a `kind` out of {KINDS}")
            if re.search(pattern, ""):
                raise ValueError(f"{test} needs a pattern that does not match every error")
            if test in expected:
                raise ValueError(f"{test} is listed twice")
            expected[test] = Failure(
                group["kind"], re.compile(pattern), group.get("intermittent", False)
            )
    return expected


def entry_of(result: Result, expected: Expected) -> Failure | None:
    """The entry that lists this test; None if it has to pass."""
    return expected.get(result.test) or expected.get(result.method)


def _kind(result: Result, expected: Expected) -> str | None:
    """The kind of reason for which the test has failed; None if the list does not explain that."""
    entry = entry_of(result, expected)
    if entry is None or result.has_traceback or not entry.error.search(result.error):
        return None
    return entry.kind


def _must_fail(result: Result, expected: Expected) -> bool:
    entry = entry_of(result, expected)
    return entry is not None and not entry.is_intermittent


def surprises(results: Iterable[Result], expected: Expected) -> list[Result]:
    """The tests that have failed in a way that is not listed, and those that must fail but have
    passed."""
    return [
        result
        for result in results
        if (result.status == FAILED and _kind(result, expected) is None)
        or (result.status == PASSED and _must_fail(result, expected))
    ]


def second_tries(results: Sequence[Result], expected: Expected) -> set[str]:
    """The methods with a surprise that may be due to timing. A traceback is a bug in any case."""
    buggy = {result.method for result in results if result.has_traceback}
    return {result.method for result in surprises(results, expected)} - buggy


def unknown(results: Iterable[Result], expected: Expected) -> list[str]:
    """The listed names that no test of a whole run has."""
    ran = [result for result in results if result.status != SKIPPED]
    names = {name for result in ran for name in (result.test, result.method)}
    return [name for name in expected if name not in names]


def summary(results: Iterable[Result], expected: Expected) -> str:
    """The counts, in a few lines."""
    counts = Counter(
        _kind(result, expected) or "not listed" if result.status == FAILED else result.status
        for result in results
    )
    passed = counts.pop(PASSED, 0)
    skipped = counts.pop(SKIPPED, 0)
    total = passed + counts.total()
    comparable = total - counts[MISSING_FEATURE] - counts[INTERNALS]
    lines = [f"{passed} of {total} tests passed; {skipped} more were skipped."]
    lines += [f"  {count:4} failed: {kind}" for kind, count in counts.most_common()]
    if comparable:
        lines.append(
            f"That is {passed / comparable:.1%} of the {comparable} that concern neither a missing "
            "feature nor Java's internals."
        )
    return "\n".join(lines)
