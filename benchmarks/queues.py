"""A queue with a backlog, rejections and several workers; Klamm and Apache Kafka.

    python -m benchmarks.queues

Three controllers and three brokers (`nodes.py`), one system at a time. Jobs of 10 bytes wait in 12
partitions with three replicas. Each job is a batch, as if they were sent one at a time. Four
workers of a share group, with librdkafka's defaults, accept 19 of 20 jobs. They reject the others,
which are copied to a dead-letter topic.

In each round a new group works off the same backlog. A round is timed from its first job until all
jobs are acknowledged and all dead letters are written. The first rounds only warm up the cluster.

Then one worker keeps up with a wide topic: in each wave, every one of 150 partitions gets a job,
and the worker accepts them. So an acknowledgement changes the state of many partitions.

Prints a table for docs/explanation/performance.md.
"""

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from uuid import uuid4

from confluent_kafka import AcknowledgeType, Consumer, ShareConsumer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    ResourceType,
)
from confluent_kafka.cimpl import NewTopic

from benchmarks import command, systems
from benchmarks.nodes import BROKERS, NODES, Nodes, run_with_nodes
from benchmarks.ordinary_clients import wait_until
from benchmarks.results import Results, Row, Table, Unit, longest_steps
from benchmarks.warm_up import measure_warm
from benchmarks.wire_client import Partition, is_in_sync

JOBS = "jobs"
DEAD = "dlq.jobs"
PARTITIONS = 12
WIDE = "wide"
WIDE_PARTITIONS = 150
BACKLOG = 2_000
"""The number of jobs in each partition."""
SMALL_BACKLOG = 100
WAVES = 10
WORKERS = 4
WRITERS = 8
REJECTS_EVERY = 20
HEARTBEAT_MS = 200
"""With the default of 5 s, a round would mostly measure how long workers wait for partitions."""
FETCH_WAIT_MS = 5
"""With the default of 500 ms, a wave would mostly measure fetches from brokers without jobs."""
POLL_S = 0.05
CHECK_EVERY_S = 0.01
"""Nothing announces the last dead letter, so the end of a round is polled for."""
TIMEOUT_S = 120.0

GROUP_CONFIGS = {
    "share.auto.offset.reset": "earliest",
    "errors.deadletterqueue.topic.name": DEAD,
    "errors.deadletterqueue.copy.record.enable": "true",
}

RATE = Row("jobs per second", Unit.COUNT)
CPU = Row("CPU time of the brokers for 100,000 jobs")
MEMORY = Row("memory of the largest broker afterwards", Unit.MEGABYTES)
BACKLOG_ROWS = RATE, CPU, MEMORY

WIDE_RATE = Row("wide topic: jobs per second", Unit.COUNT)
WIDE_COMMIT = Row("wide topic: time to acknowledge a job in each partition")
WIDE_CPU = Row("wide topic: CPU time of the brokers for 100,000 jobs")
WIDE_ROWS = WIDE_RATE, WIDE_COMMIT, WIDE_CPU


def new_group(where: str) -> dict[str, str]:
    """Configure a new share group. Returns the settings for its workers."""
    name = f"workers-{uuid4().hex}"
    changes = [
        ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
        for key, value in GROUP_CONFIGS.items()
    ]
    group = ConfigResource(ResourceType.GROUP, name, incremental_configs=changes)
    admin = AdminClient({"bootstrap.servers": where})
    admin.incremental_alter_configs([group])[group].result(TIMEOUT_S)
    return {
        "bootstrap.servers": where,
        "group.id": name,
        "log_level": "0",
        "share.acknowledgement.mode": "explicit",
    }


class Round:
    """A new share group, and what its workers have done."""

    def __init__(self, where: str) -> None:
        self.has_begun = threading.Event()
        self.is_over = threading.Event()
        self.done: set[tuple[int | None, int | None]] = set()
        """The partitions and offsets of the jobs whose acknowledgements are confirmed."""
        self._settings = new_group(where)

    def work(self) -> None:
        """Run one worker until the round is over."""
        with ShareConsumer(self._settings) as worker:
            worker.subscribe([JOBS])
            while not self.is_over.is_set():
                jobs = list(worker.poll(POLL_S))
                if not jobs:
                    continue
                self.has_begun.set()
                for job in jobs:
                    is_bad = (job.offset() or 0) % REJECTS_EVERY == 0
                    kind = AcknowledgeType.REJECT if is_bad else AcknowledgeType.ACCEPT
                    worker.acknowledge(job, kind)
                outcomes = worker.commit_sync(TIMEOUT_S)
                failed = {place.partition for place, error in outcomes.items() if error}
                self.done.update(
                    [
                        (job.partition(), job.offset())
                        for job in jobs
                        if job.partition() not in failed
                    ]
                )


def create_topics(nodes: Nodes, *topics: NewTopic) -> None:
    admin = AdminClient({"bootstrap.servers": nodes.address(BROKERS[0])})
    for created in admin.create_topics(list(topics)).values():
        created.result(TIMEOUT_S)


async def write_jobs(nodes: Nodes, count: int) -> None:
    """Write this many jobs into each partition."""
    with nodes.client() as client:
        await client.wait_until([JOBS, DEAD], is_in_sync)
        for _ in range(count):
            await client.write(Partition(JOBS, number) for number in range(PARTITIONS))


def one_round(nodes: Nodes, backlog: int) -> dict[Row, float]:
    where = nodes.address(BROKERS[0])
    reader = Consumer({"bootstrap.servers": where, "group.id": "reader", "log_level": "0"})

    def dead_letters() -> int:
        return reader.get_watermark_offsets(TopicPartition(DEAD, 0), TIMEOUT_S)[1]

    jobs = PARTITIONS * backlog
    expected = dead_letters() + PARTITIONS * len(range(0, backlog, REJECTS_EVERY))
    group = Round(where)
    with ThreadPoolExecutor(WORKERS) as threads:
        workers = [threads.submit(group.work) for _ in range(WORKERS)]
        try:
            wait_until(group.has_begun.is_set, "the first job", CHECK_EVERY_S)
            began_s = time.monotonic()
            cpu_before_s = nodes.cpu_s(BROKERS)
            wait_until(lambda: len(group.done) >= jobs, "all jobs", CHECK_EVERY_S)
            wait_until(lambda: dead_letters() >= expected, "all dead letters", CHECK_EVERY_S)
            return {
                RATE: jobs / (time.monotonic() - began_s),
                CPU: (nodes.cpu_s(BROKERS) - cpu_before_s) * 100_000 / jobs,
                MEMORY: max(nodes.memory_mb(BROKERS)),
            }
        finally:
            group.is_over.set()
            reader.close()
            for worker in workers:
                worker.result()


def accept_wave(worker: ShareConsumer) -> float:
    """Accept a job of each partition. Returns the seconds spent waiting for confirmations."""
    deadline_s = time.monotonic() + TIMEOUT_S
    commit_s = 0.0
    done = 0
    while done < WIDE_PARTITIONS:
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"waited {TIMEOUT_S:g} s for the jobs of a wave")
        jobs = list(worker.poll(POLL_S))
        if not jobs:
            continue
        for job in jobs:
            worker.acknowledge(job, AcknowledgeType.ACCEPT)
        began_s = time.monotonic()
        outcomes = worker.commit_sync(TIMEOUT_S)
        commit_s += time.monotonic() - began_s
        if errors := [error for error in outcomes.values() if error]:
            raise RuntimeError(f"an acknowledgement failed: {errors[0]}")
        done += len(jobs)
    return commit_s


def wide_round(
    nodes: Nodes, worker: ShareConsumer, write_wave: Callable[[], None], waves: int
) -> dict[Row, float]:
    """Writing the jobs is not measured."""
    took_s = 0.0
    commit_s = 0.0
    cpu_s = 0.0
    for _ in range(waves):
        write_wave()
        cpu_before_s = nodes.cpu_s(BROKERS)
        began_s = time.monotonic()
        commit_s += accept_wave(worker)
        took_s += time.monotonic() - began_s
        cpu_s += nodes.cpu_s(BROKERS) - cpu_before_s
    jobs = waves * WIDE_PARTITIONS
    return {
        WIDE_RATE: jobs / took_s,
        WIDE_COMMIT: commit_s / waves,
        WIDE_CPU: cpu_s * 100_000 / jobs,
    }


async def measure_backlog(is_small: bool, results: Results, nodes: Nodes) -> None:
    results.say("writing the jobs")
    await asyncio.to_thread(create_topics, nodes, NewTopic(JOBS, PARTITIONS, 3))
    backlog = SMALL_BACKLOG if is_small else BACKLOG
    counts = (len(range(first, backlog, WRITERS)) for first in range(WRITERS))
    await asyncio.gather(*(write_jobs(nodes, count) for count in counts))
    run = partial(one_round, nodes, backlog)
    await asyncio.to_thread(measure_warm, nodes, results, "a backlog", is_small, run)


async def measure_wide(is_small: bool, results: Results, nodes: Nodes) -> None:
    await asyncio.to_thread(create_topics, nodes, NewTopic(WIDE, WIDE_PARTITIONS, 3))
    settings = await asyncio.to_thread(new_group, nodes.address(BROKERS[0]))
    settings["fetch.wait.max.ms"] = str(FETCH_WAIT_MS)
    partitions = [Partition(WIDE, number) for number in range(WIDE_PARTITIONS)]
    loop = asyncio.get_running_loop()

    def write_wave() -> None:
        asyncio.run_coroutine_threadsafe(client.write(partitions), loop).result(TIMEOUT_S)

    def work() -> None:
        with ShareConsumer(settings) as worker:
            worker.subscribe([WIDE])
            run = partial(wide_round, nodes, worker, write_wave, 1 if is_small else WAVES)
            measure_warm(nodes, results, "a wide topic", is_small, run)

    with nodes.client() as client:
        await client.wait_until([WIDE], is_in_sync)
        await asyncio.to_thread(work)


async def measure(is_small: bool, results: Results, nodes: Nodes) -> None:
    nodes.configure("group.share.min.heartbeat.interval.ms", str(HEARTBEAT_MS))
    nodes.configure("group.share.heartbeat.interval.ms", str(HEARTBEAT_MS))
    nodes.configure("group.share.assignment.interval.ms", "0")
    nodes.start(*NODES)
    with nodes.client() as client:
        await client.wait_for_brokers()
    allowed = {"errors.deadletterqueue.group.enable": "true"}
    await asyncio.to_thread(create_topics, nodes, NewTopic(DEAD, 1, 3, config=allowed))
    await measure_backlog(is_small, results, nodes)
    await measure_wide(is_small, results, nodes)
    if nodes.system is systems.KLAMM:
        step_s = max(systems.longest_step_s(nodes.log(broker)) for broker in BROKERS)
        results.remarks.append(longest_steps(results.system, {"broker": step_s}))


def main() -> int:
    options = command.prepare(command.new_parser(__doc__))

    def measure_system(system: systems.System, results: Results) -> None:
        asyncio.run(run_with_nodes(system, partial(measure, options.small, results)))

    columns = command.measure_systems(options.only, measure_system)
    title = f"a backlog of {PARTITIONS * (SMALL_BACKLOG if options.small else BACKLOG):,} jobs"
    return command.report(Table(title, (*BACKLOG_ROWS, *WIDE_ROWS), columns))


if __name__ == "__main__":
    sys.exit(main())
