"""`klamm verify` reads every in-sync replica, and notices copies that were changed on disk."""

import os
from pathlib import Path
from typing import Any

import pytest
from crc32c import crc32c

from klamm.storage.record_batch import peek_header
from klamm_tools.testing import Cluster
from tests.deadline import until
from tests.process.verifying import verifying

pytestmark = pytest.mark.process

CHECKSUM = slice(17, 21)
"""Where a batch has its checksum, which covers all later bytes."""


def options(cluster: Cluster, recovery_timeout_s: int) -> tuple[str, ...]:
    timeout = str(recovery_timeout_s)
    return "--bootstrap-server", cluster.bootstrap_servers, "--recovery-timeout", timeout


def first_segment(cluster: Cluster, broker: str, topic: str) -> Path:
    """The first segment of partition 0, once it has records."""
    path = cluster.layout.directory / broker / "data" / f"{topic}-0" / f"{0:020}.log"
    until(lambda: path.exists() and path.stat().st_size, "the first batch")
    return path


def change_first_record(segment: Path, *, fix_checksum: bool) -> None:
    """Turn record 0 into record 1, in place."""
    with segment.open("r+b") as file:
        data = file.read()
        batch = bytearray(data[: peek_header(data).size_bytes])
        assert batch.endswith(b"0\0"), "the value, and then the number of headers"
        batch[-2] = ord("1")
        if fix_checksum:
            batch[CHECKSUM] = crc32c(batch[CHECKSUM.stop :]).to_bytes(4)
        os.pwrite(file.fileno(), batch, 0)


def replicas(report: Any, partition: int) -> dict[str, tuple[str, str | None]]:
    """The state and the fault of each broker's replica."""
    rows = report["partitions"][partition]["replicas"]
    return {f"broker-{row['broker']}": (row["state"], row["fault"]) for row in rows}


def test_a_follower_with_another_record_and_a_valid_checksum_fails_the_check() -> None:
    with Cluster(brokers=2) as cluster, verifying(*options(cluster, 10)) as verifier:
        leader = cluster.leader(verifier.topic, 0)
        (follower,) = set(cluster.brokers) - {leader}
        change_first_record(first_segment(cluster, follower, verifier.topic), fix_checksum=True)
        verifier.press_ctrl_c()
        report = verifier.report("failed")
    assert replicas(report, 0) == {leader: ("intact", None), follower: ("different", "different")}
    assert report["lost"] == 0


def test_a_wrong_checksum_in_the_only_copy_fails_the_check() -> None:
    with Cluster() as cluster, verifying(*options(cluster, 10)) as verifier:
        change_first_record(first_segment(cluster, "broker-1", verifier.topic), fix_checksum=False)
        verifier.press_ctrl_c()
        report = verifier.report("failed")
    assert replicas(report, 0) == {"broker-1": ("damaged", "damaged")}


def test_damage_that_is_repaired_is_reported_but_passes() -> None:
    with Cluster() as cluster, verifying(*options(cluster, 3_600)) as verifier:
        topic = verifier.topic
        with cluster.fault("Fetch", then="CORRUPT_MESSAGE", topic=topic, partition=0, times=None):
            verifier.press_ctrl_c()
            verifier.wait_for("its copy is damaged")
        report = verifier.report("passed")
    assert replicas(report, 0) == {"broker-1": ("intact", "damaged")}


def test_a_live_follower_that_cannot_be_read_is_inconclusive() -> None:
    with Cluster(brokers=2) as cluster, verifying(*options(cluster, 10)) as verifier:
        topic = verifier.topic
        leader = cluster.leader(topic, 0)
        (follower,) = set(cluster.brokers) - {leader}
        cluster.fault(
            "Fetch",
            then="OFFSET_NOT_AVAILABLE",
            node=follower,
            topic=topic,
            partition=0,
            times=None,
        )
        verifier.press_ctrl_c()
        report = verifier.report("inconclusive")
    assert replicas(report, 0) == {leader: ("intact", None), follower: ("unread", None)}
