"""Brokers export metrics about their partitions, and about each topic under Kafka's names."""

from broker.replica.gauges import topic_metrics
from broker.replica.producer_state import Marker
from klamm.common.ids import NO_OFFSET
from klamm.telemetry import metrics
from tests.unit.broker.api.worlds import ME, TWO, Replicas, batch, partition_image

TIMEOUT_MS = 900_000
"""The default of transaction.max.timeout.ms."""
PRODUCER_ID = 7
ALONE = partition_image(replicas=(ME, TWO), isr=(ME,))
CONFIGS = {"min.insync.replicas": "1"}


def write_in_transaction(replicas: Replicas, sequence: int) -> None:
    records = batch(
        b"v", producer_id=PRODUCER_ID, producer_epoch=0, base_sequence=sequence, transactional=True
    )
    replicas.partition().append_as_leader(
        records, requires_min_isr=False, verification_guard=NO_OFFSET
    )


def late_partitions(replicas: Replicas) -> float | None:
    replicas.manager.update_gauges()
    return metrics.BROKER.get_sample_value("broker_partitions_with_late_transactions")


def test_a_transaction_is_late_from_the_largest_timeout_until_its_marker(
    replicas: Replicas,
) -> None:
    replicas.publish(ALONE, configs=CONFIGS)
    write_in_transaction(replicas, 0)
    replicas.clock.now_ms += TIMEOUT_MS
    write_in_transaction(replicas, 1)
    assert late_partitions(replicas) == 0
    replicas.clock.now_ms += 1
    assert late_partitions(replicas) == 1
    marker = Marker(PRODUCER_ID, 0, is_commit=False, coordinator_epoch=0)
    replicas.partition().end_transaction(marker)
    assert late_partitions(replicas) == 0


def test_only_the_leader_counts_a_late_transaction(replicas: Replicas) -> None:
    replicas.publish(ALONE, configs=CONFIGS)
    write_in_transaction(replicas, 0)
    replicas.publish(partition_image(leader=TWO, leader_epoch=2))
    replicas.clock.now_ms += TIMEOUT_MS + 1
    assert late_partitions(replicas) == 0
    replicas.publish(partition_image(leader_epoch=3))
    assert late_partitions(replicas) == 1


async def test_a_transaction_from_before_a_restart_becomes_late(replicas: Replicas) -> None:
    await replicas.manager.load()
    replicas.publish(ALONE, configs=CONFIGS)
    write_in_transaction(replicas, 0)
    await replicas.manager.stop()
    again = Replicas(replicas.directory)
    await again.manager.load()
    again.publish(ALONE, configs=CONFIGS)
    assert late_partitions(again) == 0
    again.clock.now_ms += TIMEOUT_MS + 1
    assert late_partitions(again) == 1


def test_metrics_are_summed_by_topic_and_sizes_are_given_by_partition() -> None:
    rows = [
        ("a", 0, 3, 10, (1, 2, 3, 4, 5, 6, 7)),
        ("a", 1, 0, 20, (10, 20, 30, 40, 50, 60, 70)),
        ("b", 0, 0, 0, (0,) * 7),
    ]
    shown = {
        (sample.name, *sample.labels.values()): sample.value
        for family in topic_metrics(rows)
        for sample in family.samples
    }
    assert shown["kafka_log_log_size", "a", "1"] == 20
    assert shown["kafka_cluster_partition_replicascount", "a", "0"] == 3
    assert shown["kafka_server_brokertopicmetrics_failedfetchrequests_total", "a"] == 77
    assert shown["kafka_server_brokertopicmetrics_bytesin_total", "a"] == 11
    assert shown["kafka_server_brokertopicmetrics_totalfetchrequests_total", "a"] == 55
    assert shown["kafka_server_brokertopicmetrics_messagesin_total", "b"] == 0
