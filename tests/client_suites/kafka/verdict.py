"""Compares the results of Kafka's tests with the list of expected failures. Pure."""

import tomllib
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

MISSING_FEATURE = "missing feature"
INTERNALS = "Java's internals"
KINDS = (MISSING_FEATURE, INTERNALS, "difference", "wording")
"""The reasons for which a test may fail."""

PASSED = "passed"
FAILED = "failed"
SKIPPED = "skipped"
"""By Kafka's own annotations, or because another test is the same with Klamm."""


class Result(NamedTuple):
    test: str
    """`Class.method`, followed by `#N` for the Nth run of a method with parameters."""
    status: str
    seconds: float = 0.0
    error: str = ""

    @property
    def method(self) -> str:
        return self.test.partition("#")[0]


Expected = Mapping[str, str]
"""The kind of reason for each test that is expected to fail. A method stands for all its runs."""


def parse(text: str) -> Expected:
    """Read `expected_failures.toml`.

    Raises:
        ValueError: A kind is unknown, a reason is missing, or a test is listed twice.
    """
    expected: dict[str, str] = {}
    for group in tomllib.loads(text).get("failure", ()):
        if group.get("kind") not in KINDS or not group.get("why"):
            raise ValueError(f"{group['tests'][0]} needs `why`, and a `kind` out of {KINDS}")
        for test in group["tests"]:
            if test in expected:
                raise ValueError(f"{test} is listed twice")
            expected[test] = group["kind"]
    return expected


def _kind(result: Result, expected: Expected) -> str | None:
    return expected.get(result.test) or expected.get(result.method)


def surprises(results: Iterable[Result], expected: Expected) -> list[Result]:
    """The tests that have failed but are not listed, and those that are listed but have passed."""
    return [
        result
        for result in results
        if result.status == (FAILED if _kind(result, expected) is None else PASSED)
    ]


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
