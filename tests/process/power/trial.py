"""One cluster, whose power is cut while a producer writes to a new topic. Afterwards:

- Every node starts, and every partition gets a leader and a full ISR, without a person.
- The replicas of each partition are identical, and no record is out of order. None is duplicated,
  unless librdkafka has sent it again in a new producer epoch (docs/explanation/guarantees.md).
- Every acknowledged record, committed offset and committed transaction is there, although the last
  of them were acknowledged just before the cut.
- Clients can go on.

That also holds if the power is cut during moves of partitions, and just after them.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from kafka import KafkaAdminClient
from kafka import TopicPartition as Partition

from broker.replica.disk.checkpoint_files import HIGH_WATERMARKS
from klamm.storage.checkpoint import read_offsets
from klamm.storage.files import SystemFiles
from tests.deadline import PROCESSES_S, until
from tests.process.power.nodes import Nodes
from tests.process.workload import (
    ATTEMPT_S,
    Placed,
    Workload,
    check,
    duplicates_within_an_epoch,
    placed,
    read_back,
)

PARTITIONS = 3
MOVED_PARTITIONS = 8
"""Half of them are moved just before a cut, and the others are on their way."""
GROUP = "readers"
PAYMENTS = "payments"
"""The topic of the transactions, and their transactional id."""
RECORDS = 100
"""Records that are acknowledged between two steps of a round."""
LAST_OFFSET = 2
"""The offset that the group commits just before a cut."""
LAST_VALUE = 1_000_000_000
"""Is written after a cut. It is larger than the values of a `Workload`."""
SMALL_SEGMENTS = {"internal.segment.bytes": "8192"}
GIVES_UP_SOON = {"message.timeout.ms": "3000"}
RECOVERY_WRITES_MAX = 300
"""A second cut comes after a disk has done up to this many writes since the start."""
WRITES_CHECK_S = 0.002


class Trial:
    def __init__(self, nodes: Nodes, rng: Random) -> None:
        self._nodes = nodes
        self._rng = rng
        self._clients: dict[str, Any] = {
            "bootstrap.servers": nodes.bootstrap_servers,
            "reconnect.backoff.max.ms": 500,
            "log_level": 0,
        }
        self._acknowledged: dict[str, list[Placed]] = {}
        """For each topic, the records that no cut may lose."""
        self._payer: Producer
        """The transactional producer, which is replaced after each cut."""

    def start(self) -> None:
        """Start the new cluster, and create the topic of the transactions."""
        self._start_nodes()
        self._create_topic(PAYMENTS)
        self._acknowledged[PAYMENTS] = []
        self._replace_payer()

    def run_round(self, *, cuts_twice: bool) -> str:
        """Write, cut the power, and check. `cuts_twice`: again while the nodes recover.

        Returns:
            What was checked, for people.

        Raises:
            AssertionError, TimeoutError: Something above does not hold.
        """
        topic = f"orders-{len(self._acknowledged)}"
        self._create_topic(topic)
        self._write_until_cut(topic)
        if cuts_twice:
            self._cut_during_recovery()
        self._start_nodes()

        offset = self._committed(topic)
        assert offset == LAST_OFFSET, f"the group committed {LAST_OFFSET}, but has offset {offset}"
        self._check_after_cut(topic)
        kept = f"{len(self._acknowledged[topic])} records, an offset and a transaction"
        return f"{'two cuts' if cuts_twice else 'one cut'}; kept all of {kept}"

    def run_moves(self) -> str:
        """Write, move partitions, cut the power, and check.

        Returns and raises as `run_round`.
        """
        topic = f"moved-{len(self._acknowledged)}"
        nodes = list(self._nodes.disks)
        factor = self._rng.randrange(1, len(nodes))
        homes = [self._rng.sample(nodes, factor) for _ in range(MOVED_PARTITIONS)]
        admin = AdminClient(self._clients)
        asked = NewTopic(topic, MOVED_PARTITIONS, replica_assignment=homes, config=SMALL_SEGMENTS)
        admin.create_topics([asked])[topic].result(PROCESSES_S)
        with Workload(self._clients, topic, MOVED_PARTITIONS, GIVES_UP_SOON) as workload:
            workload.wait_acknowledged(RECORDS * MOVED_PARTITIONS)
            moving = self._move(topic, homes)
            self._nodes.cut_power(self._rng)
        self._acknowledged[topic] = workload.acknowledged
        self._start_nodes()

        self._check_after_cut(topic)
        return f"a cut during {moving} moves; kept all of {len(workload.acknowledged)} records"

    def _start_nodes(self) -> None:
        self._nodes.start()
        self._wait_in_sync()

    def _create_topic(self, topic: str) -> None:
        """Create a topic with the default number of replicas, which must be one on each node."""
        admin = AdminClient(self._clients)
        created = admin.create_topics([NewTopic(topic, PARTITIONS, config=SMALL_SEGMENTS)])
        created[topic].result(PROCESSES_S)
        replicas: dict[int, list[int]] = {}

        def is_known() -> bool:
            replicas.update(self._replicas(topic))
            return bool(replicas)

        self._until(is_known, f"the metadata of {topic}")
        counts = set(map(len, replicas.values()))
        assert counts == {len(self._nodes.disks)}, f"by default, {topic} has replicas {replicas}"

    def _check_after_cut(self, topic: str) -> None:
        self._replace_payer()
        self._check_topics()
        self._check_clients_go_on(topic)

    def _replace_payer(self) -> None:
        """Start a new transactional producer. That waits until the markers of the last transaction
        are written, without which consumers would not see its records yet."""
        self._payer = Producer({**self._clients, "transactional.id": PAYMENTS})
        self._payer.init_transactions(PROCESSES_S)

    def _commit_transaction(self) -> None:
        """Commit records in all partitions. If the commit succeeds, all were delivered."""
        acknowledged = self._acknowledged[PAYMENTS]

        def on_delivery(_: KafkaError | None, message: Message) -> None:
            acknowledged.append(placed(message))

        values = range(len(acknowledged), len(acknowledged) + RECORDS)
        self._payer.begin_transaction()
        for value in values:
            partition = value % PARTITIONS
            self._payer.produce(PAYMENTS, str(value), partition=partition, on_delivery=on_delivery)
        self._payer.commit_transaction(PROCESSES_S)
        assert len(acknowledged) == values.stop

    def _move(self, topic: str, homes: list[list[int]]) -> int:
        """Move half of the partitions to brokers that had no replica. Then begin to move the others
        to any brokers, and cancel one of these moves. Returns how many are still under way."""
        half = len(homes) // 2
        first = {
            Partition(topic, number): [node for node in self._nodes.disks if node not in home]
            for number, home in enumerate(homes[:half])
        }
        second = {
            Partition(topic, number): self._some_nodes() for number in range(half, len(homes))
        }
        with closing(KafkaAdminClient(bootstrap_servers=self._nodes.bootstrap_servers)) as admin:
            errors = admin.alter_partition_reassignments(first)
            assert not any(errors.values()), errors
            until(lambda: not admin.list_partition_reassignments(), "the end of the moves")
            errors = admin.alter_partition_reassignments(second)
            assert not any(errors.values()), errors
            admin.alter_partition_reassignments({Partition(topic, half): None})  # It may be over.
            return len(admin.list_partition_reassignments())

    def _some_nodes(self) -> list[int]:
        """At least one, but not all."""
        nodes = list(self._nodes.disks)
        return self._rng.sample(nodes, self._rng.randrange(1, len(nodes)))

    def _check_topics(self) -> None:
        """Also those of earlier rounds."""
        for topic, acknowledged in self._acknowledged.items():
            replicas = self._replicas(topic)
            read = read_back(self._clients, topic, len(replicas))
            are_identical = partial(self._are_identical, topic, replicas)
            self._until(are_identical, f"identical replicas of {topic}")
            logs = {
                partition: _batches(self._nodes.log_directory(nodes[0]) / f"{topic}-{partition}")
                for partition, nodes in replicas.items()
            }
            report = check(acknowledged, read)
            report.duplicated = duplicates_within_an_epoch(read, logs)
            assert report.clean, f"{topic}: {report}"

    def _replicas(self, topic: str) -> dict[int, list[int]]:
        """The nodes that have each partition."""
        metadata = AdminClient(self._clients).list_topics(topic, timeout=PROCESSES_S)
        partitions = metadata.topics[topic].partitions
        return {number: partition.replicas for number, partition in partitions.items()}

    def _write_until_cut(self, topic: str) -> None:
        with Workload(self._clients, topic, PARTITIONS, GIVES_UP_SOON) as workload:
            workload.wait_acknowledged(RECORDS)
            self._commit(topic, LAST_OFFSET - 1)
            workload.wait_acknowledged(RECORDS)
            is_first_round = list(self._acknowledged) == [PAYMENTS]
            if is_first_round or self._rng.random() < 0.5:
                self._wait_for_checkpoints(topic)
            commit_offset = partial(self._commit, topic, LAST_OFFSET)
            last_steps: list[Callable[[], None]] = [self._commit_transaction, commit_offset]
            for step in self._rng.sample(last_steps, len(last_steps)):
                step()
            self._nodes.cut_power(self._rng)
        self._acknowledged[topic] = workload.acknowledged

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
        """Wait until every broker has saved larger high watermarks, which its logs must still
        reach after the cut."""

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
                partition.leader >= 0 and len(partition.isrs) == len(partition.replicas)
                for topic in metadata.topics.values()
                for partition in topic.partitions.values()
            )

        self._until(is_in_sync, "a leader and a full ISR for every partition")

    def _are_identical(self, topic: str, replicas: dict[int, list[int]]) -> bool:
        for partition, nodes in replicas.items():
            paths = (self._nodes.log_directory(node) / f"{topic}-{partition}" for node in nodes)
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
