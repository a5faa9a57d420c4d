"""Partition metrics, which are kept as plain integers until they are scraped.

Incrementing a Prometheus counter is slower than adding to an integer, and would add to the cost of
every Produce request.
"""

from collections.abc import Iterable, Iterator

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily

from broker.replica.partition import Partition
from klamm.telemetry import metrics

_COUNTERS = (
    metrics.BROKER_BYTES_IN,
    metrics.BROKER_MESSAGES_IN,
    metrics.BROKER_BYTES_OUT,
    metrics.BROKER_ISR_SHRINKS,
    metrics.BROKER_ISR_EXPANDS,
)

_TOPIC_METRIC_NAMES = (
    "bytesin",
    "messagesin",
    "bytesout",
    "totalproducerequests",
    "totalfetchrequests",
    "failedproducerequests",
    "failedfetchrequests",
)
"""Kafka's names for what `sample_partitions` reads, in that order."""

PartitionSample = tuple[str, int, int, int, tuple[int, ...]]
"""Topic, partition, number of replicas (0 if another broker leads it), bytes on the disk, and the
values of _TOPIC_METRIC_NAMES."""


def sample_partitions(partitions: Iterable[Partition]) -> list[PartitionSample]:
    """Copy the partitions' counters. This runs on the event loop, so it does nothing else."""
    return [
        (
            partition.name.topic,
            partition.name.partition,
            0 if partition.leader is None else partition.leader.epoch_state.replication_factor,
            partition.log.size_bytes if partition.is_usable else 0,
            (
                partition.counters.bytes_produced,
                partition.counters.records_produced,
                partition.counters.bytes_consumed,
                partition.counters.appends + partition.counters.refused_appends,
                partition.counters.reads + partition.counters.refused_reads,
                partition.counters.refused_appends,
                partition.counters.refused_reads,
            ),
        )
        for partition in partitions
    ]


def topic_metrics(samples: Iterable[PartitionSample]) -> Iterator[Metric]:
    """Kafka's metrics by topic, computed when they are scraped."""
    sums: dict[str, list[int]] = {}
    replicas = GaugeMetricFamily(
        "kafka_cluster_partition_replicascount",
        "Replicas of a partition that this broker leads; 0 on followers.",
        labels=("topic", "partition"),
    )
    sizes = GaugeMetricFamily(
        "kafka_log_log_size",
        "Size of a partition's log on this broker, in bytes.",
        labels=("topic", "partition"),
    )
    for topic, partition, replicas_count, size_bytes, values in samples:
        previous_sums = sums.setdefault(topic, [0] * len(_TOPIC_METRIC_NAMES))
        sums[topic] = [total + value for total, value in zip(previous_sums, values, strict=True)]
        sizes.add_metric((topic, str(partition)), size_bytes)
        replicas.add_metric((topic, str(partition)), replicas_count)
    yield sizes
    yield replicas
    for index, name in enumerate(_TOPIC_METRIC_NAMES):
        family = CounterMetricFamily(
            f"kafka_server_brokertopicmetrics_{name}", "Same as in Kafka.", labels=("topic",)
        )
        for topic, totals in sums.items():
            family.add_metric((topic,), totals[index])
        yield family


class Gauges:
    """Updates the counters by their differences, and so remembers the previous tick's sums."""

    def __init__(self) -> None:
        self._previous_sums = [0] * len(_COUNTERS)

    def update(
        self, partitions: Iterable[Partition], *, is_disk_full: bool, late_before_ms: int
    ) -> None:
        """Update the metrics. A transaction is late if it began before the monotonic time
        `late_before_ms`."""
        partition_count = leader_count = under_replicated = under_min_isr = at_min_isr = (
            reassigning
        ) = 0
        damaged = 0
        with_late_transactions = 0
        with_held_tombstones = 0
        with_failed_tasks = 0
        sums = [0] * len(_COUNTERS)
        for partition in partitions:
            partition_count += 1
            with_failed_tasks += bool(partition.failed_tasks)
            damaged += partition.log.damaged_from is not None
            sums[0] += partition.counters.bytes_produced
            sums[1] += partition.counters.records_produced
            sums[2] += partition.counters.bytes_consumed
            sums[3] += partition.counters.isr_shrinks
            sums[4] += partition.counters.isr_expands
            if partition.leader is not None:
                epoch_state = partition.leader.epoch_state
                leader_count += 1
                is_compacted = "compact" in partition.config.cleanup_policy
                with_held_tombstones += is_compacted and partition.storage.holds_expired_tombstones
                under_replicated += len(epoch_state.isr) < epoch_state.replication_factor
                reassigning += epoch_state.is_reassigning
                under_min_isr += len(epoch_state.isr) < epoch_state.min_insync
                at_min_isr += len(epoch_state.isr) == epoch_state.min_insync
                with_late_transactions += partition.producers.has_transaction_begun_before(
                    late_before_ms
                )
        metrics.BROKER_LATE_TRANSACTIONS.set(with_late_transactions)
        metrics.BROKER_DISK_FULL.set(is_disk_full)
        metrics.BROKER_DAMAGED_PARTITIONS.set(damaged)
        metrics.BROKER_TOMBSTONES_HELD.set(with_held_tombstones)
        metrics.BROKER_FAILED_UPKEEP.set(with_failed_tasks)
        metrics.BROKER_PARTITIONS.set(partition_count)
        metrics.BROKER_LEADERS.set(leader_count)
        metrics.BROKER_UNDER_REPLICATED.set(under_replicated)
        metrics.BROKER_REASSIGNING.set(reassigning)
        metrics.BROKER_UNDER_MIN_ISR.set(under_min_isr)
        metrics.BROKER_AT_MIN_ISR.set(at_min_isr)
        for counter, total, previous_total in zip(
            _COUNTERS, sums, self._previous_sums, strict=True
        ):
            # Deleted partitions drop out of the sum, but a counter cannot go down.
            counter.inc(max(0, total - previous_total))
        self._previous_sums = sums
