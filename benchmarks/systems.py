"""The options of Klamm's and Apache Kafka's nodes, and what Linux says about the nodes."""

import argparse
import os
import re
import resource
import time
import urllib.request
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from klamm_tools.local_cluster.processes.ports import PortLocks, choose_ports
from tests.process.server import JARS, KLAMM_COMMANDS, Commands, kafka_commands

ROOT = Path(__file__).parent.parent
HOST = "127.0.0.1"
SCRAPE_TIMEOUT_S = 60
DEFAULT_KAFKA_HEAP_GB = 1
"""As in Kafka's own script, kafka-server-start.sh."""
LOWERED_TIMEOUTS = """
broker.session.timeout.ms=800
broker.heartbeat.interval.ms=150
initial.broker.registration.timeout.ms=300000
controller.quorum.fetch.timeout.ms=600
controller.quorum.request.timeout.ms=600
metadata.max.idle.interval.ms=200
controller.quorum.election.timeout.ms=300
controller.quorum.election.backoff.max.ms=100
replica.fetch.backoff.ms=20
"""
"""With these, Kafka gives up on a silent node about as soon as Klamm does. README.md in this
directory explains each."""
TUNED = ", tuned"
"""Ends the title of a Kafka with these timeouts."""


@dataclass(frozen=True)
class System:
    """Klamm or Apache Kafka, as the benchmarks run it."""

    name: str
    commands: Commands
    fencing: re.Pattern[str]
    """Finds the ids, separated by commas, of brokers that a controller's log calls lost."""
    timeouts: str = ""
    """Properties for all nodes, one per line, that replace the default timeouts."""


KLAMM = System(
    name="Klamm",
    commands=KLAMM_COMMANDS,
    fencing=re.compile(r"fencing lost brokers brokers=(\S+)"),
)


def kafka(heap_gb: int, *, logs_fencings: bool = True) -> System:
    """Apache Kafka from `make kafka-jars`.

    Args:
        heap_gb: The heap grows on demand up to this size.
        logs_fencings: Whether `fencing` can find anything. The same logger also writes a line for
            each new partition.
    """
    # Those of Kafka's own script, kafka-run-class.sh.
    tuning = (
        "-server",
        "-XX:+UseG1GC",
        "-XX:MaxGCPauseMillis=20",
        "-XX:MaxInlineLevel=15",
        "-XX:InitiatingHeapOccupancyPercent=35",
        "-XX:+ExplicitGCInvokesConcurrent",
    )
    heap = (f"-Xmx{heap_gb}g", "-XX:+ExitOnOutOfMemoryError")
    # The jars' simple logger is slower than Kafka's own, so it writes as little as possible.
    logging = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
    if logs_fencings:
        logger = "org.apache.kafka.controller.ReplicationControlManager"
        logging.append(f"-Dorg.slf4j.simpleLogger.log.{logger}=info")
    return System(
        name="Kafka",
        commands=kafka_commands(*tuning, *heap, *logging),
        # Kafka logs the first line also for a broker that is fenced already.
        fencing=re.compile(r"Fencing broker (\d+) .* timed out.*\n.*handleBrokerFenced: changing"),
    )


def with_lowered_timeouts(system: System) -> System:
    """The same Kafka, configured for fast failovers."""
    return replace(system, timeouts=LOWERED_TIMEOUTS)


def chosen(only: str | None, kafka_heap_gb: int) -> list[System]:
    """The systems that the option --only leaves: "klamm", "kafka", or None for both."""
    both = (KLAMM, kafka(kafka_heap_gb))
    return [system for system in both if only in (None, system.name.lower())]


def title(system: System) -> str:
    """The heading of a system's column: "Klamm", "Apache Kafka 4.4.0", or for lowered timeouts
    "Apache Kafka 4.4.0, tuned"."""
    if system.commands == KLAMM_COMMANDS:
        return system.name
    (jar,) = JARS.glob("kafka-clients-*.jar")
    name = f"Apache Kafka {jar.stem.removeprefix('kafka-clients-')}"
    return name + TUNED if system.timeouts else name


def check_kafka_limits(parser: argparse.ArgumentParser, replicas_per_broker: int) -> None:
    """Exit with a usage error if Linux would not let a Kafka broker hold this many replicas."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    # For each replica, Kafka keeps the segment open and maps two indexes.
    reserve = 2_000
    if files_max < (files := replicas_per_broker + reserve):
        parser.error(f"Kafka needs `ulimit -Hn` of at least {files}, got {files_max}")
    maps_max = int(Path("/proc/sys/vm/max_map_count").read_text())
    if maps_max < (maps := 2 * replicas_per_broker + reserve):
        parser.error(f"Kafka needs vm.max_map_count of at least {maps}, got {maps_max}")


def free_ports(count: int) -> list[int]:
    """Find distinct ports that were free a moment ago."""
    with closing(PortLocks()) as locks:
        return list(choose_ports(0, count, locks)[:count])


def cpu_s(pid: int) -> float:
    """The CPU time that a process has used since its start, in seconds."""
    # This is the clock that clock_getcpuclockid(3) returns on Linux. /proc counts only in ticks of
    # 10 ms, which are too coarse for short turns.
    return time.clock_gettime((~pid << 3) | 2)


def compilers_s(pid: int) -> dict[int, float]:
    """Read the CPU seconds of a JVM's JIT compilers, by thread id. Other processes have none."""
    times_s = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # The thread has ended.
            name, _, rest = (thread / "stat").read_text().rpartition(")")
            if "Compiler" in name:
                ticks = sum(map(int, rest.split()[11:13]))
                times_s[int(thread.name)] = ticks / os.sysconf("SC_CLK_TCK")
    return times_s


def memory_mb(pid: int) -> float:
    """The resident set size of a process."""
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * resource.getpagesize() / 2**20


def longest_step_s(log: str) -> float:
    """The CPU time of the longest step of the event loop, for the running node of Klamm that has
    written this log. See docs/decisions/053-one-rule-for-the-event-loop.md."""
    port = re.findall(r"serving metrics and health checks port=(\d+)", log)[-1]
    return longest_step_at_s(int(port))


def longest_step_at_s(port: int) -> float:
    """The CPU time of the longest step of the event loop, for the node with this metrics port."""
    page = scrape(port)
    (value,) = re.findall(r"^klamm_event_loop_longest_step_seconds (\S+)", page, re.MULTILINE)
    return float(value)


def scrape(port: int) -> str:
    """Fetch the Prometheus metrics from this port."""
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with without_proxy.open(f"http://{HOST}:{port}/metrics", timeout=SCRAPE_TIMEOUT_S) as response:
        page: str = response.read().decode()
    return page
