"""The page's heading and its tables of nodes: what is so now, and what is unknown. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from klamm.common.quorum import wording
from klamm.common.quorum.status import ControllerStatus, QuorumStatus, Standing
from klamm.v1 import metadata_pb2 as pb

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Report:
    """The cluster as its leader has last described it."""

    cluster: pb.DescribeClusterResponse
    topics: list[Json]
    """See `grid.of_topics`."""


def describe(
    report: Report | None, quorum: QuorumStatus, processes: Mapping[str, str], failure: str | None
) -> Json:
    """The JSON for the page. If its `leader` is None, its `topics` are the last known ones.

    Args:
        report: None if no leader has responded yet.
        quorum: The state of the quorum.
        processes: running, paused or down for each node of a local cluster.
        failure: Why the latest request for a report has failed; None if it has not.
    """
    cluster = pb.DescribeClusterResponse() if report is None else report.cluster
    leader = quorum.leader
    is_current = leader is not None and report is not None and failure is None
    heading = {
        "leader": None if leader is None else leader.name,
        "epoch": quorum.epoch,
        "offline": cluster.offline_partition_count,
        "under_replicated": cluster.under_replicated_partition_count,
    }
    # An election ends before a request fails, so it needs no banner.
    problem = None if failure is None else wording.problem(quorum, quorum.names)
    return {
        **(heading if is_current else dict.fromkeys(heading)),
        "cluster_id": cluster.header.cluster_id or None,
        "problem": wording.sentence(problem) if problem else failure,
        "controllers": [_controller(row) for row in quorum.controllers],
        "notes": [wording.sentence(note) for note in wording.notes(quorum)],
        "brokers": _brokers(cluster.brokers, processes, is_current=is_current),
        "topic_count": None if report is None else cluster.topic_count,
        "topics": None if report is None else report.topics,
    }


def _controller(row: ControllerStatus) -> Json:
    return {
        **row.to_json(),
        "role_text": wording.role(row),
        "active": row.standing is Standing.ACTIVE,
    }


def _brokers(
    registered: Sequence[pb.Broker], processes: Mapping[str, str], *, is_current: bool
) -> list[Json]:
    if is_current:
        return [_broker(broker) for broker in registered]
    ids = {broker.broker_id for broker in registered}
    ids |= {int(name.removeprefix("broker-")) for name in processes if name.startswith("broker-")}
    return [
        {"id": node_id, "state": "unknown", "leads": None, "replicas": None}
        for node_id in sorted(ids)
    ]


def _broker(broker: pb.Broker) -> Json:
    state = (
        pb.BrokerState.Name(broker.state).removeprefix("BROKER_STATE_").lower().replace("_", " ")
    )
    return {
        "id": broker.broker_id,
        "state": state,
        "leads": broker.leader_count,
        "replicas": broker.replica_count,
    }
