"""Partitions are reassigned while a producer and a consumer use them.

There are four brokers and three replicas. One broker is emptied while its replacement is dead.
"""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from klamm.cli.app import run
from tests.deadline import PROCESSES_S
from tests.process.running import Running, running
from tests.process.workload import Placed, Settings, Workload, check, placed

pytestmark = [pytest.mark.process, pytest.mark.kills]

TOPIC = "moving"
PARTITIONS = 4
GO_ON = 4 * PARTITIONS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    """A cluster with one more broker than there are replicas."""
    with running(tmp_path_factory.mktemp("moves") / "dir", brokers=4) as it:
        yield it


class Reader:
    """Reads all records in a thread."""

    def __init__(self, clients: Settings) -> None:
        self.read: list[Placed] = []
        self._consumer = Consumer({**clients, "group.id": "reader"})
        self._consumer.assign(
            [TopicPartition(TOPIC, number, OFFSET_BEGINNING) for number in range(4)]
        )
        self._upto: int | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def finish(self, count: int) -> list[Placed]:
        """Wait until `count` records were read. Returns all that were."""
        self._upto = count
        self._thread.join(PROCESSES_S)
        assert not self._thread.is_alive(), f"{len(self.read)} of {count} records were read"
        return self.read

    def _run(self) -> None:
        while self._upto is None or len(self.read) < self._upto:
            for message in self._consumer.consume(1_000, timeout=0.1):
                if message.error() is None:
                    self.read.append(placed(message))
        self._consumer.close()


def reassign(cluster: Running, *words: str) -> None:
    assert run(["reassign", *words, "--dir", str(cluster.directory)]) == 0


def held_by(cluster: Running) -> set[int]:
    (topic,) = cluster.topics(TOPIC)
    return {broker for partition in topic.partitions for broker in partition.replicas}


def copies(broker: Path) -> list[Path]:
    return list(broker.glob(f"**/{TOPIC}-*"))


def test_partitions_leave_a_broker_although_their_new_broker_is_killed(cluster: Running) -> None:
    cluster.fresh_topic(TOPIC, PARTITIONS, min_insync_replicas="2")
    reassign(cluster, TOPIC, "--to", "1,2,3")
    reader = Reader(cluster.client_settings)
    with Workload(cluster.client_settings, TOPIC, PARTITIONS) as load:
        load.wait_acknowledged(GO_ON)
        cluster.pause("broker-4")  # The new broker must get no records before it is killed.
        reassign(cluster, TOPIC, "--away-from", "1", "--no-wait")
        cluster.kill("broker-4")
        load.wait_acknowledged(GO_ON)
        assert held_by(cluster) == {1, 2, 3, 4}, (
            "the old replicas must stay until the new ones are in sync"
        )
        cluster.start_node("broker-4")
        reassign(cluster, TOPIC, "--away-from", "1")
        assert held_by(cluster) == {2, 3, 4}
        load.wait_acknowledged(GO_ON)
    report = load.report()
    assert report.clean, report
    assert report.failed == []
    seen = check(load.acknowledged, reader.finish(report.read))
    assert seen.clean, seen

    async def deleted() -> bool:
        return not copies(cluster.directory / "broker-1")

    cluster.wait_for(deleted, "broker 1 to delete its copies", PROCESSES_S)
