"""A broker with a full disk refuses records, and continues when there is space.

Once, its partitions were offline until its next start.
"""

import time
from pathlib import Path

import confluent_kafka
import pytest

from tests.deadline import PROCESSES_S
from tests.process.running import Running
from tests.process.small_disks import fill, small_disk

pytestmark = [pytest.mark.process, pytest.mark.kills]

VICTIM = "broker-1"
VICTIM_ID = 1
TOPIC = "orders"
PARTITIONS = 6
VALUE = b"v" * 100_000
REFUSED = "disk full: rejecting writes"


def produced(cluster: Running, partition: int, timeout_s: float) -> str:
    """Send a record, with retries until `timeout_s`. Returns the error; empty if it was
    acknowledged."""
    told: list[str] = []
    producer = confluent_kafka.Producer(
        {**cluster.client_settings, "message.timeout.ms": round(timeout_s * 1_000)}
    )

    def answered(error: confluent_kafka.KafkaError | None, _: confluent_kafka.Message) -> None:
        told.append("" if error is None else str(error))

    producer.produce(TOPIC, VALUE, partition=partition, on_delivery=answered)
    assert producer.flush(timeout_s + PROCESSES_S) == 0
    return told[0]


def records(cluster: Running, partition: int) -> int:
    consumer = confluent_kafka.Consumer(
        {**cluster.client_settings, "group.id": "look", "enable.auto.commit": False}
    )
    try:
        at = confluent_kafka.TopicPartition(TOPIC, partition)
        return int(consumer.get_watermark_offsets(at, timeout=PROCESSES_S)[1])
    finally:
        consumer.close()


def test_a_broker_with_a_full_disk_refuses_records_until_there_is_space(
    own_cluster: Running,
) -> None:
    own_cluster.stop(VICTIM)
    data = Path(own_cluster.directory / VICTIM / "data")
    with small_disk(data):
        own_cluster.start_node(VICTIM)
        own_cluster.fresh_topic(TOPIC, PARTITIONS, 1)
        (topic,) = own_cluster.topics(TOPIC)
        led = next(
            partition.partition
            for partition in topic.partitions
            if partition.leader_id == VICTIM_ID
        )
        assert produced(own_cluster, led, PROCESSES_S) == ""
        lives = own_cluster.log(VICTIM).count("Kafka Server started")
        fill(data / "ballast")
        deadline = time.monotonic() + PROCESSES_S
        while REFUSED not in own_cluster.log(VICTIM):
            assert time.monotonic() < deadline, "the broker did not report that its disk is full"
            assert produced(own_cluster, led, 3.0) != ""
        (data / "ballast").unlink()
        assert produced(own_cluster, led, PROCESSES_S) == ""
        assert records(own_cluster, led) == 2
        assert own_cluster.log(VICTIM).count("Kafka Server started") == lives, (
            "the broker was restarted"
        )
        assert "partition offline" not in own_cluster.log(VICTIM)
        own_cluster.stop(VICTIM)
