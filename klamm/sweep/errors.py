"""The error of a failed run: from an exception, or from the output of a program. Pure.

Programs in all languages print their errors as they like, so that half is done with patterns. The
patterns choose which line is shown, and tell an error that a fault has caused from other errors.
"""

import linecache
import re
import sys
import traceback
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from types import FrameType

from klamm.common.faults import fault as faults

TEXT_MAX = 200
"""How many characters of an error are shown."""
CAUSES_MAX = 20

_DISCONNECTED = (
    "connection|disconnect|transport|network|brokenpipe|eof|notready|notavailable|notleader"
    "|alreadyexists|unknowntopic|doesnothost|alreadyhas"  # The retry finds its work done.
)
_NOT_A_MEMBER = (
    "rebalanc|commitfailed|unknownmember|notawareofthismember|generation|assignmentlost"
    "|memberepoch|fenced"
)
_NAMES: Mapping[str, str] = {
    "TOPIC_AUTHORIZATION_FAILED": "authoriz",
    "NOT_ENOUGH_REPLICAS": "notenough|fewerinsync",
    "COORDINATOR_LOAD_IN_PROGRESS": "loadinprogress|isloading|stillloading",
    "PRODUCER_FENCED": "fenced|oldepoch|producerepoch",
    "REBALANCE_IN_PROGRESS": _NOT_A_MEMBER,
    faults.REBALANCE: _NOT_A_MEMBER,
    faults.MEMBER_EXPELLED: _NOT_A_MEMBER,
    faults.RESPONSE_LOST: _DISCONNECTED,
    faults.BROKER_KILLED: _DISCONNECTED,
}
"""For outcomes of faults, how the clients of Java, librdkafka, kafka-python, aiokafka, KafkaJS and
Sarama name the error that they get: in lower case, and with nothing but letters."""

_CHECK = re.compile(
    r"Assertion\w*Error|ERR_ASSERTION|^E\s+(assert|Failed:) |^\s*expect\(|^\s*Error:\s+Not equal"
)
_VALUE = re.compile(r"^\s*(expected|received|actual)[a-z ]*: ", re.IGNORECASE)
"""Jest and testify print the values of a failed check on the next lines."""
_TIMEOUT = re.compile(r"(?<![a-zA-Z])TimeoutError|timed out after|Exceeded timeout", re.IGNORECASE)
_ERROR = re.compile(
    r"^(E\s+)?\s*([\w.$]*(Error|Exception|Exceeded)( \[\w+\])?(:|$)|error: \S|panic: |Caused by)"
    r"|^(E\s+)?_?queue\.Empty|^\s+\w+_test\.go:\d+: \S"
)
_CHAINED = (
    "The above exception was",
    "During handling of the above",
    "Caused by",
    "[cause]",
    "[errors]",
)
_PYTHON_PLACE = re.compile(r'File "([^"<]+)", line (\d+)|^(\S+\.py):(\d+): ')
_OTHER_PLACE = re.compile(r"([\w./@-]+\.(?:[cm]?[jt]s|go|java|kt|scala|cs|rb|rs)):(?:line )?(\d+)")
_HELPERS = {"klamm", "mock", "_pytest", "pluggy", "pytest_asyncio", *sys.stdlib_module_names}
"""Packages that raise errors on behalf of their caller, whose line says more."""
_LIBRARIES = ("/site-packages/", "/node_modules/")
_CLIENTS = ("confluent_kafka", "kafka", "aiokafka")


@dataclass(frozen=True, slots=True, kw_only=True)
class Error:
    """Why a test or an application has failed."""

    text: str
    """One line: the error's type and message."""
    place: str = ""
    """FILE:LINE, if it is known."""
    causes: str = ""
    """The errors that have led to this one, a line for each."""
    is_check: bool = False
    """Whether it is a failed assertion."""
    is_timeout: bool = False
    """Whether the test has waited in vain, or was stopped."""
    is_in_test: bool = False
    """Whether `place` is in a file of tests."""

    def __str__(self) -> str:
        text = self.text if len(self.text) <= TEXT_MAX else f"{self.text[:TEXT_MAX]}…"
        return f"{self.place}: {text}" if self.place else text

    def comes_from(self, then: str) -> bool:
        """Whether this is the error that clients report after a fault with this outcome."""
        return names(f"{self.text}\n{self.causes}", then)


def names(text: str, then: str) -> bool:
    """Whether a text names the error that clients report after a fault with this outcome."""
    letters = re.sub("[^a-z\n]", "", text.lower())
    return then in _NAMES and re.search(_NAMES[then], letters) is not None


def of_exception(
    error: BaseException,
    root: PurePath,
    *,
    is_check: bool = False,
    stopped_at: Sequence[tuple[FrameType, int]] | None = None,
) -> Error:
    """The error of a test in this process.

    Args:
        error: What the test has raised.
        root: Files below this directory are named relative to it.
        is_check: Whether it is a failed check, although it is no AssertionError.
        stopped_at: If the test was stopped: its frames and lines, the innermost last.
    """
    frames = [*(stopped_at or traceback.walk_tb(error.__traceback__))]
    frames = [one for one in frames if not _is_helper(one[0])]
    frames = [one for one in frames if _package(one[0]) not in _CLIENTS] or frames
    is_timeout = stopped_at is not None or isinstance(error, TimeoutError)
    if is_timeout:  # The line that waits says more than how a library waits.
        frames = [one for one in frames if _LIBRARIES[0] not in one[0].f_code.co_filename] or frames
    file = _shortened(frames[-1][0].f_code.co_filename, root) if frames else ""
    text, *causes = (_line(one) for one in _with_causes(error))
    if frames and text == "AssertionError":  # pytest explains only the asserts in test modules.
        source = linecache.getline(frames[-1][0].f_code.co_filename, frames[-1][1]).strip()
        text += f": {source}" if source.startswith("assert") else ""
    return Error(
        text=text,
        place=f"{file}:{frames[-1][1]}" if frames else "",
        causes="\n".join(causes),
        is_check=is_check or isinstance(error, AssertionError),
        is_timeout=is_timeout,
        is_in_test=_is_test(file),
    )


def is_test_calling_client(frames: Sequence[FrameType], api: str | None) -> bool:
    """Whether a thread is in a file of tests, or in a Kafka client that such a file has called.
    `frames` is its stack, the innermost frame first; `api` is that of the request."""
    # Admin clients return futures. A future for a Produce may well be from the code under test.
    waits = ("threading",) if api == "Produce" else ("threading", "concurrent")
    for frame in frames:
        package = _package(frame)
        if package not in (*_CLIENTS, *waits):
            return package != "klamm" and _is_test(frame.f_code.co_filename)
    return False


def in_output(output: str, otherwise: str, root: PurePath) -> Error:
    """The error that a program has printed. A failed check counts before any other error, because
    clients also log the errors that they have handled. If the output has no error, the text
    begins with `otherwise`."""
    lines = output.splitlines()
    errors = [index for index, line in enumerate(lines) if _ERROR.search(line)]
    checks = [index for index, line in enumerate(lines) if _CHECK.search(line)]
    checks = [index for index in checks if index in errors] or checks
    timeouts = [index for index in errors if _TIMEOUT.search(lines[index])]
    if not (found := checks[:1] or timeouts[-1:] or errors[-1:]):
        last = [line.strip() for line in lines if line.strip()][-1:]
        return Error(text=": ".join([otherwise, *last]))
    index = found[0]
    is_chained = not checks and any(mark in output for mark in _CHAINED)
    file, number = _place_in(lines, index)
    file = _shortened(file, root)
    values = [line for line in lines[index + 1 : index + 5] if checks and _VALUE.search(line)]
    parts = [re.sub(r"^E\s+", "", line).strip() for line in (lines[index], *values)]
    if not values and parts[0].endswith(":"):  # The message goes on in the next line.
        parts = [" ".join([parts[0], *(line.strip() for line in lines[index + 1 : index + 2])])]
    return Error(
        text=re.sub(r" *\t\s*", " ", "; ".join(parts)).replace(":; ", ": "),
        place=f"{file}:{number}" if file else "",
        causes="\n".join(lines[other] for other in errors if is_chained),
        is_check=bool(checks),
        is_timeout=not checks and bool(timeouts),
        is_in_test=_is_test(file),
    )


def _place_in(lines: list[str], index: int) -> tuple[str, str]:
    """Python names the place before the error, pytest and other languages after it."""
    trace = lines[index - 1] if index else ""  # As testify prints it.
    if "Error Trace:" in trace and (found := _OTHER_PLACE.search(trace)):
        return found[1], found[2]
    if not lines[index].startswith("E "):
        for line in reversed(lines[:index]):
            if (found := _PYTHON_PLACE.search(line)) and found[1] and not _of_helper(found[1]):
                return found[1], found[2]
    for line in lines[index:]:
        if (found := _PYTHON_PLACE.search(line)) and found[3]:
            return found[3], found[4]
        if (found := _OTHER_PLACE.search(line)) and "node:" not in line:
            return re.sub("^/+", "/", found[1]), found[2]
    return "", ""


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    waiting = [error]
    for _ in range(CAUSES_MAX):
        if waiting:
            yield (one := waiting.pop(0))
            waiting += one.exceptions if isinstance(one, BaseExceptionGroup) else ()
            waiting += filter(None, [one.__cause__ or one.__context__])


def _line(error: BaseException) -> str:
    """Only the first line of a message: Klamm's timeouts go on with the state of the cluster."""
    return ": ".join([type(error).__name__, *filter(None, str(error).strip().splitlines()[:1])])


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


def _is_helper(frame: FrameType) -> bool:
    return _package(frame) in _HELPERS or bool(frame.f_locals.get("__tracebackhide__"))


def _of_helper(file: str) -> bool:
    """Whether a file in a traceback belongs to Python's standard library."""
    return re.search(r"/lib/python[\d.]+/", file) is not None and _LIBRARIES[0] not in file


def _shortened(file: str, root: PurePath) -> str:
    for directory in _LIBRARIES:
        if directory in file:
            return file.rpartition(directory)[2]
    return str(PurePath(file).relative_to(root)) if PurePath(file).is_relative_to(root) else file


def _is_test(file: str) -> bool:
    path = PurePath(file)
    is_named = re.search(r"^(conftest|tests?)\b|^test_|[._](test|spec)\.|(Test|IT)s?\.", path.name)
    return bool(is_named) or not {"test", "tests", "__tests__"}.isdisjoint(path.parts)
