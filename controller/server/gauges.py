"""Quorum and metadata metrics, refreshed on every `/metrics` request."""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from controller.active.controller import ActiveController
from controller.active.snapshots import Snapshots
from controller.quorum.quorum import Quorum
from klamm.common.errors import StorageError
from klamm.common.ids import NO_NODE
from klamm.metadata import pause
from klamm.metadata.features import METADATA_VERSION
from klamm.metadata.image import MetadataImage
from klamm.quorum_status.periodic_task import PeriodicTask
from klamm.telemetry import metrics

CLUSTER_GAUGES = (
    metrics.CONTROLLER_BROKERS,
    metrics.CONTROLLER_TOPICS,
    metrics.CONTROLLER_PARTITIONS,
    metrics.CONTROLLER_OFFLINE_PARTITIONS,
    metrics.CONTROLLER_PREFERRED_REPLICA_IMBALANCE,
)
"""Metrics whose values are unknown while this controller has no leader. Its metadata is then stale,
because either nobody is fencing failed brokers or the other controllers have moved on without
it."""


class Gauges:
    def __init__(self, quorum: Quorum, active: ActiveController, snapshots: Snapshots) -> None:
        self._quorum = quorum
        self._active = active
        self._metadata = active.metadata
        self._snapshots = snapshots

    def page(self) -> Callable[[], bytes]:
        """Update the metrics, and return a function that renders them as Prometheus text.

        The function also counts all the partitions, so call it in a worker thread.
        """
        self._read_quorum()
        self._read_metadata()
        self._read_lost_nodes()
        for task in PeriodicTask:
            metrics.CONTROLLER_TASK_FAILING.labels(task).set(task in self._active.failing_tasks())
        has_leader = self._quorum.leader != NO_NODE
        return partial(_count_and_format, self._metadata.image, has_leader=has_leader)

    def _read_quorum(self) -> None:
        quorum = self._quorum
        metrics.set_raft_state(quorum.role)
        metrics.RAFT_CURRENT_LEADER.set(quorum.leader)
        metrics.RAFT_CURRENT_EPOCH.set(quorum.epoch)
        metrics.RAFT_HIGH_WATERMARK.set(quorum.high_watermark)
        metrics.RAFT_LOG_END_OFFSET.set(quorum.log_end.offset)
        metrics.RAFT_LOG_END_EPOCH.set(quorum.log_end.epoch)
        snapshots = quorum.snapshots
        metrics.SNAPSHOT_BYTES.set(snapshots[-1].size_bytes if snapshots else 0)
        metrics.SNAPSHOT_AGE.set(self._snapshots.age_ms / 1_000)
        metrics.SNAPSHOTS_LOADED.set(self._snapshots.loaded_count)
        metrics.CONTROLLER_ACTIVE.set(quorum.leader == quorum.node_id)
        metrics.CONTROLLER_LAST_COMMITTED_OFFSET.set(quorum.high_watermark - 1)
        with suppress(StorageError):  # The next append will stop the node.
            metrics.CONTROLLER_DISK_FULL.set(quorum.is_full())

    def _read_metadata(self) -> None:
        image = self._metadata.image
        active = sum(broker.active for broker in image.brokers.values())
        metrics.CONTROLLER_LAST_APPLIED_OFFSET.set(image.provenance.offset - 1)
        lag_s = time.time() - self._metadata.last_timestamp_ms / 1_000
        is_leader = self._quorum.leader == self._quorum.node_id
        metrics.CONTROLLER_LAST_APPLIED_LAG.set(0 if is_leader else max(0, lag_s))
        metrics.CONTROLLER_EXPIRY_PAUSED.set(pause.is_paused(image))
        metrics.METADATA_VERSION.set(image.features.get(METADATA_VERSION, 0))
        metrics.CONTROLLER_BROKERS.labels("active").set(active)
        metrics.CONTROLLER_BROKERS.labels("fenced").set(len(image.brokers) - active)

    def _read_lost_nodes(self) -> None:
        """Update the per-node health gauges. Only the leader has the information to export them."""
        metrics.RAFT_VOTER_LOST.clear()
        metrics.CONTROLLER_BROKER_FENCED.clear()
        if self._quorum.leader != self._quorum.node_id:
            return
        lost = self._quorum.lost_voters
        for voter_id in self._quorum.voters.ids:
            metrics.RAFT_VOTER_LOST.labels(voter_id).set(voter_id in lost)
        for broker_id, broker in self._metadata.image.brokers.items():
            metrics.CONTROLLER_BROKER_FENCED.labels(broker_id).set(broker.fenced)


def _count_and_format(image: MetadataImage, *, has_leader: bool) -> bytes:
    # This reads no configs, so a value that breaks a periodic task cannot hide its metric too.
    partitions = [
        partition for topic in image.topics.by_id.values() for partition in topic.partitions
    ]
    offline = sum(partition.leader == NO_NODE for partition in partitions)
    preferred = sum(partition.leader == partition.replicas[0] for partition in partitions)
    metrics.CONTROLLER_TOPICS.set(len(image.topics.by_id))
    metrics.CONTROLLER_PARTITIONS.set(len(partitions))
    metrics.CONTROLLER_OFFLINE_PARTITIONS.set(offline)
    metrics.CONTROLLER_PREFERRED_REPLICA_IMBALANCE.set(len(partitions) - offline - preferred)
    return metrics.exposition(metrics.CONTROLLER, unknown=() if has_leader else CLUSTER_GAUGES)
