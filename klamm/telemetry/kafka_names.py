"""Also exports metrics under the names that Kafka dashboards and alerts expect.

These are the names that the Prometheus JMX exporter produces with Strimzi's example rules, which
most dashboards for Kafka on Kubernetes use. Some of Kafka's metrics are rates and averages. Klamm
computes them over the last WINDOW_S seconds, or since the previous scrape if that was longer ago.
"""

import os
import time
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path

from prometheus_client import Metric
from prometheus_client.core import CounterMetricFamily
from prometheus_client.samples import Sample

WINDOW_S = 30.0

RENAMED = {
    "broker_leaders": "kafka_server_replicamanager_leadercount",
    "broker_partitions": "kafka_server_replicamanager_partitioncount",
    "broker_under_replicated_partitions": "kafka_server_replicamanager_underreplicatedpartitions",
    "broker_reassigning_partitions": "kafka_server_replicamanager_reassigningpartitions",
    "broker_under_min_isr_partitions": "kafka_cluster_partition_underminisr",
    "broker_at_min_isr_partitions": "kafka_cluster_partition_atminisr",
    "broker_connections": "kafka_server_socket_server_metrics_connection_count",
    "controller_active": "kafka_controller_kafkacontroller_activecontrollercount",
    "controller_offline_partitions": "kafka_controller_kafkacontroller_offlinepartitionscount",
    "raft_current_state": "kafka_server_raftmetrics_current_state",
    "raft_current_leader": "kafka_server_raftmetrics_current_leader",
    "raft_current_epoch": "kafka_server_raftmetrics_current_epoch",
    "raft_current_vote": "kafka_server_raftmetrics_current_vote",
    "raft_high_watermark": "kafka_server_raftmetrics_high_watermark",
    "raft_log_end_offset": "kafka_server_raftmetrics_log_end_offset",
}
"""Klamm's gauges, and their names for dashboards."""

TOTALS = {
    "controller_unclean_elections": "kafka_controller_controllerstats_uncleanleaderelections",
    "raft_requests": "kafka_server_raftchannelmetrics_request",
    "raft_responses": "kafka_server_raftchannelmetrics_response",
    "raft_sent_bytes": "kafka_server_raftchannelmetrics_outgoing_byte",
    "raft_received_bytes": "kafka_server_raftchannelmetrics_incoming_byte",
}
"""Klamm's counters, and their names for dashboards. Both get the suffix `_total`."""

RATES = {
    "raft_append_records": "kafka_server_raftmetrics_append_records_rate",
    "raft_fetch_records": "kafka_server_raftmetrics_fetch_records_rate",
}
"""Klamm's counters, and the names of their rates per second."""

UNDER_MIN_ISR = "broker_under_min_isr_partitions"
"""Kafka reports this both per partition (see RENAMED) and as a count. Strimzi's alert uses the
count."""
UNUSABLE = "broker_unusable_partitions"
"""After a disk error, Kafka takes the whole log directory offline, whereas Klamm takes only the
partition. The broker's one directory therefore counts as offline while any of its partitions is."""
COMMIT_LATENCY = "raft_commit_latency_seconds"
IDLE = (
    "kafka_network_socketserver_networkprocessoravgidle_percent",
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
)
"""Kafka's idle time of network and request threads. Klamm has one thread for both."""


class KafkaNames:
    """Converts the metrics of a process. Keeps earlier values to compute rates."""

    def __init__(self) -> None:
        self._earlier: dict[str, deque[tuple[float, float]]] = {}

    def of(self, families: Iterable[Metric]) -> Iterator[Metric]:
        """The additional metrics for `families`."""
        for family in families:
            if family.name == UNDER_MIN_ISR:
                yield _renamed(family, "kafka_server_replicamanager_underminisrpartitioncount")
            if family.name in RENAMED:
                yield _renamed(family, RENAMED[family.name])
            elif family.name in TOTALS:
                yield CounterMetricFamily(TOTALS[family.name], "Same as in Kafka.", _total(family))
            elif family.name in RATES:
                rate = self._rate(family.name, _total(family))
                yield _gauge(RATES[family.name], rate)
            elif family.name == COMMIT_LATENCY:
                yield self._latency(family)
            elif family.name == UNUSABLE:
                offline = min(1.0, family.samples[0].value)
                yield _gauge("kafka_log_logmanager_offlinelogdirectorycount", offline)
        idle = max(0.0, 1.0 - self._rate("cpu", time.process_time()))
        for name in IDLE:
            yield _gauge(name, idle)
        yield from _disk_io_metrics()

    def _latency(self, family: Metric) -> Metric:
        """The average commit latency in ms, as in Kafka."""
        by_suffix = {
            sample.name.removeprefix(family.name): sample.value for sample in family.samples
        }
        seconds = self._rate(f"{family.name}_sum", by_suffix["_sum"])
        count = self._rate(f"{family.name}_count", by_suffix["_count"])
        average_ms = 1_000 * seconds / count if count else 0.0
        return _gauge("kafka_server_raftmetrics_commit_latency_avg", average_ms)

    def _rate(self, name: str, value: float) -> float:
        """The growth per second since the newest value that is at least WINDOW_S old, or else since
        the oldest value."""
        now_s = time.monotonic()
        earlier = self._earlier.setdefault(name, deque())
        while len(earlier) > 1 and earlier[1][0] <= now_s - WINDOW_S:
            earlier.popleft()
        if not earlier or now_s - earlier[-1][0] >= 1:
            earlier.append((now_s, value))
        began_s, first_value = earlier[0]
        return (value - first_value) / (now_s - began_s) if now_s > began_s else 0.0


def _total(family: Metric) -> float:
    return sum(sample.value for sample in family.samples if sample.name.endswith("_total"))


def _renamed(family: Metric, name: str) -> Metric:
    renamed = Metric(name, family.documentation, "gauge")
    for sample in family.samples:
        labels = dict(sample.labels)
        if "state" in labels:  # Kafka shows only the current state.
            if not sample.value:
                continue
            labels = {"current_state": labels["state"]}
        renamed.samples.append(Sample(name, labels, sample.value))
    return renamed


def _gauge(name: str, value: float) -> Metric:
    metric = Metric(name, "Same as in Kafka.", "gauge")
    metric.samples.append(Sample(name, {}, value))
    return metric


def _disk_io_metrics() -> Iterator[Metric]:
    """Bytes that this process has read and written; nothing on systems that do not count them."""
    try:
        lines = Path(f"/proc/{os.getpid()}/io").read_text().splitlines()
    except OSError:
        return
    values = dict(line.split(": ") for line in lines)
    for kind in ("read", "write"):
        name = f"kafka_server_kafkaserver_linux_disk_{kind}_bytes"
        yield _gauge(name, float(values[f"{kind}_bytes"]))
