"""Runs a command again, with a fault or while its requests are recorded. It is a test in any
language: its exit status says whether it passes."""

import math
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

from klamm.common.faults.fault import Fault
from klamm.http.listening import listen
from klamm.http.thread import serving
from klamm.sweep import cluster
from klamm.sweep.report import Report
from klamm.sweep.search import Run, search
from klamm.sweep.trials import Trial
from klamm.testing import Cluster

HTTP_VARIABLE = "KLAMM"
"""The command's variable with the address of the HTTP API."""

SERVERS_VARIABLES = (
    "KAFKA_BOOTSTRAP_SERVERS",
    "BOOTSTRAP_SERVERS",
    "KAFKA_BROKERS",
    "SPRING_KAFKA_BOOTSTRAP_SERVERS",
)
"""Each has the address of a broker, so that most programs find one that they know. It is only one
address, because many take all of the text for a single one."""

OUTPUT_LINES, OUTPUT_BYTES = 30, 16_384
"""How much of the end of the command's output is told if it fails."""

END_S = 2.0
"""A command that is stopped has this time to end by itself."""

POLL_S = 0.05
"""A signal or a time limit stops the command after at most this time."""


@contextmanager
def running_cluster(brokers: int, topics: str) -> Iterator[tuple[Cluster, dict[str, str]]]:
    """Run a cluster and its HTTP API during the block, which gets the cluster and the environment
    variables of the command."""
    with ExitStack() as http, Cluster(brokers=brokers, topics=topics, base_port=None) as kafka:
        cluster.notice_reads(kafka)
        address = http.enter_context(serving(listen(), kafka.harness)).rstrip("/")
        servers = dict.fromkeys(SERVERS_VARIABLES, kafka.bootstrap_servers.partition(",")[0])
        yield kafka, {**os.environ, **servers, HTTP_VARIABLE: address}


def sweep(
    report: Report,
    kafka: Cluster,
    environment: Mapping[str, str],
    seconds: float,
    say: Callable[[str], None],
) -> None:
    """Find the faults that break a command, within about `seconds`. `say` gets a line before
    each run."""

    before: Trial | None = None

    def run(trial: Trial | None, limit_s: float) -> Run:
        nonlocal before
        if trial is None:
            say(
                "  running it again without the fault"
                if before
                else "running the test without faults, to record its requests"
            )
        elif trial is before:
            say("  the test failed; repeating it with the same fault")
        else:
            say(f"{report.tried + 1} of {report.planned}: {trial.what}")
        before = trial
        fault = None if trial is None else trial.fault
        return _run(report.command, environment, kafka, fault, limit_s)

    # An exit status does not tell whether an assertion has failed or the application.
    search(report, run, time.monotonic, seconds, with_final_errors=False)


def run_alone(
    command: Sequence[str],
    kafka: Cluster,
    environment: Mapping[str, str],
    fault: Fault,
    say: Callable[[str], None],
) -> int | None:
    """Run a command once with a fault, as long as it takes, and say what has happened to the
    cluster. Returns its exit status."""
    began_s = time.time()
    cluster.inject(kafka, fault, outlives_reset=True)
    try:
        return ended(command, environment)
    finally:
        say("\n".join((*cluster.examine_data(kafka), kafka.timeline(began_s))))


def _run(
    command: Sequence[str],
    environment: Mapping[str, str],
    kafka: Cluster,
    fault: Fault | None,
    limit_s: float,
) -> Run:
    kafka.reset()
    result, began_s = Run(), time.time()
    injected = None if fault is None else cluster.inject(kafka, fault, outlives_reset=True)
    if injected is None:
        cluster.start_recording(kafka)
    with tempfile.TemporaryFile() as output:
        status = ended(command, environment, limit_s, output)
        result.took_s = time.time() - began_s
        result.is_stopped = status is None
        if status != 0:
            result.failure = "\n".join((_described(status, limit_s), *_last_lines(output)))
    result.verdict = cluster.examine_data(kafka)
    if injected is None:
        result.requests = cluster.stop_recording(
            kafka
        )  # Brokers are not killed: see SERVERS_VARIABLES.
    else:
        result.hits = injected.hits
        if result.failure:
            result.timeline = kafka.timeline(began_s)
        cluster.end_fault(kafka, injected)
    return result


def ended(
    command: Sequence[str],
    environment: Mapping[str, str],
    limit_s: float | None = None,
    output: IO[bytes] | None = None,
) -> int | None:
    """Run a command, and end all processes that it has left in its session.

    Args:
        command: The program and its arguments.
        environment: Its variables.
        limit_s: The timeout of the command, in seconds.
        output: Gets its output, which is otherwise that of this process.

    Returns:
        Its exit status; None if it was stopped.
    """
    end_s = time.monotonic() + (math.inf if limit_s is None else limit_s)
    # An exception within Popen could leave a process that is not known here, or one of its locks
    # held, so that the next wait would never end.
    with _interrupted_later() as signals:
        process = subprocess.Popen(  # noqa: S603 - the user's own command
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
        try:
            while not signals and time.monotonic() < end_s:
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
def _interrupted_later() -> Iterator[Sequence[int]]:
    """Let Ctrl-C, SIGTERM and SIGHUP have their effect after the block, which gets those that have
    arrived."""
    waiting: list[int] = []
    before = {
        number: signal.signal(number, lambda sent, _: waiting.append(sent))
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) is not signal.SIG_IGN
    }
    try:
        yield waiting
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
    for sent in waiting:
        signal.raise_signal(sent)


def _described(status: int | None, limit_s: float) -> str:
    if status is None:
        return f"the command timed out after {limit_s:.0f} s"
    return f"exit status {status}" if status > 0 else f"ended by {signal.Signals(-status).name}"


def _last_lines(output: IO[bytes]) -> list[str]:
    output.seek(max(0, output.seek(0, os.SEEK_END) - OUTPUT_BYTES))
    lines = output.read().decode(errors="replace").splitlines()
    return [line for line in lines if line.strip()][-OUTPUT_LINES:]
