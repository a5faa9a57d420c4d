"""Runs a test command, with or without a fault, while recording its Kafka requests.

The test can be written in any language, and its exit status says whether it passed. Any
applications under test run alongside it.
"""

import math
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import IO, NamedTuple

from klamm.faults.fault import Fault
from klamm_tools.http.thread import start_server
from klamm_tools.local_cluster import applications
from klamm_tools.sweep import errors
from klamm_tools.sweep.judgement import describe_run
from klamm_tools.sweep.report import Report
from klamm_tools.sweep.runs import Difference, Run
from klamm_tools.sweep.search import Attempt, Settings, search
from klamm_tools.sweep.trials import Trial
from klamm_tools.sweep.watch import OUTPUT_CHARACTERS_MAX, Watch, begin_watch, track_reads
from klamm_tools.testing import Cluster

HTTP_VARIABLE = "KLAMM"
"""The environment variable that gives the command the address of the HTTP API."""

END_S = 2.0
"""How long a stopped command has to exit on its own."""

POLL_S = 0.05
"""A signal or a time limit stops the command after at most this time."""


class Programs(NamedTuple):
    """A running cluster, and the programs of a test."""

    kafka: Cluster
    variables: Mapping[str, str]
    """The environment variables that tell programs where the cluster is."""
    command: Sequence[str]
    applications: Sequence[str]
    """Shell-style command lines."""


@contextmanager
def running_cluster(
    brokers: int, topics: str, base_port: int | None
) -> Iterator[tuple[Cluster, dict[str, str]]]:
    """Run a cluster and its HTTP API during the block, and yield the cluster and the variables for
    `Programs`. The arguments are as for `Cluster`."""
    with Cluster(brokers=brokers, topics=topics, base_port=base_port) as kafka:
        track_reads(kafka)
        address = kafka.remote.run(start_server).rstrip("/")
        variables = applications.servers_variables(kafka.bootstrap_servers)
        yield kafka, {**variables, HTTP_VARIABLE: address}


def sweep(
    report: Report, programs: Programs, settings: Settings, on_progress: Callable[[str], None]
) -> None:
    """Find the faults that break a command; `search` describes the arguments."""

    def run(attempt: Attempt) -> Run:
        with tempfile.TemporaryFile() as output:
            return run_once(programs, attempt, output)

    search(report, run, settings, on_progress)


def run_with_fault(programs: Programs, fault: Fault, on_progress: Callable[[str], None]) -> bool:
    """Run a command once with a fault and no time limit, and report what happened to the cluster.
    Returns whether the command passed and no application failed."""
    result = run_once(programs, Attempt(Trial(fault, str(fault), fault), math.inf), None)
    on_progress("\n".join((*describe_run(result, Difference()), result.timeline)))
    return result.error is None and not result.crashes


def run_once(programs: Programs, attempt: Attempt, output: IO[bytes] | None) -> Run:
    """Reset the cluster, and run the applications and the command. The command's output goes to
    `output`."""
    kafka = programs.kafka
    result = Run()
    kafka.reset()
    watch = begin_watch(kafka, attempt, was_empty=True)
    began_s = time.monotonic()
    try:
        for command in programs.applications:
            program = applications.Program.of(command, programs.variables)
            kafka.remote.keep(applications.start, program, outlives_reset=True)
        status = run_command(
            programs.command,
            {**os.environ, **programs.variables},
            lambda: watch.read("why_to_stop") or time.monotonic() >= began_s + attempt.limit_s,
            output,
        )
        result.took_s = time.monotonic() - began_s
        result.is_stopped = status is None
        result.output = "" if output is None else _tail(output)
        if status is None:
            why = watch.read("why_to_stop") or f"after {attempt.limit_s:.0f} s"
            result.error = errors.Error(f"the command was stopped {why}")
        elif status != 0:
            exit_text = f"exit status {status}" if status > 0 else f"killed by signal {-status}"
            result.error = errors.from_command(result.output, exit_text)
        result = watch.run(Watch.finish, result)
        result.can_lose_broker = False  # The command knows the address of only one broker.
    finally:
        kafka.remote.run(applications.close_all_but, ())
    return result


def run_command(
    command: Sequence[str],
    environment: Mapping[str, str],
    should_stop: Callable[[], object] = bool,
    output: IO[bytes] | None = None,
) -> int | None:
    """Run a command, and end all processes that it has left in its session.

    Args:
        command: The program and its arguments.
        environment: Its variables.
        should_stop: Polled to decide whether to stop the command.
        output: Receives its output, which otherwise goes to this process's.

    Returns:
        Its exit status; None if it was stopped.
    """
    # An exception inside Popen could leave a process that we do not know about, or leave one of its
    # locks held, so that the next wait would never end.
    with _signals_deferred() as signals:
        process = subprocess.Popen(  # noqa: S603 - the user's own command
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            while not signals and not should_stop():
                with suppress(subprocess.TimeoutExpired):
                    return process.wait(POLL_S)
            return None
        finally:
            _end(process)


def _end(process: "subprocess.Popen[bytes]") -> None:
    """End a process, if it still runs, and all others of its group."""
    with suppress(ProcessLookupError):
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                process.wait(END_S)
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


@contextmanager
def _signals_deferred() -> Iterator[Sequence[int]]:
    """Defer Ctrl-C, SIGTERM and SIGHUP until after the block, and yield the signals that have
    arrived."""
    deferred: list[int] = []
    previous_handlers = {
        number: signal.signal(number, lambda sent, _: deferred.append(sent))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    try:
        yield deferred
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)
    for sent in deferred:
        signal.raise_signal(sent)


def _tail(output: IO[bytes]) -> str:
    output.seek(max(0, output.seek(0, os.SEEK_END) - OUTPUT_CHARACTERS_MAX))
    return output.read().decode(errors="replace")
