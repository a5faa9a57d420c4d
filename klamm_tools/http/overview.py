"""Builds the console's health summary and node tables, marking any values that are unknown."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from klamm.quorum_status import wording
from klamm.quorum_status.status import ControllerState, ControllerStatus, QuorumState, QuorumStatus
from klamm.v1 import metadata_pb2 as pb
from klamm_tools.admin_client import health_wording
from klamm_tools.admin_client.clock_notes import clock_notes
from klamm_tools.admin_client.health import (
    assess,
    broker_state,
    stuck_brokers,
    unresponsive_brokers,
)

BROKERS_UNKNOWN = "Only an active controller tracks the brokers. They may still be serving clients."

Json = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Report:
    """The cluster as its leader has last described it."""

    cluster: pb.DescribeClusterResponse
    topics: list[Json]
    """See `grid.of_topics`."""
    described_topics: Sequence[pb.Topic] = ()
    """The topics from which that grid was built."""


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
    # An election ends before a request fails, so a short one needs no explanation.
    is_outage = failure is not None and leader is None
    notes = _outage_notes(quorum) if is_outage else health_wording.controller_notes(quorum)
    broker_notes = health_wording.cluster_notes(cluster, quorum) if is_current else []
    if is_outage:
        broker_notes = [BROKERS_UNKNOWN]
    topics = () if report is None else report.described_topics
    health = assess(quorum, cluster if is_current else None, topics)
    return {
        "verdict": health_wording.to_json(health, quorum),
        "leader": leader.name if leader is not None and is_current else None,
        "cluster_id": cluster.header.cluster_id or None,
        "problem": None if leader is None else failure,
        "controllers": [_controller(controller) for controller in quorum.controllers],
        "notes": [wording.sentence(note) for note in dict.fromkeys(notes)],
        "broker_notes": [*broker_notes, *clock_notes(quorum)],
        "brokers": _brokers(cluster, quorum, processes, is_current=is_current),
        "topic_count": None if report is None else cluster.topic_count,
        "topics": None if report is None else report.topics,
    }


def just_elected(quorum: QuorumStatus) -> QuorumStatus:
    """Reserve judgement on the controllers that respond, but do not follow the new leader yet.

    Controllers respond at different moments, so a healthy follower's report may be from before the
    election, and the leader's from before that follower's first fetch.
    """
    if quorum.leader is None:
        return quorum
    astray = (ControllerState.LEADERLESS, ControllerState.UNREACHABLE)
    controllers = tuple(
        replace(controller, state=ControllerState.UNCONFIRMED)
        if controller.view is not None and controller.state in astray
        else controller
        for controller in quorum.controllers
    )
    return replace(quorum, controllers=controllers)


def _outage_notes(quorum: QuorumStatus) -> list[str]:
    """Explain why there is no leader, without repeating the report on which that is based."""
    explainer = quorum.explainer
    explained = []
    if explainer is not None and quorum.state is QuorumState.NO_MAJORITY:
        explained.append(explainer.id)
    return [*wording.notes(quorum, explained=explained), wording.problem(quorum, quorum.name)]


def _controller(controller: ControllerStatus) -> Json:
    return {
        **controller.to_json(),
        "role_text": wording.role(controller),
        "active": controller.state is ControllerState.ACTIVE,
    }


def _brokers(
    cluster: pb.DescribeClusterResponse,
    quorum: QuorumStatus,
    processes: Mapping[str, str],
    *,
    is_current: bool,
) -> list[Json]:
    if is_current:
        unresponsive = unresponsive_brokers(quorum, cluster)
        stuck = stuck_brokers(quorum, cluster)
        return [_broker(broker, unresponsive, stuck) for broker in cluster.brokers]
    ids = {broker.broker_id for broker in cluster.brokers}
    ids |= {int(name.removeprefix("broker-")) for name in processes if name.startswith("broker-")}
    return [
        {"id": node_id, "state": "unknown", "leads": None, "replicas": None}
        for node_id in sorted(ids)
    ]


def _broker(broker: pb.Broker, unresponsive: set[int], stuck: set[int]) -> Json:
    state = broker_state(broker)
    if broker.broker_id in unresponsive:
        state = "unresponsive"
    elif broker.broker_id in stuck:
        state = "metadata stuck"
    return {
        "id": broker.broker_id,
        "state": state,
        "leads": broker.leader_count,
        "replicas": broker.replica_count,
    }
