"""All nodes of a cluster are upgraded, and then a new feature level is finalized.

The upgrade of the level is refused while a node does not support it or is down. After the upgrade,
nodes of the former version do not start any more.
"""

import asyncio
import re
from pathlib import Path

import pytest
from kafka.admin import KafkaAdminClient
from kafka.errors import KafkaError

from klamm.common.errors import ApiError, StartError
from klamm.controller_client.client import ControllerClient
from klamm.metadata.features import (
    METADATA_VERSION,
    METADATA_VERSION_MAX,
    METADATA_VERSION_MIN,
)
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.layout import NodeKind
from tests.deadline import PROCESSES_S
from tests.process import other_version
from tests.process.commands import kafka_command
from tests.process.other_version import Versions

pytestmark = [pytest.mark.process, pytest.mark.long]

CALL_MS = 30_000


class Cluster:
    """Sends requests to a cluster."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster

    async def upgrade(self, *, validate_only: bool = False) -> int:
        """Ask for level 1 of the later version's feature. Returns the level before.

        Raises:
            ApiError: It is refused.
        """
        update = admin.FeatureUpdate(
            feature=other_version.FEATURE, level=1, upgrade_type=admin.FEATURE_UPGRADE_TYPE_UPGRADE
        )
        request = admin.UpdateFeaturesRequest(
            updates=[update], validate_only=validate_only, timeout_ms=CALL_MS
        )
        client = ControllerClient(self.cluster.controller_addresses)
        try:
            answer = await client.update_features(request, timeout_ms=CALL_MS)
        finally:
            await client.close()
        return answer.features[0].level_before

    async def unregister(self, broker_id: int) -> None:
        words = ("unregister", "-b", self.cluster.bootstrap_servers, "--id", str(broker_id))
        await asyncio.to_thread(kafka_command, "kafka-cluster", *words)

    async def broker_epoch(self) -> int:
        """The epoch of a registered broker; -1 if it is not registered."""
        client = ControllerClient(self.cluster.controller_addresses)
        try:
            answer = await client.describe_cluster(metadata.DescribeClusterRequest())
        finally:
            await client.close()
        active = [
            broker for broker in answer.brokers if broker.state == metadata.BROKER_STATE_ACTIVE
        ]
        return active[0].broker_epoch if active else -1


def by_kafka(bootstrap_servers: str) -> int:
    """Kafka's own clients can read the finalized level, and request another one."""
    client = KafkaAdminClient(bootstrap_servers=bootstrap_servers)
    try:
        told = client.describe_features()[METADATA_VERSION]
        assert told["supported"] == (METADATA_VERSION_MIN, METADATA_VERSION_MAX)
        assert told["finalized_epoch"] > 0
        done = client.update_features({METADATA_VERSION: METADATA_VERSION_MAX}, validate_only=True)
        assert done == {METADATA_VERSION: "OK"}
        limits = f"only supports {METADATA_VERSION} from {METADATA_VERSION_MIN} to "
        with pytest.raises(KafkaError, match=re.escape(limits)):
            client.update_features({METADATA_VERSION: METADATA_VERSION_MAX + 1})
        lowest, highest = told["finalized"]
        assert lowest == highest
        return int(highest)
    finally:
        client.close()


async def test_a_cluster_is_upgraded_to_a_later_version(tmp_path: Path) -> None:
    versions = Versions()
    directory = tmp_path / "dir"
    opened = LocalCluster.open(
        directory, controllers=3, brokers=2, base_port=0, command=versions.command
    )
    async with opened as nodes:
        cluster = Cluster(nodes)
        await nodes.start()
        await rolled(cluster, versions)
        await upgraded(cluster)
        await unregister_a_running_broker(cluster)
        versions.of[NodeKind.CONTROLLER] = other_version.PRESENT
        await nodes.stop_node("controller-3")
        with pytest.raises(StartError, match=f"finalizes {other_version.FEATURE} 1"):
            await nodes.start_node("controller-3")
    for path in (directory / "logs").glob("*.log"):
        assert "Traceback" not in path.read_text()


async def rolled(cluster: Cluster, versions: Versions) -> None:
    """Restart one node after the other with the new version. Broker 2 does not return."""
    nodes = cluster.cluster
    with pytest.raises(ApiError, match="does not support the feature later"):
        await cluster.upgrade()
    versions.of[NodeKind.CONTROLLER] = other_version.LATER
    for node_id in (1, 2, 3):
        await nodes.stop_node(f"controller-{node_id}")
        await nodes.start_node(f"controller-{node_id}")
    with pytest.raises(ApiError, match="broker 1 does not support the feature later"):
        await cluster.upgrade()
    await nodes.stop_node("broker-2")
    versions.of[NodeKind.BROKER] = other_version.LATER
    await nodes.stop_node("broker-1")
    await nodes.start_node("broker-1")
    with pytest.raises(ApiError, match="broker 2 does not support the feature later"):
        await cluster.upgrade()
    await cluster.unregister(2)
    await nodes.stop_node("controller-2")
    with pytest.raises(ApiError, match="controller 102 is not responding"):
        await cluster.upgrade()
    await nodes.start_node("controller-2")


async def upgraded(cluster: Cluster) -> None:
    servers = cluster.cluster.bootstrap_servers
    assert await asyncio.to_thread(by_kafka, servers) == METADATA_VERSION_MAX
    assert await cluster.upgrade(validate_only=True) == 0
    assert await cluster.upgrade() == 0
    assert await cluster.upgrade() == 1


async def unregister_a_running_broker(cluster: Cluster) -> None:
    """It stays out until it is restarted."""
    former = await cluster.broker_epoch()
    request = admin.UnregisterBrokerRequest(broker_id=1)
    async with ControllerClient(cluster.cluster.controller_addresses) as controllers:
        await controllers.unregister_broker(request)
    log_file = cluster.cluster.node("broker-1").log_file

    async def stays_out() -> bool:
        return "will stay out of the cluster" in log_file.read_text()

    await cluster.cluster.until(stays_out, "the broker to see its removal", PROCESSES_S)
    await cluster.cluster.stop_node("broker-1")
    await cluster.cluster.start_node("broker-1")

    async def back() -> bool:
        return await cluster.broker_epoch() > former

    await cluster.cluster.until(back, "the broker to be there again", PROCESSES_S)
