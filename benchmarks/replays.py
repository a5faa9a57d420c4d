"""What reading old records from a slow disk does to a writer on another topic.

Broker 1 has a large topic that is not in the page cache, and gets only 60 MB and 3,000 reads per
second, which is half of a cloud's default volume. First four consumers replay that topic, and then
broker 2 copies it. Meanwhile a writer sends a small record with acks=all to another topic, and the
next one 20 ms after the response.

    python -m benchmarks.replays

Needs root, loop devices, the blkio controller of cgroup v1, and for Kafka `make kafka-jars`.
"""

import asyncio
import itertools
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, Producer
from confluent_kafka import TopicPartition as Position

from benchmarks import command, systems
from benchmarks.nodes import NODES, Nodes, run_with_nodes
from benchmarks.results import Results, Row, Table, Unit, p99
from benchmarks.warm_up import until_warm
from benchmarks.wire_client import DEADLINE_S, Partition
from klamm.common.ids import TopicPartition
from klamm.config.security import PLAIN_TEXT
from klamm_tools.admin_client import reassignments, topics
from klamm_tools.admin_client.kafka_client import KafkaClient
from tests.process.power.disks import Disk, new_disk

BLKIO = Path("/sys/fs/cgroup/blkio")
LIMITS = {"read_bps": 60 * 2**20, "read_iops": 3_000}
OLD = [TopicPartition("old", number) for number in range(4)]
LIVE = [Partition("live", number) for number in range(3)]
SOURCE = 1
DESTINATION = 2
RECORD_BYTES = 16 * 1024
SMALL_MEGABYTES = 20
MEGABYTES = 400
"""Two copies have to fit on the loop device."""
PAUSE_S = 0.02
CALM_S = 5


class Case(NamedTuple):
    """The rows of one kind of load."""

    median: Row
    p99: Row
    duration: Row

    @classmethod
    def named(cls, name: str) -> "Case":
        return cls(
            Row(f"{name}: a write, median", Unit.MILLISECONDS),
            Row(f"{name}: a write, 99th percentile", Unit.MILLISECONDS),
            Row(f"{name}: its duration"),
        )


CALM = Case.named("Calm")
REPLAY = Case.named("A replay")
COPY = Case.named("A copy")


@contextmanager
def slow_reads(disk: Disk, pid: int) -> Iterator[None]:
    """Drop the large topic from the page cache, and limit what a process reads from the disk."""
    if sys.platform != "linux":
        sys.exit("This benchmark needs the cgroups of Linux.")
    disk.write_back_all()
    for path in disk.path.glob("nodes/*/data/old-*/*"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    device = disk.path.stat().st_dev
    group = BLKIO / f"replays-{os.getpid()}"
    group.mkdir()
    try:
        for name, limit in LIMITS.items():
            line = f"{os.major(device)}:{os.minor(device)} {limit}"
            (group / f"blkio.throttle.{name}_device").write_text(line)
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (BLKIO / "cgroup.procs").write_text(member)
        group.rmdir()


class Run:
    """The measurements of one system."""

    def __init__(self, nodes: Nodes, disk: Disk, is_small: bool, results: Results) -> None:
        self._nodes = nodes
        self._disk = disk
        self._is_small = is_small
        self._megabytes = SMALL_MEGABYTES if is_small else MEGABYTES
        self._results = results
        self._address = nodes.address(SOURCE)

    async def measure(self) -> None:
        await self._start()
        for _ in command.rounds(self._is_small):
            # The baseline measures writes while nothing else happens.
            await self._measure(CALM, lambda: asyncio.sleep(CALM_S))
            with slow_reads(self._disk, self._nodes.pid(SOURCE)):
                await self._measure(REPLAY, self._replay)
        # Only once, because Kafka keeps a deleted replica for a minute, and the disk would fill up.
        with slow_reads(self._disk, self._nodes.pid(SOURCE)):
            await self._measure(COPY, self._copy)

    async def _start(self) -> None:
        """Start the nodes, fill the large topic, and warm up."""
        self._nodes.start(*NODES)
        with self._nodes.client() as client:
            await client.wait_for_brokers()
            assignment = [(SOURCE,)] * len(OLD)
            await self._ask(lambda admin: topics.create(admin, "old", assignment=assignment))
            await client.create(["live"], len(LIVE))
            await asyncio.to_thread(self._fill)
            await self._replay()
            for _ in until_warm(self._nodes, self._results, "writes", self._is_small):
                await client.write(LIVE)

    def _fill(self) -> None:
        producer = Producer({"bootstrap.servers": self._address, "linger.ms": 20, "log_level": 0})
        value = os.urandom(RECORD_BYTES)
        for number in range(self._megabytes * 10**6 // RECORD_BYTES):
            producer.produce("old", value, partition=number % len(OLD))
        if producer.flush(DEADLINE_S):
            raise TimeoutError("the large topic could not be filled")

    async def _measure(self, case: Case, load: Callable[[], Awaitable[object]]) -> None:
        waits_s: list[float] = []
        began_s = time.monotonic()
        loading = asyncio.ensure_future(load())
        with self._nodes.client() as client:
            for partition in itertools.cycle(LIVE):
                sent_s = time.monotonic()
                await client.write([partition])
                waits_s.append(time.monotonic() - sent_s)
                await asyncio.wait([loading], timeout=PAUSE_S)
                if loading.done():
                    break
        loading.result()
        self._results.note(case.median, 1_000 * statistics.median(waits_s))
        self._results.note(case.p99, 1_000 * p99(waits_s))
        self._results.note(case.duration, time.monotonic() - began_s)

    async def _replay(self) -> None:
        await asyncio.gather(*(asyncio.to_thread(self._read_to_end, name) for name in OLD))

    def _read_to_end(self, name: TopicPartition) -> None:
        settings = {
            "bootstrap.servers": self._address,
            "group.id": "unused",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.queue.backoff.ms": 1,
            "log_level": 0,
        }
        consumer = Consumer(settings)
        try:
            consumer.assign([Position(name.topic, name.partition, 0)])
            end_s = time.monotonic() + DEADLINE_S
            while time.monotonic() < end_s:
                errors = (message.error() for message in consumer.consume(500, 0.2))
                if any(error and error.name() == "_PARTITION_EOF" for error in errors):
                    return
            raise TimeoutError(f"{name} could not be read")
        finally:
            consumer.close()

    async def _copy(self) -> None:
        replicas = (SOURCE, DESTINATION)
        await self._ask(lambda admin: reassignments.alter(admin, dict.fromkeys(OLD, replicas)))
        with self._nodes.client() as client:
            await client.wait_until(["old"], lambda state: len(state.isr_nodes) == len(replicas))

    async def _ask(self, work: Callable[[KafkaClient], Awaitable[object]]) -> None:
        await KafkaClient.call(self._address, DEADLINE_S, PLAIN_TEXT, work)


def measure(system: systems.System, results: Results, is_small: bool) -> None:
    with tempfile.TemporaryDirectory() as directory, new_disk(Path(directory, "disk")) as disk:

        async def work(nodes: Nodes) -> None:
            await Run(nodes, disk, is_small, results).measure()

        asyncio.run(run_with_nodes(system, work, keep=disk.path / "nodes"))


def missing() -> list[str]:
    """List what this machine lacks to create a slow disk."""
    paths = {"the blkio controller of cgroup v1": BLKIO, "loop devices": Path("/dev/loop-control")}
    unusable = [what for what, path in paths.items() if not os.access(path, os.W_OK)]
    return command.missing_as_root("mkfs.ext4", "mount") + unusable


def main() -> int:
    options = command.prepare(command.new_parser(__doc__), missing())
    columns = command.measure_systems(options.only, partial(measure, is_small=options.small))
    title = f"{SMALL_MEGABYTES if options.small else MEGABYTES} MB from a slow disk"
    return command.report(Table(title, [CALM.median, CALM.p99, *REPLAY, *COPY], columns))


if __name__ == "__main__":
    sys.exit(main())
