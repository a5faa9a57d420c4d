"""Builds the DescribeQuorum response, which `klamm quorum describe` displays."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from controller.quorum.control_records import endpoint_to_wire, voter_to_wire
from controller.quorum.endpoint_directory import EndpointDirectory
from controller.quorum.wire.observers import Observer
from controller.quorum.wire.reachability import (
    Links,
    is_reachable_from_leader,
    reachable_controllers,
)
from controller.raft import membership
from controller.raft.events import Moment
from controller.raft.state import Leader, Learner, Progress, RaftState
from klamm.common.clock import Clock
from klamm.common.ids import NO_NODE, NodeId
from klamm.metadata.codec import features_to_proto
from klamm.metadata.features import supported
from klamm.quorum_status.reasons import NoVote
from klamm.v1 import quorum_pb2 as pb

LAG_MS_MAX = 3_000
"""A replica is reported as behind once it has not caught up with the leader for this long."""


def describe(
    state: RaftState,
    *,
    cluster_id: str,
    clock: Clock,
    observers: tuple[Observer, ...],
    endpoints: EndpointDirectory,
    no_vote: NoVote | None,
    resigned_brokers: Sequence[NodeId],
    failing_tasks: Sequence[str],
    unresponsive_brokers: Sequence[NodeId],
    stuck_brokers: Sequence[NodeId],
    clock_reports: Mapping[int, pb.ClockReport],
    links: Links,
) -> pb.DescribeQuorumResponse:
    """Describe the quorum as this controller sees it.

    Only the leader knows the progress of the other replicas.
    """
    role = state.role
    now_ms = clock.monotonic_ms()
    clock_offset_ms = clock.wall_ms() - now_ms
    progress: dict[NodeId, Progress] = {}
    learners = membership.learners(state, Moment(now_ms=now_ms, random=0.0))
    if isinstance(role, Leader):
        progress = {progress.node_id: progress for progress in role.progress}
    is_heard = partial(is_reachable_from_leader, state, links=links, now_ms=now_ms)
    response = pb.DescribeQuorumResponse(
        cluster_id=cluster_id,
        leader_id=state.leader,
        leader_epoch=state.epoch,
        high_watermark=state.high_watermark,
        current_voters=[
            _voter(
                state,
                voter.node_id,
                progress.get(voter.node_id),
                clock.wall_ms(),
                clock_offset_ms,
                is_heard,
            )
            for voter in state.voters.voters
        ],
        observers=[
            _learner(state, learner, endpoints, clock_offset_ms, is_heard) for learner in learners
        ]
        + [
            pb.ReplicaState(
                node_id=observer.key.node_id,
                directory_id=b""
                if observer.key.directory_id is None
                else observer.key.directory_id.bytes,
                log_end_offset=observer.end_offset,
                last_fetch_timestamp_ms=observer.fetched_wall_ms,
                last_caught_up_timestamp_ms=observer.caught_up_wall_ms,
                is_reader=True,
            )
            for observer in observers
        ],
        voters=[
            voter_to_wire(voter)
            for voter in state.voters.with_endpoints(state.config.voters).voters
        ],
        responder_id=state.config.me,
        responder_role=state.role_name,
        responder_voted_id=NO_NODE if state.voted_for is None else state.voted_for.node_id,
        responder_log_end_offset=state.log.end_offset,
        responder_recovering="" if state.recovering is None else state.recovering.reason,
        responder_no_vote=None if no_vote is None else no_vote.to_wire(),
        responder_hears={
            int(peer): heard for peer, heard in reachable_controllers(state, links, now_ms).items()
        },
        responder_features=features_to_proto(supported()),
        responder_resigned_broker_ids=resigned_brokers,
        responder_failing_tasks=failing_tasks,
        responder_unresponsive_broker_ids=unresponsive_brokers,
        responder_stuck_broker_ids=stuck_brokers,
        responder_clock_reports=clock_reports,
    )
    if isinstance(role, Leader):
        for replica in (*response.current_voters, *response.observers):
            is_late = clock.wall_ms() - replica.last_caught_up_timestamp_ms > LAG_MS_MAX
            if is_late and 0 <= replica.log_end_offset < state.high_watermark:
                replica.records_behind = state.high_watermark - replica.log_end_offset
    return response


def _learner(
    state: RaftState,
    learner: Learner,
    endpoints: EndpointDirectory,
    clock_offset_ms: int,
    is_heard: Callable[[Progress], bool],
) -> pb.ReplicaState:
    disk = learner.key.directory_id
    progress = learner.progress
    endpoint = dict(endpoints.find(learner.key.node_id)).get(learner.key)
    return pb.ReplicaState(
        node_id=learner.key.node_id,
        directory_id=b"" if disk is None else disk.bytes,
        log_end_offset=progress.end_offset,
        last_fetch_timestamp_ms=progress.fetched_ms + clock_offset_ms,
        last_caught_up_timestamp_ms=progress.caught_up_ms + clock_offset_ms
        if progress.caught_up_ms >= 0
        else -1,
        endpoint=None if endpoint is None else endpoint_to_wire(endpoint),
        is_removed=learner.key in state.voters.removed,
        is_heard=is_heard(progress),
    )


def _voter(
    state: RaftState,
    node_id: NodeId,
    progress: Progress | None,
    wall_ms: int,
    clock_offset_ms: int,
    is_heard: Callable[[Progress], bool],
) -> pb.ReplicaState:
    voter = state.voters.find(node_id)
    disk = None if voter is None else voter.directory_id
    replica = pb.ReplicaState(
        node_id=node_id,
        directory_id=b"" if disk is None else disk.bytes,
        log_end_offset=-1,
        last_fetch_timestamp_ms=-1,
        last_caught_up_timestamp_ms=-1,
    )
    if node_id == state.config.me:
        replica.log_end_offset = state.log.end_offset
        replica.recovering = state.recovering is not None
        if isinstance(state.role, Leader):
            replica.last_fetch_timestamp_ms = replica.last_caught_up_timestamp_ms = wall_ms
            replica.is_heard = True
    elif progress is not None and progress.has_fetched:
        replica.log_end_offset = progress.end_offset
        replica.recovering = progress.recovering
        replica.is_heard = is_heard(progress)
        replica.last_fetch_timestamp_ms = progress.fetched_ms + clock_offset_ms
        if progress.caught_up_ms >= 0:
            replica.last_caught_up_timestamp_ms = progress.caught_up_ms + clock_offset_ms
    return replica
