"""A controller's disk is full of old segments, which are deleted without an operator."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S
from tests.process.controllers.config_writer import begins_at, create_topics, open_writer, values
from tests.process.running import Running, running
from tests.process.small_disks import fill, small_disk

pytestmark = [pytest.mark.process, pytest.mark.kills]

KEYS = {
    "metadata.log.segment.bytes": "65536",
    "metadata.log.max.record.bytes.between.snapshots": "65536",
}
"""The configuration allows 100 MB of old segments, but the disk has only four."""

FULL = "the disk is full or too many files are open"
ROOM_BYTES = 2 * 1024 * 1024
"""Twice the size of a fetch."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    with running(tmp_path_factory.mktemp("segments") / "dir", KEYS) as it:
        create_topics(it)
        yield it


def data_of(cluster: Running, name: str) -> Path:
    return cluster.directory / name / "data"


def test_old_segments_are_deleted_on_a_full_disk(cluster: Running) -> None:
    """Snapshots include their records, so the log can begin later."""
    active = cluster.active_controller()
    victim, other = (controller for controller in cluster.controllers if controller != active)
    cluster.stop(victim)
    with small_disk(data_of(cluster, victim)):
        cluster.start_node(victim)
        lives = cluster.log(victim).count("quorum opened")
        fill(data_of(cluster, victim) / "ballast", but_bytes=ROOM_BYTES)
        writer = cluster.do(open_writer(cluster))

        async def full() -> bool:
            await writer.write(5)
            return FULL in cluster.log(victim)

        cluster.wait_for(full, f"the disk of {victim} to be full", PROCESSES_S)

        async def later() -> bool:
            await writer.write(1)
            return begins_at(cluster, victim) > 0

        cluster.wait_for(later, f"the log of {victim} to begin later", PROCESSES_S)
        # From now on, each commit needs this controller, and the records that it lacked.
        cluster.kill(other)

        async def written() -> bool:
            await writer.write(1)
            return True

        for _ in range(20):
            cluster.wait_for(written, f"a write with {victim}", PROCESSES_S)
        cluster.do(writer.close())
        assert values(cluster) == {writer.value}
        assert cluster.log(victim).count("quorum opened") == lives, "the controller was restarted"
        cluster.start_node(other)
        cluster.stop(victim)
