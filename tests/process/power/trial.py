"""One cluster, whose power is cut while a producer writes to a new topic. Afterwards:

- Every node starts, and every partition gets a leader and a full ISR, without a person.
- The replicas of each partition are identical, and no record is duplicated or out of order.
- Records and committed offsets that one in-sync replica had on its disk are there. With
  `log.flush.interval.messages=1`, that is everything that was acknowledged.
- Clients can go on.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from klamm.common.log.checkpoint import read_offsets
from klamm.common.log.files import SystemFiles
from tests.deadline import PROCESSES_S, until
from tests.process.power.nodes import Nodes
from tests.process.workload import ATTEMPT_S, Placed, Workload, check, read_back

PARTITIONS = 3
GROUP = "readers"
RECORDS = 100
"""Records that are acknowledged between two steps of a round."""
LAST_VALUE = 1_000_000_000
"""Is written after a cut. It is larger than the values of a `Workload`."""
SMALL_SEGMENTS = {"internal.segment.bytes": "8192"}
GIVES_UP_SOON = {"message.timeout.ms": "3000"}
RECOVERY_WRITES_MAX = 300
"""A second cut comes after a disk has done up to this many writes since the start."""
WRITES_CHECK_S = 0.002


class Trial:
    def __init__(self, nodes: Nodes, rng: Random, *, flushes_all: bool) -> None:
        self._nodes = nodes
        self._rng = rng
        self._flushes_all = flushes_all
        self._clients: dict[str, Any] = {
            "bootstrap.servers": nodes.bootstrap_servers,
            "reconnect.backoff.max.ms": 500,
            "log_level": 0,
        }
        self._durable: dict[str, list[Placed]] = {}
        """For each topic, the records that no cut may lose."""

    def start(self) -> None:
        self._nodes.start()
        self._wait_in_sync()

    def run_round(self, *, cuts_twice: bool) -> str:
        """Write, cut the power, and check. `cuts_twice`: again while the nodes recover.

        Returns:
            How many records were lost, for people.

        Raises:
            AssertionError, TimeoutError: Something above does not hold.
        """
        topic = f"orders-{len(self._durable)}"
        admin = AdminClient(self._clients)
        created = admin.create_topics([NewTopic(topic, PARTITIONS, config=SMALL_SEGMENTS)])
        created[topic].result(PROCESSES_S)
        acknowledged, durable_offset = self._write_until_cut(topic)
        if cuts_twice:
            self._cut_during_recovery()
        self.start()

        lost = len(check(acknowledged, read_back(self._clients, topic, PARTITIONS)).lost)
        assert self._committed(topic) >= durable_offset, "a flushed offset of the group is lost"
        for name, durable in self._durable.items():
            report = check(durable, read_back(self._clients, name, PARTITIONS))
            assert report.clean, f"{name}: {report}"
            self._until(partial(self._are_identical, name), f"identical replicas of {name}")
        self._check_clients_go_on(topic)
        return f"{lost} of {len(acknowledged)} acknowledged records lost, none of them flushed"

    def _write_until_cut(self, topic: str) -> tuple[list[Placed], int]:
        """Returns the acknowledged records, and the last committed offset that is on a disk."""
        with Workload(self._clients, topic, PARTITIONS, GIVES_UP_SOON) as workload:
            workload.wait_acknowledged(RECORDS)
            self._commit(topic, 1)
            durable = workload.acknowledged.copy()
            self._wait_in_sync()  # So each replica has them.
            self._rng.choice(list(self._nodes.disks.values())).write_back_all()
            workload.wait_acknowledged(RECORDS)
            self._commit(topic, 2)
            if len(self._durable) == 0 or self._rng.random() < 0.5:
                self._wait_for_checkpoints(topic)
            self._nodes.cut_power(self._rng)
        self._durable[topic] = workload.acknowledged if self._flushes_all else durable
        return workload.acknowledged, 2 if self._flushes_all else 1

    def _cut_during_recovery(self) -> None:
        disk = self._rng.choice(list(self._nodes.disks.values()))
        goal = disk.writes() + self._rng.randint(1, RECOVERY_WRITES_MAX)
        self._nodes.start()
        until(lambda: disk.writes() >= goal, "writes of a node that starts", WRITES_CHECK_S)
        self._nodes.cut_power(self._rng)

    def _check_clients_go_on(self, topic: str) -> None:
        self._commit(topic, 0)
        producer = Producer({**self._clients, "enable.idempotence": True})
        errors: list[KafkaError | None] = []
        for partition in range(PARTITIONS):
            producer.produce(
                topic,
                str(LAST_VALUE),
                partition=partition,
                on_delivery=lambda error, _: errors.append(error),
            )
        producer.flush(PROCESSES_S)
        assert errors == [None] * PARTITIONS, f"{topic} takes no more records: {errors}"

    def _wait_for_checkpoints(self, topic: str) -> None:
        """Wait until every broker has saved larger high watermarks, so that it will notice that it
        has lost committed records."""

        def saved(node: int) -> int:
            path = self._nodes.log_directory(node) / HIGH_WATERMARKS
            offsets = read_offsets(SystemFiles(), path)
            return sum(offset for name, offset in offsets.items() if name.topic == topic)

        before = {node: saved(node) for node in self._nodes.disks}
        self._until(lambda: all(saved(node) > before[node] for node in before), "checkpoints")

    def _wait_in_sync(self) -> None:
        count = len(self._nodes.disks)

        def is_in_sync() -> bool:
            metadata = AdminClient(self._clients).list_topics(timeout=ATTEMPT_S)
            return len(metadata.brokers) == count and all(
                partition.leader >= 0 and len(partition.isrs) == count
                for topic in metadata.topics.values()
                for partition in topic.partitions.values()
            )

        self._until(is_in_sync, "a leader and a full ISR for every partition")

    def _are_identical(self, topic: str) -> bool:
        for partition in range(PARTITIONS):
            paths = (
                self._nodes.log_directory(node) / f"{topic}-{partition}"
                for node in self._nodes.disks
            )
            if len(set(map(_batches, paths))) > 1:
                return False
        return True

    def _commit(self, topic: str, offset: int) -> None:
        with closing(Consumer({**self._clients, "group.id": GROUP})) as consumer:
            offsets = [TopicPartition(topic, 0, offset)]
            self._until(lambda: consumer.commit(offsets=offsets, asynchronous=False), "a commit")

    def _committed(self, topic: str) -> int:
        found: list[TopicPartition] = []

        def ask() -> bool:
            found.extend(consumer.committed([TopicPartition(topic, 0)], ATTEMPT_S))
            return True

        with closing(Consumer({**self._clients, "group.id": GROUP})) as consumer:
            self._until(ask, "the committed offset")
        return found[0].offset

    def _until(self, condition: Callable[[], object], what: str) -> None:
        """As `until`. Errors of clients count as "not yet", and no node may exit."""

        def holds() -> bool:
            self._nodes.check_running()
            with suppress(KafkaException):
                return bool(condition())
            return False

        until(holds, what)


def _batches(directory: Path) -> bytes:
    """All batches of a replica; empty for a directory that does not exist yet."""
    try:
        return b"".join(path.read_bytes() for path in sorted(directory.glob("*.log")))
    except FileNotFoundError:  # A follower is truncating its log.
        return b""
