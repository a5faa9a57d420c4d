"""The table of metrics follows the rules of Prometheus and our own."""

import re
import sys

import pytest
from prometheus_client.core import CounterMetricFamily

from klamm.telemetry import metrics
from klamm.telemetry.kafka_names import IDLE, RATES, RENAMED, TOTALS, KafkaNames
from klamm.telemetry.metrics import BROKER, CONTROLLER, TABLE, MetricDefinition, exposition


@pytest.mark.parametrize("row", TABLE, ids=lambda row: row.name)
def test_each_metric_follows_the_rules(row: MetricDefinition) -> None:
    assert re.fullmatch(r"(raft|controller|broker|kafka|klamm)_[a-z_]+", row.name)
    assert row.doc.endswith(".")
    assert not re.search(r"(_ms|_rate|_percent|_avg|_count)$", row.name)


def test_names_are_unique() -> None:
    names = [row.name for row in TABLE]
    assert len(set(names)) == len(names)


def test_each_kind_of_node_exports_its_own_metrics() -> None:
    controller = exposition(CONTROLLER).decode()
    broker = exposition(BROKER).decode()
    assert "raft_current_epoch" in controller
    assert "raft_current_epoch" not in broker
    assert "broker_leaders" in broker
    assert "broker_leaders" not in controller
    for shown in (controller, broker):
        assert sys.platform != "linux" or "process_resident_memory_bytes" in shown
        assert "klamm_event_loop_lag_seconds" in shown


def test_counters_end_in_total() -> None:
    metrics.KAFKA_REQUESTS.labels("Fetch", "NONE").inc()
    assert 'kafka_requests_total{api="Fetch",error="NONE"}' in exposition(BROKER).decode()


def test_exactly_one_raft_state_is_set() -> None:
    metrics.set_raft_state("candidate")
    metrics.set_raft_state("leader")
    shown = exposition(CONTROLLER).decode()
    assert 'raft_current_state{state="leader"} 1.0' in shown
    assert 'raft_current_state{state="candidate"} 0.0' in shown


def test_dashboards_for_kafka_find_their_metrics() -> None:
    """Those in Strimzi's two dashboards, except for the metrics of the JVM and of Kubernetes."""
    metrics.set_raft_state("leader")
    metrics.BROKER_LEADERS.set(3)
    controller = exposition(CONTROLLER).decode()
    broker = exposition(BROKER).decode()
    assert "kafka_server_replicamanager_leadercount 3.0" in broker
    assert 'kafka_server_raftmetrics_current_state{current_state="leader"} 1.0' in controller
    for shown, names in (
        (controller, [*RENAMED.values(), *RATES.values(), "raftmetrics_commit_latency_avg"]),
        (controller, [f"{total}_total " for total in TOTALS.values()]),
        (broker, IDLE),
    ):
        for name in names:
            assert f"{name}" in shown or f"{name}" in broker, name


@pytest.mark.parametrize(("partitions", "directories"), [(0, 0), (7, 1)])
def test_alerts_for_kafka_find_their_metrics(partitions: int, directories: int) -> None:
    """The two that Strimzi's rules use, and its dashboards do not."""
    metrics.BROKER_UNDER_MIN_ISR.set(partitions)
    metrics.BROKER_UNUSABLE_PARTITIONS.set(partitions)
    lines = exposition(BROKER).decode().splitlines()
    assert f"kafka_server_replicamanager_underminisrpartitioncount {partitions}.0" in lines
    assert f"kafka_log_logmanager_offlinelogdirectorycount {directories}.0" in lines


def test_rates_are_calculated_over_a_window(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 100.0
    names = KafkaNames()
    monkeypatch.setattr("time.monotonic", lambda: now_s)

    def rate(total: float) -> float:
        family = CounterMetricFamily("raft_append_records", "", value=total)
        return next(iter(names.of([family]))).samples[0].value

    assert rate(50) == 0
    now_s = 110.0
    assert rate(150) == 10
    now_s = 200.0
    assert rate(150) == 0
