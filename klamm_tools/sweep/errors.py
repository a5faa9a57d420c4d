"""Extracts a failed run's error from an exception or from a program's output.

The sweep only needs to know whether this is the error that the fault injected, which it recognizes
by the names that Kafka clients use. It never looks at assertion messages, because the test's author
could have written anything there.
"""

import re
import sys
import traceback
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import PurePath

from klamm.faults import fault as faults

TEXT_MAX = 200
"""How many characters of an error are shown."""
CAUSES_MAX = 20
LAST_LINES = 5
"""If an application printed no error in a known form, this many of its last lines explain its
exit."""

_DISCONNECTED = (
    "connection (error|closed|reset|refused|aborted)|disconnect(ed)?|transport|network exception"
    "|broken pipe|eof|econn(reset|refused)|node not ready|(leader|broker) not available|not leader"
    "|already exists|unknown topic"  # The retry finds its work done.
)
_NOT_A_MEMBER = (
    "rebalance (for the group is )?in progress|group is rebalancing|commit failed|unknown member"
    "|not aware of this member|member is not known|illegal generation|generation id is not valid"
    "|assignment lost|member epoch|fenced"
)
_ERROR_PATTERNS: Mapping[str, str] = {
    "TOPIC_AUTHORIZATION_FAILED": "topic authorization|not authorized",
    "NOT_ENOUGH_REPLICAS": "not enough (in sync )?replicas|fewer in sync replicas",
    "COORDINATOR_LOAD_IN_PROGRESS": "load in progress|coordinator is loading|still loading offsets",
    "PRODUCER_FENCED": "fenced|old epoch|producer epoch",
    **dict.fromkeys(("REBALANCE_IN_PROGRESS", *faults.GROUP_OUTCOMES), _NOT_A_MEMBER),
    **dict.fromkeys((faults.RESPONSE_LOST, faults.BROKER_KILLED), _DISCONNECTED),
    **dict.fromkeys(
        faults.APPLICATION_OUTCOMES, _DISCONNECTED
    ),  # What the application's callers get.
}
"""For each fault outcome, the names that clients give the resulting error, as whole lower-case
words. The clients are Java's, librdkafka, kafka-python, aiokafka, KafkaJS, Sarama, kafka-go and
franz-go."""

_FAILED_CHECK = re.compile(
    r"Assertion\w*Error|^E\s+(assert|Failed:) |^\s*expect\(|Error Trace:|^\s+\w+_test\.go:\d+: "
    r"|^(E\s+)?([\w.]+\.)?TimeoutError"
)
"""Matches a line that reports a failed check or wait."""
_ERROR = re.compile(
    r"^(E\s+)?\s*([\w.$]*(Error|Exception|Exceeded)( \[\w+\])?(:|$)|error: \S|panic: |Caused by)"
)
_CHAINED = re.compile(r"The above exception was|During handling of the above|Caused by|\[cause\]")
_HELPERS = {
    "klamm",
    "klamm_tools",
    "mock",
    "_pytest",
    "pluggy",
    "pytest_asyncio",
    *sys.stdlib_module_names,
}
_CLIENTS = {"confluent_kafka", "kafka", "aiokafka"}
"""These packages raise errors on their caller's behalf, so the caller's line is more
informative."""


@dataclass(frozen=True, slots=True)
class Error:
    """Why a test or an application has failed."""

    text: str
    """One line for the report: the error's type and message, after its place if that is known."""
    reasons: str = ""
    """The error and its causes, without failed checks."""

    def __str__(self) -> str:
        return self.text if len(self.text) <= TEXT_MAX else f"{self.text[:TEXT_MAX]}…"

    def comes_from(self, then: str) -> bool:
        """Whether this is the error that clients report after a fault with this outcome."""
        words = re.sub("[^a-z\n]+", " ", re.sub("(?<=[a-z])(?=[A-Z])", " ", self.reasons).lower())
        return (
            then in _ERROR_PATTERNS
            and re.search(rf"\b({_ERROR_PATTERNS[then]})\b", words) is not None
        )


def from_exception(error: BaseException, root: PurePath) -> Error:
    """The error of a test in this process. Files below `root` are named relative to it."""
    location = ""
    for frame, number in traceback.walk_tb(error.__traceback__):
        if str(frame.f_globals.get("__name__")).partition(".")[0] not in _HELPERS | _CLIENTS:
            file = PurePath(frame.f_code.co_filename.rpartition("/site-packages/")[2])
            location = f"{file.relative_to(root) if file.is_relative_to(root) else file}:{number}: "
    reasons = [
        _line(cause)
        for cause in _with_causes(error)
        # `pytest.fail` does not raise an Exception, and `kafka.until` raises a TimeoutError in the
        # test's own words.
        if isinstance(cause, Exception) and not isinstance(cause, AssertionError | TimeoutError)
    ]
    return Error(location + _line(error), "\n".join(reasons))


def from_command(output: str, exit_text: str) -> Error:
    """The error of a test that is a program, based on its output and how it ended. A failed check
    takes precedence over any other error, because clients also log errors that they have
    handled."""
    lines = output.splitlines()
    if checks := [line for line in lines if _FAILED_CHECK.search(line)]:
        return Error(f"{exit_text}: {checks[0].strip()}")
    return (
        from_application(output, exit_text) if any(map(_ERROR.search, lines)) else Error(exit_text)
    )


def from_application(output: str, exit_text: str) -> Error:
    """The error with which a program has ended: the last one in its output."""
    lines = [line for line in output.splitlines() if line.strip()]
    errors = [index for index, line in enumerate(lines) if _ERROR.search(line)]
    if not errors:
        return Error(": ".join([exit_text, *lines[-1:]]), "\n".join(lines[-LAST_LINES:]))
    causes = [lines[index] for index in errors] if _CHAINED.search(output) else []
    reasons = [line for line in (*causes, *lines[errors[-1] :]) if not _FAILED_CHECK.search(line)]
    return Error(f"{exit_text}: {lines[errors[-1]].strip()}", "\n".join(reasons))


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    queue = [error]
    for _ in range(CAUSES_MAX):
        if queue:
            yield (cause := queue.pop(0))
            queue += cause.exceptions if isinstance(cause, BaseExceptionGroup) else ()
            queue += filter(None, [cause.__cause__ or cause.__context__])


def _line(error: BaseException) -> str:
    """Only a message's first line, because Klamm's timeouts continue with the cluster's state."""
    return ": ".join([type(error).__name__, *filter(None, str(error).strip().splitlines()[:1])])
