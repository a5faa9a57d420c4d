"""The alerts in deploy/prometheus: their own cases, and a real Prometheus beside nodes that fail.

Skipped if Prometheus is not installed.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.deadline import PROCESSES_S, until
from tests.process.doc_pages import ROOT
from tests.process.running import Running, ask_page, free_address, running
from tests.process.small_disks import fill, small_disk
from tests.process.workload import Workload

FILES = ROOT / "deploy" / "prometheus"

MINUTE_S = 6
"""The real Prometheus gets the rules with minutes of this many seconds."""

OF_THIS_MACHINE = {"DiskNearlyFull", "DiskSlow"}
"""Alerts that may be right for the disk on which the tests run."""

pytestmark = pytest.mark.skipif(
    not (shutil.which("promtool") and shutil.which("prometheus")),
    reason="Prometheus is not installed",
)


@pytest.mark.system
@pytest.mark.parametrize("command", ["check config prometheus.yml", "test rules alerts_test.yml"])
def test_promtool_accepts_the_files(command: str) -> None:
    result = subprocess.run(
        ["promtool", *command.split()], cwd=FILES, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr


class Prometheus:
    """The HTTP API of a Prometheus that scrapes `cluster`."""

    def __init__(self, address: str, cluster: Running) -> None:
        self._address = address
        self._cluster = cluster

    def query(self, expression: str) -> list[dict[str, str]]:
        """The labels of the resulting series; none if Prometheus has not started yet."""
        return [series["metric"] for series in self._get("query", query=expression, field="result")]

    def wait_firing(self, alert: str, node: str | None = None, **labels: str) -> None:
        """Wait until an alert with these labels fires, for this node if one is given."""
        if node is not None:
            labels["instance"] = self._cluster.cluster.node(node).layout.http_address
        wanted = {"alertname": alert, **labels}

        def firing() -> list[dict[str, Any]]:
            alerts = self._get("alerts", field="alerts")
            matching = (found for found in alerts if wanted.items() <= found["labels"].items())
            return [found for found in matching if found["state"] == "firing"]

        until(firing, f"the alert {wanted}")
        for found in firing():
            summary = found["annotations"]["summary"]
            assert not re.search("<|  | $", summary), f"a value is missing in: {summary}"

    def _get(self, path: str, field: str, **parameters: str) -> list[dict[str, Any]]:
        status, body = ask_page(f"http://{self._address}/api/v1/{path}?{urlencode(parameters)}")
        if status in (0, 503):
            return []
        assert status == 200, body
        results: list[dict[str, Any]] = json.loads(body)["data"][field]
        return results


@contextmanager
def scraping(cluster: Running, directory: Path) -> Iterator[Prometheus]:
    """Run Prometheus with the files of deploy/prometheus, but with the cluster's addresses and
    shorter times."""
    rules = (FILES / "alerts.yml").read_text()
    rules = re.sub(r"\b(\d+)m\b", lambda found: f"{int(found[1]) * MINUTE_S}s", rules)
    (directory / "alerts.yml").write_text(rules.replace(" * 60", f" * {MINUTE_S}"))
    targets = [node.http_address for node in cluster.cluster.layout.nodes]
    config = (FILES / "prometheus.yml").read_text().replace("15s", "2s")
    (directory / "prometheus.yml").write_text(re.sub(r"\[kafka-1.*\]", json.dumps(targets), config))
    address = free_address()
    command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=series"]
    with (
        (directory / "prometheus.log").open("w") as log,
        subprocess.Popen(
            [*command, f"--web.listen-address={address}"], cwd=directory, stderr=log
        ) as process,
    ):
        try:
            prometheus = Prometheus(address, cluster)
            until(lambda: len(prometheus.query("up == 1")) == len(targets), "the first scrapes")
            yield prometheus
        finally:
            process.kill()


@pytest.mark.long
@pytest.mark.process
def test_prometheus_fires_for_failures_and_not_for_a_rolling_restart(tmp_path: Path) -> None:
    with (
        running(tmp_path / "cluster", secure=False) as cluster,
        scraping(cluster, tmp_path) as prometheus,
    ):
        restart_all_without_alerts(cluster, prometheus)
        damage_a_disk(cluster, prometheus)
        fill_two_disks(cluster, prometheus)
        kill_all_one_by_one(cluster, prometheus)


def restart_all_without_alerts(cluster: Running, prometheus: Prometheus) -> None:
    cluster.fresh_topic("orders", 6, min_insync_replicas="2")
    with Workload(cluster.client_settings, "orders", 6) as workload:
        for node in (*cluster.controllers, *cluster.brokers):
            address = cluster.cluster.node(node).layout.http_address
            is_down = f'ALERTS{{alertname="NodeDown", instance="{address}"}}'
            cluster.stop(node)
            until(partial(prometheus.query, is_down), f"Prometheus to miss {node}")
            cluster.start_node(node)
            cluster.wait_in_sync(PROCESSES_S)
            workload.wait_acknowledged(6)
        # An alert that is neither pending nor firing cannot fire later because of the restarts.
        others = f'ALERTS{{alertname!~"{"|".join(OF_THIS_MACHINE)}"}}'
        until(lambda: not prometheus.query(others), "no alert to be pending")
    fired = prometheus.query('count_over_time(ALERTS{alertstate="firing"}[1h])')
    assert {labels["alertname"] for labels in fired} <= OF_THIS_MACHINE


def damage_a_disk(cluster: Running, prometheus: Prometheus) -> None:
    """Two partitions without another replica: one has a damaged record, one an unreadable file."""
    broker = "broker-1"
    data = cluster.directory / broker / "data"
    directories: list[Path] = []
    for topic in ("damaged", "unreadable"):
        cluster.create_topic(topic, partitions=3, replicas=1)
        with Workload(cluster.client_settings, topic, 3) as workload:
            workload.wait_acknowledged(30)
        (directory,) = data.glob(f"{topic}-*")
        directories.append(directory)
    cluster.stop(broker)
    (data / "flushed-logs").unlink()  # It has the topic ids, too.
    with (directories[0] / f"{0:020}.log").open("r+b") as segment:
        segment.seek(30)
        segment.write(b"damage")
    (directories[1] / "partition.metadata").write_text("damage")
    cluster.start_node(broker)
    for alert in ("DiskDamaged", "UnusablePartitions", "DamagedPartitions"):
        prometheus.wait_firing(alert, broker)
    prometheus.wait_firing("OfflinePartitions")
    cluster.delete_topics("damaged", "unreadable")
    prometheus.wait_firing("StrayPartitions", broker)
    lasting = 'ALERTS{alertname=~"(Unusable|Damaged|Offline)Partitions"}'
    until(lambda: not prometheus.query(lasting), "the alerts for deleted partitions to end")


def fill_two_disks(cluster: Running, prometheus: Prometheus) -> None:
    """Those of a broker and of a standby controller."""
    standby = next(name for name in cluster.controllers if name != cluster.active_controller())
    for node in ("broker-2", standby):
        data = cluster.directory / node / "data"
        cluster.stop(node)
        with small_disk(data):
            cluster.start_node(node)
            fill(data / "ballast")
            prometheus.wait_firing("DiskFull", node)
            prometheus.wait_firing("DiskNearlyFull", node)
            if node == standby:
                prometheus.wait_firing("MetadataBehind", node)
            cluster.stop(node)
        data.rmdir()
        data.with_name("kept").rename(data)
        cluster.start_node(node)
    cluster.wait_in_sync(PROCESSES_S)


def kill_all_one_by_one(cluster: Running, prometheus: Prometheus) -> None:
    controller = cluster.active_controller()
    cluster.kill(controller)
    cluster.kill("broker-3")
    for node in (controller, "broker-3"):
        prometheus.wait_firing("NodeDown", node)
    prometheus.wait_firing("VoterLost", voter=str(cluster.node_id(controller)))
    prometheus.wait_firing("BrokerFenced", broker="3")
    prometheus.wait_firing("UnderReplicatedPartitions")
    cluster.kill("broker-2")
    prometheus.wait_firing("UnderMinIsrPartitions")
    assert not prometheus.query('ALERTS{alertname="NoActiveController"}')
    for node in (*cluster.controllers, "broker-1"):
        cluster.kill(node)
    for node in (*cluster.controllers, *cluster.brokers):
        prometheus.wait_firing("NodeDown", node)
    prometheus.wait_firing("NoActiveController")
