"""Most voters' disks are wiped at once, and nothing acknowledged is lost (KAFKA-14077).

The controllers are configured with `controller.quorum.voters`, and their directories were not
formatted explicitly, so wiped ones look like new ones. They must not begin a second history, and
the controller that has kept its disk is no majority. So all of them wait, say what to do, and
continue with the remaining data after an operator's decision.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.cluster import LocalCluster
from tests.deadline import until
from tests.process.commands import klamm
from tests.process.running import Running, running

pytestmark = [pytest.mark.process, pytest.mark.kills]

NOBODY_LEADS = "no active controller is known"
NEW = "the disk is new"
SAYS = "no leader for a long time: either this controller is cut off from the others, or too few"
KEEP = "If one of them still has its log, keep that disk"
RESTART = "restart all controllers to begin a new cluster"
OTHER_DISK = "a node has a voter's id but a different disk"
TOPICS = [f"kept-{number}" for number in range(5)]


def unformat(cluster: LocalCluster) -> None:
    """Make a directory look as if it was not created with `kafka-storage format`."""
    for controller in cluster.layout.controllers:
        shutil.rmtree(cluster.layout.directory / controller.name / "data")


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Running]:
    with running(tmp_path / "dir", prepare=unformat) as it:
        yield it


def start(cluster: Running, name: str) -> None:
    """Start controllers without waiting until they are ready."""
    cluster.do(cluster.cluster.node(name).start())


def recover(directory: Path) -> str:
    """Run the recovery command, which must succeed. Returns its output."""
    status, told, complaint = klamm("quorum", "recover", "--dir", str(directory), "--yes")
    assert status == 0, told + complaint
    return told


def test_two_of_three_disks_are_wiped_and_nothing_acknowledged_is_lost(
    own_cluster: Running,
) -> None:
    for name in TOPICS:
        own_cluster.fresh_topic(name, 1)
    kept = own_cluster.active_controller()
    wiped = [controller for controller in own_cluster.controllers if controller != kept]
    for name in own_cluster.controllers:
        own_cluster.kill(name)
    for name in wiped:
        shutil.rmtree(own_cluster.directory / name / "data")
        start(own_cluster, name)

    # They are a majority, and reach each other. They must not begin a new history.
    until(lambda: all(NEW in own_cluster.not_ready(name) for name in wiped), "them to have no vote")
    start(own_cluster, kept)
    until(lambda: SAYS in own_cluster.log(kept), "the advice of the one that has a log")
    for name in own_cluster.controllers:
        assert NOBODY_LEADS in own_cluster.not_ready(name)
    assert all(NEW in own_cluster.not_ready(name) for name in wiped)

    for name in own_cluster.controllers:
        own_cluster.stop(name)
    recover(own_cluster.directory / kept / "data")
    own_cluster.start_node(kept)
    assert {topic.name for topic in own_cluster.topics()} == set(TOPICS)
    own_cluster.fresh_topic("after", 1)


def test_three_disks_that_were_wiped_one_by_one_get_advice_that_works(tmp_path: Path) -> None:
    """The first two have met the third one's former disk, so they do not accept its new one."""
    with running(tmp_path / "dir", prepare=unformat, brokers=1) as cluster:

        def wipe(*names: str) -> None:
            for name in names:
                cluster.kill(name)
            for name in names:
                shutil.rmtree(cluster.directory / name / "data")
                start(cluster, name)

        def has_met_the_last(name: str) -> bool:
            """Only the controller with a log can have told it an epoch."""
            reasons = cluster.not_ready(name)
            return KEEP in reasons and f"{NOBODY_LEADS} in epoch 0" not in reasons

        # A leader would stay in office long enough for the wiped disks to copy its log.
        active = cluster.active_controller()
        standby, last = (name for name in cluster.controllers if name != active)
        others = (active, standby)
        wipe(*others)
        until(lambda: all(map(has_met_the_last, others)), "the advice to keep the last disk")
        wipe(last)
        until(lambda: RESTART in cluster.log(last), "the advice of the third")
        for name in cluster.controllers:
            assert RESTART in cluster.not_ready(name), name
        # The third has asked for a leader all this time.
        assert [cluster.log(name).count(OTHER_DISK) for name in others] == [1, 1]

        for name in cluster.controllers:
            cluster.stop(name)
            start(cluster, name)
        cluster.active_controller()
