"""Runs a `kafka-*` tool, connecting it to the cluster and turning errors into exit statuses."""

import argparse
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Self, TypeVar

from klamm.common import text_files
from klamm.common.errors import ApiError, CommitUnknownError, KlammError
from klamm.common.gc_tuning import collect_rarely
from klamm.common.interrupts import repeat_lost_interrupts
from klamm_tools import COMMAND_CONFIG_VARIABLE
from klamm_tools.terminal import ProgressLine, printable, printable_lines

if TYPE_CHECKING:
    from klamm.config.security import LinkSecurity
    from klamm_tools.admin_client.kafka_client import KafkaClient
    from klamm_tools.admin_client.quorum import Client

T = TypeVar("T")

FAILED = 1
INTERRUPTED = 130
TERMINATED = 143

TIMEOUT_S = 60.0
"""As `default.api.timeout.ms` of Kafka's clients. Scripts rely on it: a tool that runs before the
brokers do waits for them."""

_TIMEOUT_KEY = "default.api.timeout.ms"


class ToolError(KlammError):
    """The tool cannot do this. The message is Kafka's where Kafka has one."""


class UsageError(ToolError):
    """An option is wrong, which only became clear from the cluster's response."""


class UnfinishedError(ToolError):
    """The tool has stopped with work left, and has said what it did."""


def main(run: Callable[[Sequence[str]], int]) -> None:
    """Run a tool with the arguments of this process, and exit."""
    collect_rarely()
    repeat_lost_interrupts()
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:  # The caller has closed it, as with `>&-`.
            setattr(sys, name, open(os.devnull, mode))  # noqa: SIM115 - until the end
    sys.exit(run_tool(run, sys.argv[1:]))


def run_tool(run: Callable[[Sequence[str]], int], arguments: Sequence[str]) -> int:
    """Run a tool, and return its exit status. Prints errors that the tool has not printed itself,
    without a traceback."""
    try:
        code = run(arguments)
        sys.stdout.flush()
    except SystemExit as exit_request:
        return exit_request.code if isinstance(exit_request.code, int) else FAILED
    except KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        discard_output()
        return FAILED
    except (KlammError, OSError) as error:
        print_stderr(text_of(error))
        return FAILED
    return code


def run_with_client(
    options: argparse.Namespace,
    work: "Callable[[KafkaClient], Awaitable[T]]",
    limit_s: float | None = None,
    *,
    is_total: bool = False,
) -> T:
    """Call `work` with a client of the cluster that the options of `add_connection` select.

    Args:
        options: The parsed options.
        work: Sends requests.
        limit_s: For each part of the work. By default, that of --command-config or TIMEOUT_S.
        is_total: The limit is for everything together.

    If it is unknown whether a change was made, this says so, and exits with FAILED.

    Raises the other errors of `KafkaClient.run`. Raises ToolError or StartError if
    --command-config, or a certificate that it names, cannot be used. Raises UnfinishedError in
    place of any error that leaves some of the work undone.
    """
    from klamm_tools.admin_client.job import Job
    from klamm_tools.admin_client.kafka_client import KafkaClient

    timeout_s, security = client_config(command_config(options))
    if security.tls is not None:
        from klamm.security import tls

        # Fail now rather than wait with unusable files.
        tls.client_context(security.tls, tls.load(security.tls))
    if limit_s is not None:
        timeout_s = limit_s
    job = Job(restarts_timeout=not is_total, show=ProgressLine().show)
    try:
        return KafkaClient.run(
            options.bootstrap_server,
            timeout_s,
            security,
            work,
            on_unreachable=lambda reason: print_stderr(
                f"{reason} Waiting {timeout_s:g} s for a broker."
            ),
            job=job,
        )
    except CommitUnknownError as error:
        # Do not leave this to the tool, which would say that the change failed, and might exit with
        # 0.
        print_stderr(f"Error: {error.with_advice()}")
        sys.exit(FAILED)
    except KlammError as error:
        if job.unfinished:
            raise UnfinishedError(text_of(error)) from error
        raise
    finally:
        if job.unfinished:
            print_stderr(printable(job.unfinished))


def run_with_quorum_client(
    options: argparse.Namespace, work: "Callable[[Client], Awaitable[T]]"
) -> T:
    """As `run_with_client`, but with a client of the controllers for --bootstrap-controller."""
    if options.bootstrap_controller is None:
        return run_with_client(options, work)

    from klamm_tools.admin_client.quorum_by_grpc import GrpcQuorumClient  # gRPC is slow to import.

    timeout_s, security = client_config(command_config(options))
    try:
        return GrpcQuorumClient.run(options.bootstrap_controller, timeout_s, security, work)
    except CommitUnknownError as error:
        raise ToolError(f"Error: {error.with_advice()}") from error


def command_config(options: argparse.Namespace) -> str | None:
    """The file of --command-config, or else that of the environment, as for `klamm`."""
    return options.command_config or os.environ.get(COMMAND_CONFIG_VARIABLE) or None


def client_config(path: str | None) -> "tuple[float, LinkSecurity]":
    """Read the timeout in seconds and the connection settings from a --command-config file.

    Raises:
        ToolError: The file cannot be read.
        StartError: A value is invalid.
    """
    from klamm.config.security import PLAIN_TEXT

    if path is None:
        return TIMEOUT_S, PLAIN_TEXT

    from klamm.config.client import client_security
    from klamm.config.sources import from_file

    text = read_text(path)
    timeouts = [entry.text for entry in from_file(path, text) if entry.key == _TIMEOUT_KEY]
    if timeouts and not timeouts[-1].isdecimal():
        raise ToolError(f"{path}: {_TIMEOUT_KEY} must be a number, got {timeouts[-1]}")
    timeout_s = int(timeouts[-1]) / 1_000 if timeouts else TIMEOUT_S
    return timeout_s, client_security(path, text)


def read_text(path: str) -> str:
    """The text of a `.properties` file.

    Raises:
        ToolError: It cannot be read.
    """
    try:
        return text_files.read_text(path)
    except OSError as error:
        raise ToolError(f"Cannot read {path}: {error.strerror}") from error


def text_of(error: Exception) -> str:
    """An error's message, as Kafka's tools print it: without the name of its code."""
    return printable(error.message) if isinstance(error, ApiError) else str(error)


def log(level: str, text: str) -> None:
    """Write a line to standard error as Kafka's tools log it. Scripts look for `ERROR`."""
    now = datetime.now(UTC).astimezone()
    print_stderr(
        f"[{now:%Y-%m-%d %H:%M:%S},{now.microsecond // 1_000:03}] {level} {printable(text)}"
    )


def no_effect(what: str, why: str) -> None:
    """Warn that an option or a property is ignored. `why` completes "… has no effect: "."""
    log("WARN", f"{what} has no effect: {why}")


class Signals:
    """Turns Ctrl-C and SIGTERM into SystemExit, so that the tool can still send what is left or
    leave its group.

    Wrap calls to librdkafka in `postponed`, because they run callbacks, and an exception in a
    callback breaks the call.
    """

    def __init__(self) -> None:
        self.status: int | None = None
        """The exit status, after a signal."""
        self._is_postponed = False
        self._previous: dict[int, Any] = {}

    def __enter__(self) -> Self:
        for number in (signal.SIGINT, signal.SIGTERM):
            self._previous[number] = signal.signal(number, self._stop)
        return self

    def __exit__(self, *_: object) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)

    @contextmanager
    def postponed(self) -> Iterator[None]:
        """Raise SystemExit only at the end of this block."""
        self._is_postponed = True
        try:
            yield
        finally:
            self._is_postponed = False
        if self.status is not None:
            sys.exit(self.status)

    def _stop(self, number: int, _: object) -> None:
        self.status = INTERRUPTED if number == signal.SIGINT else TERMINATED
        if not self._is_postponed:
            sys.exit(self.status)


def discard_output() -> None:
    """Call this once the output's reader has exited, as `head` does. Otherwise Python prints an
    error at exit."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def print_stderr(sentence: str) -> None:
    """Write a line to standard error."""
    print(printable_lines(sentence), file=sys.stderr, flush=True)  # noqa: T201 - escaped
