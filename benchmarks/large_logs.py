"""Whether a broker's costs depend on how much it stores: 1 GB and 20 GB, in batches of 4 KB.

    python -m benchmarks.large_logs [--gigabytes 1 20] [--before OTHER/bin/python] [--dir DIR]

Each size has a cluster of one controller and one broker, and they are measured in turns.
`--before` adds a cluster of the first size with the Klamm of another Python installation. The
processor time is shown as well, because it depends less on other load of the machine. Needs Linux,
and free disk space for all sizes.

1. The broker is stopped, and the records are written into one log and copied to the others.
2. A consumer reads everything. Then the broker's memory and open files are counted.
3. For a minute, which includes one checkpoint, a record is produced each second.
4. The broker is killed and started, with records after the last checkpoint in each partition.
5. Batches of 4 KB are produced as fast as possible.
"""

import argparse
import asyncio
import os
import shutil
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)

from benchmarks.systems import cpu_s
from broker.replica.disk.log_directory import PARTITION_METADATA, PRODUCERS_SNAPSHOT
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.log.files import SystemFiles
from klamm.common.log.log import Log
from klamm.common.log.record_batch import assign_offsets, build_batch
from klamm.common.log.records import NewRecord
from klamm.common.log.timestamps import state_timestamp
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.local_cluster.processes.node_process import NodeCommand, python_module

DEADLINE_S = 300.0
VICTIM = "broker-1"
TOPIC = "large"
PARTITIONS = [(TOPIC, partition) for partition in range(4)]
VALUE = bytes(4_096)
BATCHES_AT_ONCE = 250
PRODUCED_BATCHES = 10_000
QUIET_S = 60
ROUNDS = 5
GB = 1_000_000_000
MB = 1_000_000


@dataclass
class Subject:
    """A cluster, and what was measured in it."""

    name: str
    gigabytes: float
    cluster: LocalCluster
    figures: dict[str, list[float]] = field(default_factory=lambda: defaultdict(list))

    @property
    def pid(self) -> int:
        pid = self.cluster.nodes[VICTIM].pid
        assert pid is not None, f"{VICTIM} is not running"
        return pid

    def counter(self, file: str, name: str) -> int:
        """A number in a file of the broker's directory in /proc."""
        lines = Path(f"/proc/{self.pid}/{file}").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name}:"))


def new_producer(cluster: LocalCluster, **settings: int) -> Producer:
    keys = {key.replace("_", "."): value for key, value in settings.items()}
    return Producer({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0, **keys})


def produce_to_all(producer: Producer) -> None:
    """Produce an acknowledged record to each partition."""

    def check(error: KafkaError | None, _: Message) -> None:
        assert error is None, error

    for topic, partition in PARTITIONS:
        producer.produce(topic, b"x", partition=partition, on_delivery=check)
    unanswered = producer.flush(DEADLINE_S)
    assert unanswered == 0, f"{unanswered} records not acknowledged in {DEADLINE_S} s"


def fill_log(directory: Path, size_bytes: float) -> None:
    """Append batches whose timestamps ascend, so that both indexes get an entry for each."""
    log = Log.open(SystemFiles(), directory)
    timestamp_ms = round(time.time() * 1_000)
    batch = build_batch(
        [NewRecord(value=VALUE)],
        base_offset=log.end_offset,
        leader_epoch=log.epochs.last_epoch,
        timestamp_ms=timestamp_ms,
    )
    chunk = memoryview(bytearray(batch * BATCHES_AT_ONCE))
    chunks = round(size_bytes / len(chunk))
    timestamp_ms -= chunks * BATCHES_AT_ONCE
    for _ in range(chunks):
        for start in range(0, len(chunk), len(batch)):
            timestamp_ms += 1
            state_timestamp(chunk[start : start + len(batch)], timestamp_ms, is_append_time=True)
        log.append(chunk, assign_offsets(chunk, log.end_offset, log.epochs.last_epoch))
    # As a broker does. Otherwise its start would read everything, to find the producers.
    (directory / PRODUCERS_SNAPSHOT).write_bytes(ProducerStateManager().snapshot(log.epochs))
    log.close()


async def fill(subject: Subject) -> None:
    cluster = subject.cluster
    await cluster.start(DEADLINE_S)
    producer = new_producer(cluster)
    yesterday_ms = round((time.time() - 24 * 3_600) * 1_000)
    for name, partition in PARTITIONS:  # An old record, so that the log has a leader epoch.
        producer.produce(name, b"first", partition=partition, timestamp=yesterday_ms)
    await asyncio.to_thread(producer.flush, DEADLINE_S)
    await cluster.stop_node(VICTIM)
    data = cluster.layout.directory / VICTIM / "data"
    first, *others = (data / f"{name}-{partition}" for name, partition in PARTITIONS)
    await asyncio.to_thread(fill_log, first, subject.gigabytes * GB / len(PARTITIONS))
    for directory in others:
        ignore = shutil.ignore_patterns(PARTITION_METADATA)
        await asyncio.to_thread(
            shutil.copytree, first, directory, ignore=ignore, dirs_exist_ok=True
        )
    await asyncio.to_thread(os.sync)
    await cluster.start_node(VICTIM, DEADLINE_S)


def read_everything(subject: Subject) -> None:
    settings = {"bootstrap.servers": subject.cluster.bootstrap_servers, "group.id": "bench"}
    consumer = Consumer({**settings, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10})
    partitions = [TopicPartition(*partition, OFFSET_BEGINNING) for partition in PARTITIONS]
    left = sum(consumer.get_watermark_offsets(one, DEADLINE_S)[1] for one in partitions)
    began_s = time.monotonic()
    before_s = cpu_s(subject.pid)
    consumer.assign(partitions)
    while left:
        found = len(consumer.consume(min(left, 1_000), DEADLINE_S))
        assert found, f"no record came within {DEADLINE_S} s"
        left -= found
    took_s = time.monotonic() - began_s
    consumer.close()
    figures = subject.figures
    figures["read: MB/s"].append(subject.gigabytes * GB / MB / took_s)
    busy_s = cpu_s(subject.pid) - before_s
    figures["read: s of a core for a GB"].append(busy_s / subject.gigabytes)
    figures["memory after that: MB"].append(subject.counter("status", "VmRSS") * 1_024 / MB)
    figures["open files after that"].append(len(os.listdir(f"/proc/{subject.pid}/fd")))


def quiet_minute(subject: Subject) -> None:
    producer = new_producer(subject.cluster)
    produce_to_all(producer)
    before = {name: subject.counter("io", name) for name in ("wchar", "write_bytes")}
    began_s = time.monotonic()
    for second in range(QUIET_S):
        producer.produce(TOPIC, VALUE, partition=second % len(PARTITIONS))
        producer.flush(DEADLINE_S)
        time.sleep(max(0, began_s + second + 1 - time.monotonic()))
    for name, what in (("wchar", "written"), ("write_bytes", "of pages dirtied")):
        written_bytes = subject.counter("io", name) - before[name]
        subject.figures[f"a quiet minute: KB {what}"].append(written_bytes / 1_000)


def produce_batches(subject: Subject) -> None:
    producer = new_producer(subject.cluster, linger_ms=0, batch_num_messages=1)
    produce_to_all(producer)
    began_s = time.monotonic()
    before_s = cpu_s(subject.pid)
    for number in range(PRODUCED_BATCHES):
        producer.produce(TOPIC, VALUE, partition=number % len(PARTITIONS))
    assert producer.flush(DEADLINE_S) == 0
    subject.figures["produce: batches/s"].append(PRODUCED_BATCHES / (time.monotonic() - began_s))
    busy_s = cpu_s(subject.pid) - before_s
    subject.figures["produce: µs of a core for a batch"].append(1e6 * busy_s / PRODUCED_BATCHES)


async def kill_and_start(subject: Subject) -> None:
    await asyncio.to_thread(produce_to_all, new_producer(subject.cluster))
    await subject.cluster.kill(VICTIM)
    began_s = time.monotonic()
    await subject.cluster.start_node(VICTIM, DEADLINE_S)
    subject.figures["start after SIGKILL: s"].append(time.monotonic() - began_s)
    subject.figures["start after SIGKILL: s of a core"].append(cpu_s(subject.pid))


def of_installation(python: str) -> NodeCommand:
    return lambda node, file: [python, "-P", "-m", node.kind.value, str(file), "--end-with-stdin"]


async def measure(options: argparse.Namespace, directory: Path) -> list[Subject]:
    wanted: list[tuple[str, float, NodeCommand]] = [
        (f"{size:g} GB", size, python_module) for size in options.gigabytes
    ]
    if options.before:
        wanted.append(("before", options.gigabytes[0], of_installation(options.before)))
    if shutil.disk_usage(directory).free < sum(size + 1 for _, size, _ in wanted) * GB:
        raise SystemExit(f"{directory} has too little free space")
    subjects: list[Subject] = []
    async with AsyncExitStack() as stack:
        for name, size, command in wanted:
            cluster = LocalCluster.open(
                directory / str(len(subjects)),
                base_port=0,
                controllers=1,
                brokers=1,
                topics=f"{TOPIC}:{len(PARTITIONS)}:1",
                command=command,
            )
            subjects.append(Subject(name, size, await stack.enter_async_context(cluster)))
            await fill(subjects[-1])
        for subject in subjects:
            await asyncio.to_thread(read_everything, subject)
        await asyncio.gather(*(asyncio.to_thread(quiet_minute, subject) for subject in subjects))
        for _ in range(ROUNDS):
            for subject in subjects:
                await kill_and_start(subject)
        for _ in range(ROUNDS):
            for subject in subjects:
                await asyncio.to_thread(produce_batches, subject)
    return subjects


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--gigabytes", type=float, nargs="+", default=[1, 20])
    parser.add_argument("--before", help="the Python interpreter of another version of Klamm")
    parser.add_argument("--dir", help="where the data is written; by default a temporary directory")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir=options.dir) as directory:
        subjects = asyncio.run(measure(options, Path(directory)))
    print(f"{'':36}", *(f"{subject.name:>18}" for subject in subjects))
    for what, first in subjects[0].figures.items():
        medians = [statistics.median(subject.figures[what]) for subject in subjects]
        ratios = [median / statistics.median(first) for median in medians]
        cells = (f"{one:10.2f} ({ratio:4.2f})" for one, ratio in zip(medians, ratios, strict=True))
        print(f"{what:36}", *(f"{cell:>18}" for cell in cells))


if __name__ == "__main__":
    main()
