"""Runs Kafka's tests in some JVMs, starts the nodes that they ask for, and collects the results.

Everything is kept in `build/client-suites/kafka`: the jars, `results.jsonl`, and in `failures` the
stack trace and the nodes' logs of each test that has failed.
"""

import argparse
import json
import os
import re
import shutil
import socketserver
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from tests.client_suites.kafka import verdict
from tests.client_suites.kafka.nodes import Nodes, Ports, Server
from tests.client_suites.kafka.verdict import FAILED, Expected, Result

HERE = Path(__file__).parent
EXPECTED_FAILURES = HERE / "expected_failures.toml"
WORK = Path("build/client-suites/kafka").resolve()
JARS = WORK / "jars"
CLASSES = WORK / "classes"
FAILURES = WORK / "failures"
RESULTS = WORK / "results.jsonl"
UNFINISHED = WORK / "unfinished"
"""Exists from the begin of a run to its end, and has its pattern."""

JAVA = ("java", "-Xmx2g", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
"""The tests mostly wait, so the optimizing compiler would only take time from the nodes."""
JOBS = 3
SILENCE_S_MAX = 600.0
"""A JVM that has begun no test for so long is killed."""


def add_arguments(options: "argparse._ArgumentGroup") -> None:
    options.add_argument(
        "--only", default="", metavar="PATTERN", help="a class, or a regex for Class.method"
    )
    options.add_argument("--jobs", type=int, default=JOBS, help=f"JVMs at a time (default {JOBS})")
    options.add_argument("--anew", action="store_true", help="do not go on with an interrupted run")


def passes(only: str, jobs: int, *, anew: bool) -> bool:
    """Run the tests whose names contain the pattern `only`, and print the counts. Returns whether
    exactly those fail that are expected to."""
    expected = verdict.parse(EXPECTED_FAILURES.read_text())
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    _prepare()
    if anew or not UNFINISHED.exists() or UNFINISHED.read_text() != only:
        shutil.rmtree(FAILURES, ignore_errors=True)
        RESULTS.write_text("")
        UNFINISHED.write_text(only)
    lines = (HERE / "classes.txt").read_text().splitlines()
    classes = [line for line in lines if not line.startswith("#")]
    done = {result.method for result in _read_results()}
    if done:
        print(f"Going on after {len(done)} methods. --anew starts again.", flush=True)
    _Run(classes, only, done, expected).run(jobs)
    # Some tests depend on timing, with Kafka's servers too.
    if again := verdict.second_tries(_read_results(), expected):
        print(f"Trying {len(again)} methods once more.", flush=True)
        pattern = f"^({'|'.join(map(re.escape, again))})$"
        _Run(classes, pattern, (), expected).run(jobs)
    UNFINISHED.unlink()
    return _judge(_read_results(), expected, is_whole=not only)


def _judge(results: list[Result], expected: Expected, *, is_whole: bool) -> bool:
    problems = [_describe(result, expected) for result in verdict.surprises(results, expected)]
    if is_whole:
        problems += (
            f"{name} is listed, but unknown" for name in verdict.unknown(results, expected)
        )
    if not results:
        problems.append("No test has that name.")
    print("", *problems, verdict.summary(results, expected), sep="\n")
    if problems:
        print(f"The list is {os.path.relpath(EXPECTED_FAILURES)}; see {os.path.relpath(FAILURES)}.")
    return not problems


def _describe(surprise: Result, expected: Expected) -> str:
    if surprise.status == FAILED:
        entry = verdict.entry_of(surprise, expected)
        listed = "" if entry is None else f", and is listed with {entry.error.pattern!r}"
        return f"{surprise.test} has failed{listed}: {surprise.error}"
    return f"{surprise.test} has passed, but is listed as a failure"


def _prepare() -> None:
    """Fetch the jars, compile our classes, and rewrite Kafka's, unless that is done."""
    if missing := [tool for tool in ("mvn", "javac") if shutil.which(tool) is None]:
        sys.exit(f"Kafka's tests need Maven and a JDK, and {missing[0]} is not on the PATH.")
    pom = HERE / "pom.xml"
    sources = sorted((HERE / "java").glob("*.java"))
    if _is_outdated(JARS, [pom]):
        print("Fetching Kafka's test jars.", flush=True)
        goal = ("dependency:copy-dependencies", f"-DoutputDirectory={JARS}")
        _build(JARS, ("mvn", "-q", "-B", "-f", pom, *goal))
    if _is_outdated(CLASSES, [pom, *sources]):
        _build(
            CLASSES,
            ("javac", "-proc:none", "-cp", JARS / "*", "-d", CLASSES, *sources),
            (*JAVA, "-cp", f"{CLASSES}:{JARS}/*", "klamm.Rewriter", CLASSES),
        )


def _is_outdated(directory: Path, sources: Iterable[Path]) -> bool:
    done = directory / "done"
    return not done.exists() or any(it.stat().st_mtime > done.stat().st_mtime for it in sources)


def _build(directory: Path, *commands: tuple[str | Path, ...]) -> None:
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    for command in commands:
        if subprocess.run(command).returncode:
            sys.exit(f"{command[0]} has failed.")
    (directory / "done").touch()


def _read_results() -> list[Result]:
    """Each line has the results of one method. A later line replaces an earlier one."""
    by_method = {}
    for line in RESULTS.read_text().splitlines():
        results = [Result(*fields) for fields in json.loads(line)]
        by_method[results[0].method] = results
    return [result for results in by_method.values() for result in results]


class _Run:
    """One pass over the classes, which the JVMs take from a queue."""

    def __init__(
        self, classes: list[str], pattern: str, done: Collection[str], expected: Expected
    ) -> None:
        self.classes = deque(classes)
        self.pattern = re.compile(pattern)
        self.done = done
        self.ports = Ports()
        self._expected = expected
        self._lock = threading.Lock()

    def run(self, jobs: int) -> None:
        workers = [_Worker(self, number) for number in range(jobs)]
        with ThreadPoolExecutor(jobs) as threads:
            try:
                list(threads.map(_Worker.run, workers))
            finally:
                for worker in workers:
                    worker.end()

    def record(self, results: list[Result]) -> None:
        """All runs of one method have ended."""
        with self._lock, RESULTS.open("a") as file:
            print(json.dumps(results), file=file)
            for surprise in verdict.surprises(results, self._expected):
                print(_describe(surprise, self._expected), flush=True)


class _Worker:
    """One JVM, and what it may call: see `java/Suite.java`."""

    def __init__(self, run: _Run, number: int) -> None:
        self._run = run
        self._directory = WORK / f"jvm-{number}"
        self._java: subprocess.Popen[bytes] | None = None
        self._nodes = Nodes(self._directory / "nodes", run.ports)
        self._results: list[Result] = []
        self._began_s = time.monotonic()

    def run(self) -> None:
        """Run the tests in a JVM, and serve its calls.

        Raises:
            SystemExit: The JVM has failed.
        """
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir()
        log = self._directory / "java.log"
        with _Calls(self) as calls, log.open("wb") as output:
            threading.Thread(target=calls.serve_forever, daemon=True).start()
            properties = (
                f"-Dklamm.suite.port={calls.server_address[1]}",
                f"-Djava.io.tmpdir={self._directory}",
                "-Djava.net.preferIPv4Stack=true",
                "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
            )
            command = (*JAVA, *properties, "-cp", f"{CLASSES}:{JARS}/*", "klamm.Runner")
            self._java = subprocess.Popen(
                command, cwd=self._directory, stdout=output, stderr=output
            )
            while self._java.poll() is None and (left_s := self._time_left_s()) > 0:
                with suppress(subprocess.TimeoutExpired):
                    self._java.wait(left_s)
            calls.shutdown()
        if self._java.returncode != 0:
            sys.exit(f"A JVM has failed or hangs: see {log}. The same command goes on from here.")

    def _time_left_s(self) -> float:
        return self._began_s + SILENCE_S_MAX - time.monotonic()

    def end(self) -> None:
        if self._java is not None:
            self._java.kill()
        self._nodes.kill_all()

    def on_next_class(self) -> str | None:
        self._began_s = time.monotonic()
        try:
            return self._run.classes.popleft()
        except IndexError:
            return None

    def on_is_selected(self, method: str) -> bool:
        return method not in self._run.done and self._run.pattern.search(method) is not None

    def on_class_began(self, name: str, methods: int) -> None:
        print(f"{name}: {methods} methods; {len(self._run.classes)} classes to go", flush=True)

    def on_test_began(self) -> None:
        self._began_s = time.monotonic()

    def on_test_ended(self, test: str, status: str, error: str, trace: str) -> None:
        nodes = self._nodes
        nodes.kill_all()
        logs = nodes.logs()
        error = verdict.describe_error(test, error, trace, "".join(logs.values()))
        if names := [name for name, log in logs.items() if "Traceback (" in log]:
            status = FAILED
            error = f"{' and '.join(names)} logged a traceback. {error}"
        kept = FAILURES / test
        shutil.rmtree(kept, ignore_errors=True)
        if status == FAILED:
            nodes.directory.mkdir(exist_ok=True)
            (nodes.directory / "trace").write_text(trace)
            FAILURES.mkdir(exist_ok=True)
            nodes.directory.rename(kept)
        shutil.rmtree(nodes.directory, ignore_errors=True)
        seconds = round(time.monotonic() - self._began_s, 1)
        self._results.append(Result(test, status, seconds, error, has_traceback=bool(names)))

    def on_method_ended(self) -> None:
        if self._results:
            self._run.record(self._results)
        self._results = []

    def on_port(self, server: dict[str, Any], listener: str) -> int:
        return self._run.ports.of(Server(**server), listener)

    def on_start(self, server: dict[str, Any], properties: dict[str, str], jaas_file: str) -> None:
        self._nodes.start(Server(**server), properties, jaas_file)

    def on_stop(self, server: dict[str, Any]) -> None:
        self._nodes.stop(Server(**server))

    def on_metric(self, name: str) -> float:
        return self._nodes.metric(name)

    def on_check(self) -> None:
        self._nodes.check()


class _Calls(socketserver.ThreadingTCPServer):
    """Each connection has one call, as a line of JSON, and gets its result or error."""

    daemon_threads = True

    def __init__(self, worker: _Worker) -> None:
        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                name, *arguments = json.loads(self.rfile.readline())
                try:
                    response = {"result": getattr(worker, f"on_{name}")(*arguments)}
                except OSError as error:
                    response = {"error": str(error)}
                self.wfile.write(json.dumps(response).encode())

        super().__init__(("127.0.0.1", 0), Handler)
