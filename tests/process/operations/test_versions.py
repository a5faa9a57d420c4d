"""Nodes of several versions in one cluster.

Although nodes are up- and downgraded under faults, all have the same history and state. If a
version finalizes a feature that another one does not know, the latter stops with a message.
"""

import random
from pathlib import Path

import pytest

from klamm.common.errors import StartError
from klamm.common.ids import Epoch, Offset
from klamm.metadata.codec import encode
from klamm.metadata.records import Cause, FeatureLevelRecord
from klamm.storage.record_batch import build_batch, iter_batches
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.layout import NodeKind
from tests.deadline import PROCESSES_S
from tests.process import other_version
from tests.process.namespaces.network import Unavailable, network
from tests.process.namespaces.trial import Trial
from tests.process.other_version import Versions

pytestmark = pytest.mark.process

FAULT_S = 6.0
SAID = f"but this version does not support the feature {other_version.FEATURE}"


@pytest.mark.system
async def test_versions_can_be_mixed_under_faults(tmp_path: Path) -> None:
    """All nodes have one history, log and state in the end."""
    try:
        with network((1,)):
            pass
    except Unavailable as why:
        pytest.skip(str(why))
    seed = random.randrange(1 << 32)
    await Trial(tmp_path / "run", seed, FAULT_S, of_versions=True).run()


def finalize_feature(log: Path, record: FeatureLevelRecord) -> None:
    """Write the record that the leader of a later version would write, while the node is down."""
    data = log.read_bytes()
    last = max((header for header, _ in iter_batches(data)), key=lambda header: header.last_offset)
    written = encode((record,), Cause(principal="User:later", request="UpdateFeatures"))
    batch = build_batch(
        written,
        base_offset=Offset(last.next_offset),
        leader_epoch=Epoch(last.leader_epoch),
        timestamp_ms=last.max_timestamp_ms,
        base_sequence=last.leader_epoch,
    )
    log.write_bytes(data + batch)


async def test_nodes_stop_if_they_do_not_know_a_finalized_feature(tmp_path: Path) -> None:
    """A controller and a broker. They lose no data, and the later version can start again."""
    versions = Versions()
    opened = LocalCluster.open(
        tmp_path / "dir", controllers=1, brokers=1, base_port=0, command=versions.command
    )
    async with opened as cluster:
        await cluster.start()
        await cluster.stop_node("controller-1")
        (log,) = (tmp_path / "dir" / "controller-1").rglob("__cluster_metadata-0/*.log")
        finalize_feature(log, FeatureLevelRecord(name=other_version.FEATURE, level=1))
        with pytest.raises(StartError, match=SAID):
            await cluster.start_node("controller-1")
        written = log.read_bytes().rstrip(b"\0")
        versions.of[NodeKind.CONTROLLER] = other_version.LATER
        await cluster.start_node("controller-1")
        assert log.read_bytes().startswith(written), (
            "a node that refused to start has changed its log"
        )

        async def broker_ended() -> bool:
            return not cluster.node("broker-1").running

        await cluster.until(broker_ended, "the broker to stop", PROCESSES_S)
        assert SAID in cluster.node("broker-1").log_file.read_text()
        versions.of[NodeKind.BROKER] = other_version.LATER
        await cluster.start_node("broker-1")
        assert other_version.UNKNOWN_FIELDS in log.read_bytes()
    for path in (tmp_path / "dir" / "logs").glob("*.log"):
        assert "Traceback" not in path.read_text()
