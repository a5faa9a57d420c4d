"""The page's heading and its tables of nodes: what is so now, and what is unknown. Pure."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from klamm.admin_client import controller_states
from klamm.admin_client.controller_states import ControllerState
from klamm.common.errors import NO_MAJORITY, KlammError
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.quorum_pb2 import DescribeQuorumResponse

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Report:
    """The cluster as its leader has last described it."""

    cluster: pb.DescribeClusterResponse
    quorum: DescribeQuorumResponse
    topics: list[Json]
    """See `grid.of_topics`."""


def problem(error: KlammError) -> str:
    """The banner for a failed request, without the console's own timeout or gRPC's status."""
    text = str(error)
    if NO_MAJORITY in text:
        reason = text[text.index(NO_MAJORITY) :]
        return f"{reason[0].upper()}{reason[1:]}."
    if text.startswith("no controller answered"):
        return f"No controller answers: {text.partition(' ms: ')[2]}."
    return text


def describe(
    report: Report | None,
    states: Sequence[ControllerState],
    processes: Mapping[str, str],
    label: Callable[[int], str],
    *,
    has_failed: bool,
) -> Json:
    """The JSON for the page. If its `leader` is None, its `topics` are the last known ones.

    Args:
        report: None if no leader has responded yet.
        states: What the controllers say about themselves.
        processes: running, paused or down for each node of a local cluster.
        label: Returns the name of a controller.
        has_failed: Whether the latest request for a report has failed.
    """
    cluster = pb.DescribeClusterResponse() if report is None else report.cluster
    leader_id = cluster.header.leader_id
    has_resigned = any(
        state.id == leader_id
        and state.role != "leader"
        and state.epoch is not None
        and state.epoch >= cluster.header.epoch
        for state in states
    )
    is_running = processes.get(label(leader_id), "running") == "running"
    current = report if is_running and not has_failed and not has_resigned else None
    heading = {
        "leader": label(leader_id),
        "epoch": cluster.header.epoch,
        "offline": cluster.offline_partition_count,
        "under_replicated": cluster.under_replicated_partition_count,
    }
    return {
        **(heading if current else dict.fromkeys(heading)),
        "cluster_id": cluster.header.cluster_id or None,
        "controllers": [_controller(state, current, label) for state in states],
        "brokers": _brokers(cluster.brokers, processes, is_current=current is not None),
        "topic_count": None if report is None else cluster.topic_count,
        "topics": None if report is None else report.topics,
    }


def _controller(
    state: ControllerState, current: Report | None, label: Callable[[int], str]
) -> Json:
    if current is None:
        standing = controller_states.standing_without_leader(state)
    elif all(voter.node_id != state.id for voter in current.quorum.current_voters):
        standing = "not a voter"
    else:
        offline = controller_states.offline_voters(current.quorum)
        standing = controller_states.standing(state.id, current.cluster.header.leader_id, offline)
    return {
        **asdict(state),
        "name": label(state.id),
        "state": standing,
        "active": standing == "active",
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
