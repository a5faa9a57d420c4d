"""Combines what each controller says about itself, for commands and the web console.

No majority is needed for that, so the controllers may disagree: one that is cut off stays in its
epoch while the others elect a leader.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from klamm.admin_client.controllers import ControllerApi
from klamm.common.config.listeners import format_address

if TYPE_CHECKING:
    from klamm.v1 import quorum_pb2 as quorum

RESPONSE_TIMEOUT_MS = 1_500
"""How long to wait for a controller, before its state is shown as unknown."""

FETCH_AGE_MS_MAX = 3_000
"""Somewhat more than Kafka's controller.quorum.fetch.timeout.ms."""

Responses = Mapping[str, "quorum.DescribeQuorumResponse"]
"""The result of `ControllerApi.describe_controllers`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerState:
    """A controller's own state in Raft. None stands for unknown."""

    id: int
    address: str
    role: str | None = None
    epoch: int | None = None
    voted_for: int | None = None
    """-1 if it has not voted in its epoch."""
    leader_id: int | None = None
    """-1 if it knows no leader."""
    log_end_offset: int | None = None


def combine(responses: Responses, expected: Mapping[int, str]) -> list[ControllerState]:
    """The states of all voters, responders and `expected` controllers, sorted by id.

    `expected` has addresses by id, which are known even if no controller responds.
    """
    addresses = {
        voter.voter_id: format_address(voter.endpoint.host, voter.endpoint.port)
        for voter in (latest(responses).voters if responses else ())
    }
    states = {
        node_id: ControllerState(id=node_id, address=address)
        for node_id, address in {**addresses, **expected}.items()
    }
    for address, response in responses.items():
        state = ControllerState(
            id=response.responder_id,
            address=address,
            role=response.responder_role,
            epoch=response.leader_epoch,
            voted_for=response.responder_voted_id,
            leader_id=response.leader_id,
            log_end_offset=response.responder_log_end_offset,
        )
        if state.id not in addresses and state.role == "follower":
            state = replace(state, role="observer")
        states[state.id] = state
    return [states[node_id] for node_id in sorted(states)]


def latest(responses: Responses) -> "quorum.DescribeQuorumResponse":
    """The response with the latest epoch and the longest log. There must be at least one."""
    return max(
        responses.values(),
        key=lambda response: (response.leader_epoch, response.responder_log_end_offset),
    )


def of_confirmed_leader(responses: Responses) -> "quorum.DescribeQuorumResponse | None":
    """The response of the leader that a majority of the voters names; None if there is none. A
    leader that is cut off still names itself for a moment."""
    for leader in responses.values():
        voters = {voter.voter_id for voter in leader.voters}
        supporters = {
            response.responder_id
            for response in responses.values()
            if response.leader_id == leader.responder_id
            and response.leader_epoch == leader.leader_epoch
        }
        if leader.responder_id in supporters and 2 * len(supporters & voters) > len(voters):
            return leader
    return None


async def describe_by(
    controllers: ControllerApi, leader_id: int, timeout_ms: int
) -> "quorum.DescribeQuorumResponse":
    """The quorum as this leader sees it, even if the first controller asked is cut off from it. If
    the leader is lost meanwhile, the result is that controller's view.

    Raises:
        UnreachableError: No controller responds.
    """
    described = (await controllers.describe_quorum(timeout_ms=timeout_ms)).quorum
    if described.responder_id == leader_id:
        return described
    responses = await controllers.describe_controllers(RESPONSE_TIMEOUT_MS)
    return of_confirmed_leader(responses) or described


def standing(node_id: int, leader_id: int, offline: set[int]) -> str:
    """A voter's state in a word, as the leader sees it. `offline` is from `offline_voters`."""
    if node_id == leader_id:
        return "active"
    return "offline" if node_id in offline else "standby"


def standing_without_leader(state: ControllerState) -> str:
    """A controller's state in a word, if no leader was found."""
    return "unreachable" if state.role is None else "leaderless"


def offline_voters(answer: "quorum.DescribeQuorumResponse") -> set[int]:
    """The ids of voters from which the leader has no recent fetch."""
    leader = leading_replica(answer)
    if leader is None:
        return set()
    oldest_ms = leader.last_fetch_timestamp_ms - FETCH_AGE_MS_MAX
    voters = answer.current_voters
    return {voter.node_id for voter in voters if voter.last_fetch_timestamp_ms < oldest_ms}


def records_behind(
    response: "quorum.DescribeQuorumResponse", replicas: "Iterable[quorum.ReplicaState]"
) -> dict[int, int]:
    """For each of `replicas` that has not recently caught up with the leader, the number of
    committed records that it lacks, by node id. One that has never fetched is left out."""
    leader = leading_replica(response)
    if leader is None:
        return {}
    oldest_ms = leader.last_fetch_timestamp_ms - FETCH_AGE_MS_MAX
    return {
        replica.node_id: response.high_watermark - replica.log_end_offset
        for replica in replicas
        if 0 <= replica.log_end_offset < response.high_watermark
        and replica.last_caught_up_timestamp_ms < oldest_ms
    }


def leading_replica(answer: "quorum.DescribeQuorumResponse") -> "quorum.ReplicaState | None":
    """The leader among the voters; None if there is none."""
    voters = answer.current_voters
    return next((voter for voter in voters if voter.node_id == answer.leader_id), None)
