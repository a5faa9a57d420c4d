"""Damaged and full disks of controllers."""

import re
from pathlib import Path

import pytest

from klamm.common.errors import ErrorCode
from klamm.v1 import admin_pb2
from tests.deadline import PROCESSES_S, until
from tests.process.commands import klamm
from tests.process.running import Running, running
from tests.process.small_disks import fill, small_disk

pytestmark = [pytest.mark.process, pytest.mark.kills]

LOG = Path("__cluster_metadata-0") / "00000000000000000000.log"


def data_of(cluster: Running, name: str) -> Path:
    return cluster.directory / name / "data"


def wait_for_log(cluster: Running, name: str, other: str) -> None:
    """Wait until a controller's log has everything that another one's has."""

    async def same() -> bool:
        theirs = (data_of(cluster, other) / LOG).read_bytes()
        return (data_of(cluster, name) / LOG).read_bytes().startswith(theirs)

    cluster.wait_for(same, f"{name} to have the log of {other}", PROCESSES_S)


@pytest.mark.smoke
def test_damaged_records_are_fetched_again(own_cluster: Running) -> None:
    """The damage is found at the start, logged and repaired. Damaged records are never sent."""
    own_cluster.fresh_topic("before", 3)
    active = own_cluster.active_controller()
    victim, other = (controller for controller in own_cluster.controllers if controller != active)
    wait_for_log(own_cluster, victim, other)
    own_cluster.stop(victim)
    path = data_of(own_cluster, victim) / LOG
    whole = path.read_bytes()
    at = len(whole) // 2
    path.write_bytes(whole[:at] + bytes([whole[at] ^ 16]) + whole[at + 1 :])
    own_cluster.fresh_topic("meanwhile", 3)
    own_cluster.start_node(victim)
    wait_for_log(own_cluster, victim, other)
    assert path.read_bytes().startswith(whole)
    told = own_cluster.log(victim)
    assert "the metadata log was damaged" in told
    assert "will not vote until the log is complete" in told
    own_cluster.fresh_topic("after", 3)

    async def has_its_vote_back() -> bool:
        return "log is complete again" in own_cluster.log(victim)

    own_cluster.wait_for(has_its_vote_back, f"{victim} to be whole", PROCESSES_S)
    # The repaired controller votes again: without it there is no majority.
    own_cluster.kill(other)
    own_cluster.fresh_topic("needed", 3)
    assert {topic.name for topic in own_cluster.topics()} >= {
        "before",
        "meanwhile",
        "after",
        "needed",
    }
    own_cluster.start_node(other)
    wait_for_log(own_cluster, other, victim)


def test_an_active_controller_with_a_full_disk_resigns(own_cluster: Running) -> None:
    """Another controller accepts writes, and it recovers without a restart."""
    own_cluster.fresh_topic("roomy", 3)
    victim = own_cluster.controllers[0]
    own_cluster.stop(victim)
    data = data_of(own_cluster, victim)
    with small_disk(data):
        own_cluster.start_node(victim)
        for _ in range(10):
            active = own_cluster.active_controller()
            if active == victim:
                break
            other = next(
                controller
                for controller in own_cluster.controllers
                if controller not in (active, victim)
            )
            wait_for_log(own_cluster, victim, other)
            own_cluster.stop(active)
            own_cluster.wait_active_controller(active)
            own_cluster.start_node(active)
        lives = own_cluster.log(victim).count("quorum opened")
        fill(data / "ballast")
        for number in range(6):
            create_when_possible(own_cluster, f"full-{number}")
        assert "the disk is full" in own_cluster.log(victim) or active != victim
        own_cluster.fresh_topic("full", 3)
        (data / "ballast").unlink()
        other = next(controller for controller in own_cluster.controllers if controller != victim)
        wait_for_log(own_cluster, victim, other)
        assert own_cluster.log(victim).count("quorum opened") == lives, (
            "the controller was restarted"
        )
        own_cluster.fresh_topic("roomy-again", 3)
        own_cluster.stop(victim)


def test_a_standby_with_a_full_disk_is_shown_as_behind_and_stops_no_broker(tmp_path: Path) -> None:
    with running(tmp_path / "dir") as cluster:
        victim = cluster.controllers[0]
        cluster.stop(victim)
        data = data_of(cluster, victim)

        def is_shown() -> bool:
            _, status, _ = klamm("status", "--dir", str(cluster.directory))
            is_behind = re.search(rf"{victim} .* no vote, metadata \d+ records behind", status)
            needs_all_others = "It can lose only 1 broker" in status
            return bool(is_behind) and "while its disk is full" in status and needs_all_others

        def brokers_are_up_to_date() -> bool:
            metric = "broker_metadata_last_applied_lag_seconds"
            return all(0 < gauge(cluster, broker, metric) < 2 for broker in cluster.brokers)

        with small_disk(data):
            cluster.start_node(victim)
            fill(data / "ballast")
            for number in range(4):  # More than fits in the last page of its log.
                create_when_possible(cluster, f"unheard-{number}")
            until(is_shown, "klamm status to show the standby as behind")
            assert gauge(cluster, victim, "controller_last_applied_lag_seconds") > 2
            assert gauge(cluster, victim, "controller_disk_full") == 1
            assert gauge(cluster, victim, "klamm_disk_free_bytes") == 0
            assert gauge(cluster, victim, "klamm_disk_size_bytes") == 4 * 1024 * 1024
            until(brokers_are_up_to_date, "recent metadata at all brokers")
            cluster.stop(victim)


def gauge(cluster: Running, node: str, name: str) -> float:
    value = cluster.metric(node, name)
    assert value is not None, f"{node} has no metric {name}"
    return value


def create_when_possible(cluster: Running, name: str) -> None:
    """Repeat the request until there is space. A refused request had no effect."""
    topic = admin_pb2.NewTopic(name=name, num_partitions=50, replication_factor=3)
    request = admin_pb2.CreateTopicsRequest(topics=[topic])

    async def created() -> bool:
        client = cluster.controller_client()
        try:
            answer = await client.create_topics(request)
        finally:
            await client.close()
        code = answer.results[0].error_code
        assert code in {0, ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.KAFKA_STORAGE_ERROR}, answer
        return ErrorCode(code) != ErrorCode.KAFKA_STORAGE_ERROR

    cluster.wait_for(created, name, PROCESSES_S)
