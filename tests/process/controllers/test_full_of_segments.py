"""A controller's disk is full of old segments, which are deleted without an operator."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S
from tests.process.controllers.config_writer import begins_at, config_writer, create_topics, values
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


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", KEYS) as it:
        create_topics(it)
        yield it


def data_of(cluster: Running, name: str) -> Path:
    return cluster.directory / name / "data"


def test_old_segments_are_deleted_on_a_full_disk(own_cluster: Running) -> None:
    """Snapshots include their records, so the log can begin later."""
    active = own_cluster.active_controller()
    victim, other = (controller for controller in own_cluster.controllers if controller != active)
    own_cluster.stop(victim)
    with small_disk(data_of(own_cluster, victim)):
        own_cluster.start_node(victim)
        lives = own_cluster.log(victim).count("quorum opened")
        fill(data_of(own_cluster, victim) / "ballast", but_bytes=ROOM_BYTES)
        with config_writer(own_cluster) as writer:

            async def full() -> bool:
                await writer.write(5)
                return FULL in own_cluster.log(victim)

            own_cluster.wait_for(full, f"the disk of {victim} to be full", PROCESSES_S)

            async def later() -> bool:
                await writer.write(1)
                return begins_at(own_cluster, victim) > 0

            own_cluster.wait_for(later, f"the log of {victim} to begin later", PROCESSES_S)
            # From now on, each commit needs this controller, and the records that it lacked.
            own_cluster.kill(other)

            async def written() -> bool:
                await writer.write(1)
                return True

            for _ in range(20):
                own_cluster.wait_for(written, f"a write with {victim}", PROCESSES_S)
        assert values(own_cluster) == {writer.value}
        assert own_cluster.log(victim).count("quorum opened") == lives, (
            "the controller was restarted"
        )
        own_cluster.start_node(other)
        own_cluster.stop(victim)
