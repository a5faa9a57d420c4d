"""Derives the quorum's state from the controllers' reports and any local process information.

The state is the first of these that applies:

    LEADER              some controller names a leader that a majority has just confirmed
    NO_MAJORITY         stopped processes, network cuts or lost votes rule out any majority
    NO_RESPONSE         no controller responds
    UNCONFIRMED_LEADER  a controller still names a leader, but no majority confirms it
    NO_MAJORITY         every responding controller reaches too few voters that can vote
    NO_LEADER           an election may still succeed, or something else is wrong (see `explainer`)
"""

from collections.abc import Collection, Container, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, StrEnum, auto
from typing import TYPE_CHECKING, Any

from klamm.config.listeners import format_address
from klamm.quorum_status.reasons import NoLeaderReason, NoVote, NoVoteReason
from klamm.quorum_status.survey import OwnView, Survey

if TYPE_CHECKING:  # Generated code takes a tenth of a second to import.
    from klamm.v1.quorum_pb2 import DescribeQuorumResponse, ReplicaState


class Process(StrEnum):
    """The state of a local node's process."""

    RUNNING = "running"
    PAUSED = "paused"
    DOWN = "down"


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalController:
    id: int
    name: str
    address: str
    process: Process


@dataclass(frozen=True, slots=True)
class LocalControllers:
    """What the owner of a local cluster knows without asking any node."""

    controllers: tuple[LocalController, ...]
    cut_links: frozenset[frozenset[str]] = frozenset()
    """The pairs of nodes, by name, that cannot reach each other."""
    cuts: tuple[str, ...] = ()
    """Descriptions of the network partitions that cut these links, for display."""
    removed: Mapping[int, str] = field(default_factory=dict)
    """The names of the controllers that were removed from the cluster and stopped, by id."""


class QuorumState(Enum):
    """The overall state of the quorum. The module docstring defines each value."""

    LEADER = auto()
    NO_MAJORITY = auto()
    NO_RESPONSE = auto()
    UNCONFIRMED_LEADER = auto()
    NO_LEADER = auto()


class ControllerState(StrEnum):
    """The state of one controller. The values are shown to users."""

    ACTIVE = "active"
    """The controller is the leader, as confirmed by a majority."""
    STANDBY = "standby"
    """The controller is a voter that fetches from the active controller."""
    NO_VOTE = "no vote"
    """The controller's id is in the voter set, but it cannot currently vote."""
    OBSERVER = "observer"
    """The controller is running, but is not in the voter set."""
    UNCONFIRMED = "unconfirmed"
    """The controller names a leader, possibly itself, but no majority confirmed one in time."""
    LEADERLESS = "leaderless"
    """The controller responds, but is not following an active controller."""
    UNREACHABLE = "unreachable"
    """The leader does not hear from the controller or, if none leads, it does not respond."""
    PAUSED = "paused"
    DOWN = "down"


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerStatus:
    id: int
    name: str
    address: str
    is_voter: bool
    """Whether the controller's id is in the voter set."""
    state: ControllerState
    view: OwnView | None
    """The controller's own report, or None if it did not respond."""
    no_vote: NoVote | None
    """Why the controller cannot vote, according to its own report or else the leader's."""

    @property
    def is_absent(self) -> bool:
        """Whether the controller is down, paused or unreachable."""
        return self.state in (
            ControllerState.DOWN,
            ControllerState.PAUSED,
            ControllerState.UNREACHABLE,
        )

    @property
    def has_full_disk(self) -> bool:
        return self.no_vote is not None and self.no_vote.reason is NoVoteReason.DISK_FULL

    def to_json(self) -> dict[str, Any]:
        """Return the status as JSON, where null means unknown and a node id of -1 means none."""
        description = None if self.view is None else self.view.description
        return {
            "name": self.name,
            "id": self.id,
            "address": self.address,
            "state": self.state,
            "role": None if description is None else description.responder_role,
            "epoch": None if description is None else description.leader_epoch,
            "voted_for": None if description is None else description.responder_voted_id,
            "leader_id": None if description is None else description.leader_id,
            "log_end_offset": None if description is None else description.responder_log_end_offset,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumStatus:
    state: QuorumState
    controllers: tuple[ControllerStatus, ...]
    """All voters, observers and local controllers, sorted by id."""
    epoch: int | None
    """The epoch of the leader; None unless the state is LEADER."""
    leader_description: "DescribeQuorumResponse | None"
    """The leader's view of the quorum. None if there is no leader or access was denied."""
    electable: tuple[str, ...]
    """The voters that could win an election, given the known outages, cuts and lost votes."""
    survey: Survey
    local: LocalControllers | None

    @property
    def leader(self) -> ControllerStatus | None:
        """The active controller, if the state is LEADER."""
        return next(
            (
                controller
                for controller in self.controllers
                if controller.state is ControllerState.ACTIVE
            ),
            None,
        )

    def name(self, node_id: int) -> str:
        """Return a controller's name, even if it has left the quorum; see `name_of`."""
        return name_of(node_id, self.local)

    @property
    def voters(self) -> tuple[ControllerStatus, ...]:
        return tuple(controller for controller in self.controllers if controller.is_voter)

    @property
    def healthy_count(self) -> int:
        """The number of voters that take part in commits."""
        return sum(
            voter.state in (ControllerState.ACTIVE, ControllerState.STANDBY)
            for voter in self.voters
        )

    @property
    def can_lose(self) -> int | None:
        """How many more voters can fail without losing the majority, or None if unknown.

        It is unknown without the leader's description, and until enough voters have fetched from a
        new leader.
        """
        spare_count = self.healthy_count - majority_of(len(self.voters))
        return None if self.leader_description is None or spare_count < 0 else spare_count

    @property
    def failing_tasks(self) -> tuple[str, ...]:
        """The names of the active controller's periodic tasks that keep failing."""
        description = self.leader_description
        return () if description is None else tuple(description.responder_failing_tasks)

    @property
    def resigned_brokers(self) -> tuple[int, ...]:
        """The ids of the brokers that the active controller skips in preferred elections."""
        description = self.leader_description
        return () if description is None else tuple(description.responder_resigned_broker_ids)

    @property
    def latest_view(self) -> OwnView | None:
        """The view with the latest epoch and the longest log."""
        return max(self.survey.views, key=_progress, default=None)

    @property
    def explainer(self) -> OwnView | None:
        """The controller whose report best explains why the quorum has no leader.

        A controller that cannot reach a majority is the last choice, because it may simply be
        partitioned while the others hold an election.
        """

        def rank(view: OwnView) -> tuple[bool, ...]:
            why = view.no_leader
            is_blocked = why is not None and why.reason is NoLeaderReason.BEHIND_BROKER
            has_no_vote = view.no_vote is not None
            return not is_blocked, _lacks_majority(view), not _has_log(view), has_no_vote

        leaderless = [view for view in self.survey.views if view.no_leader is not None]
        return min(leaderless, key=rank, default=None)


def majority_of(voter_count: int) -> int:
    return voter_count // 2 + 1


def electable(
    voters: Collection[str], missing: Container[str], cut_links: Container[frozenset[str]] = ()
) -> tuple[str, ...]:
    """Return the names of the voters that can reach a majority.

    Args:
        voters: All voters.
        missing: The voters that cannot vote, because they are down, paused or have lost their log.
        cut_links: The pairs of nodes that cannot reach each other.
    """
    present = [voter for voter in voters if voter not in missing]
    needed = majority_of(len(voters))
    return tuple(
        candidate
        for candidate in present
        if sum(frozenset((candidate, voter)) not in cut_links for voter in present) >= needed
    )


def combine(survey: Survey, local: LocalControllers | None = None) -> QuorumStatus:
    """Combine the controllers' reports into the state of the whole quorum.

    Args:
        survey: The controllers' reports. A response overrides a local process state of "down",
            because someone may have started the controller by hand.
        local: The state of the processes, if this is a local cluster.
    """
    # If two controllers report the same id, keep the one that can vote, which sorts last.
    views = {view.id: view for view in sorted(survey.views, key=lambda view: not view.no_vote)}
    processes = (
        {} if local is None else {controller.id: controller for controller in local.controllers}
    )
    stopped = {
        controller.id: controller.process
        for controller in processes.values()
        if controller.process is not Process.RUNNING and controller.id not in views
    }
    confirmations = [
        view for view in survey.views if view.is_confirmed and view.leader_id not in stopped
    ]
    confirmation = max(confirmations, key=_progress, default=None)
    description = None if confirmation is None else _leader_description(survey, confirmation)
    voters = _voters(survey, confirmation, processes.values())
    addresses = {
        **_observers(description, local),
        **voters,
        **{controller.id: controller.address for controller in processes.values()},
        **{view.id: view.address for view in views.values()},
    }
    if confirmation is not None and confirmation.leader_id is not None:
        # A leader that is being removed is not in the voter set.
        addresses.setdefault(confirmation.leader_id, "")
    controllers = []
    for node_id, address in sorted(addresses.items()):
        view = views.get(node_id)
        if node_id in stopped:
            state = ControllerState(stopped[node_id])
        else:
            state = _controller_state(
                node_id, view, confirmation, description, stopped, is_voter=node_id in voters
            )
        controllers.append(
            ControllerStatus(
                id=node_id,
                name=name_of(node_id, local),
                address=address,
                is_voter=node_id in voters,
                state=state,
                view=view,
                no_vote=None if node_id in stopped else _no_vote(node_id, view, description),
            )
        )
    voteless = _voteless(controllers, survey)
    candidates = _electable(controllers, voteless, local)
    return QuorumStatus(
        state=_quorum_state(
            survey, confirmation, voteless, is_electable=bool(candidates) or not voters
        ),
        controllers=tuple(controllers),
        epoch=None if confirmation is None else confirmation.epoch,
        leader_description=description,
        electable=candidates,
        survey=survey,
        local=local,
    )


def _quorum_state(
    survey: Survey, confirmation: OwnView | None, voteless: Collection[int], *, is_electable: bool
) -> QuorumState:
    if confirmation is not None:
        return QuorumState.LEADER
    if not is_electable:
        return QuorumState.NO_MAJORITY
    if not survey.views:
        return QuorumState.NO_RESPONSE
    if any(view.leader_id is not None for view in survey.views):
        return QuorumState.UNCONFIRMED_LEADER
    if all(_lacks_majority(view, voteless) for view in survey.views):
        return QuorumState.NO_MAJORITY
    return QuorumState.NO_LEADER


def _voteless(controllers: Iterable[ControllerStatus], survey: Survey) -> set[int]:
    """Return the ids of the running voters that cannot vote in the next election.

    Without a leader they cannot regain their votes, unless every log is empty, as in a new cluster.
    """
    knows_leader = any(view.leader_id is not None for view in survey.views)
    if knows_leader or not any(_has_log(view) for view in survey.views):
        return set()
    lost = (
        NoVoteReason.RECOVERING,
        NoVoteReason.NEW_DISK,
        NoVoteReason.JOINING,
        NoVoteReason.DISK_FULL,
    )
    return {
        controller.id
        for controller in controllers
        if controller.is_voter and controller.no_vote and controller.no_vote.reason in lost
    }


def _electable(
    controllers: Iterable[ControllerStatus],
    voteless: Container[int],
    local: LocalControllers | None,
) -> tuple[str, ...]:
    voters = [controller for controller in controllers if controller.is_voter]
    stopped = (ControllerState.PAUSED, ControllerState.DOWN)
    missing = [voter.name for voter in voters if voter.state in stopped or voter.id in voteless]
    return electable([voter.name for voter in voters], missing, local.cut_links if local else ())


def _voters(
    survey: Survey, confirmation: OwnView | None, local: Iterable[LocalController]
) -> Mapping[int, str]:
    """Return the voters' addresses by id, from the most up-to-date source available."""
    if confirmation is not None:
        own = (view for view in survey.views if view.id == confirmation.leader_id)
        return next(own, confirmation).voters
    informed = [view for view in survey.views if view.voters]
    if informed:
        return max(informed, key=_progress).voters
    return survey.last_known_voters or {controller.id: controller.address for controller in local}


def _observers(
    description: "DescribeQuorumResponse | None", local: LocalControllers | None
) -> dict[int, str]:
    """Return the observers' addresses by id, omitting local controllers that were just removed."""
    removed = {} if local is None else local.removed
    observers = observer_addresses(description)
    return {node_id: address for node_id, address in observers.items() if node_id not in removed}


def _leader_description(survey: Survey, confirmation: OwnView) -> "DescribeQuorumResponse | None":
    for description in (*(view.description for view in survey.views), survey.forwarded):
        if description is not None and (
            description.responder_id == description.leader_id == confirmation.leader_id
        ):
            return description
    return None


def _no_vote(
    node_id: int, view: OwnView | None, description: "DescribeQuorumResponse | None"
) -> NoVote | None:
    if view is not None and view.description is not None:
        return view.no_vote
    if description is None:
        return None
    is_voter = any(voter.node_id == node_id for voter in description.current_voters)
    voter = _heard_voters(description).get(node_id)
    if voter is not None:
        return NoVote(reason=NoVoteReason.RECOVERING) if voter.recovering else None
    observer = _heard_observers(description).get(node_id)
    if observer is None:
        return None
    if observer.is_removed:
        return NoVote(reason=NoVoteReason.REMOVED, is_id_taken=is_voter)
    return NoVote(reason=NoVoteReason.NEW_DISK if is_voter else NoVoteReason.OBSERVER)


def _controller_state(
    node_id: int,
    view: OwnView | None,
    confirmation: OwnView | None,
    description: "DescribeQuorumResponse | None",
    stopped: Container[int],
    *,
    is_voter: bool,
) -> ControllerState:
    """Classify one controller.

    Args:
        confirmation: A report that names a confirmed leader, if there is one.
        description: That leader's description of the quorum, if available.
        stopped: The ids of the local controllers that are down or paused.
    """
    if confirmation is not None and node_id == confirmation.leader_id:
        return ControllerState.ACTIVE
    if _no_vote(node_id, view, description) is not None:
        return ControllerState.NO_VOTE if is_voter else ControllerState.OBSERVER
    if view is not None and confirmation is None:
        # On an overloaded machine, a working leader may just be slow to get its confirmation.
        may_have_leader = view.leader_id is not None and view.leader_id not in stopped
        return ControllerState.UNCONFIRMED if may_have_leader else ControllerState.LEADERLESS
    if view is not None and confirmation is not None and view.leader_id != confirmation.leader_id:
        return ControllerState.LEADERLESS
    if view is not None and not is_voter:
        return ControllerState.OBSERVER
    if description is not None:
        return (
            ControllerState.STANDBY
            if node_id in _heard_voters(description)
            else ControllerState.UNREACHABLE
        )
    return ControllerState.UNREACHABLE if view is None else ControllerState.STANDBY


def name_of(node_id: int, local: LocalControllers | None) -> str:
    """Return a controller's display name, normally `controller-ID` as in the Compose file.

    A local cluster has its own names (`controller-1` has the id 101). To avoid confusion, a
    controller that joined it from elsewhere is called `controller ID`.
    """
    if local is None:
        return f"controller-{node_id}"
    names = {
        **local.removed,
        **{controller.id: controller.name for controller in local.controllers},
    }
    return names.get(node_id, f"controller {node_id}")


def _progress(view: OwnView) -> tuple[int, int]:
    log_end = 0 if view.description is None else view.description.responder_log_end_offset
    return view.epoch, log_end


def _lacks_majority(view: OwnView, voteless: Collection[int] = ()) -> bool:
    """Whether a controller reaches too few voters, not counting those whose ids are `voteless`."""
    why = view.no_leader
    if why is None:
        return False
    if why.reason is NoLeaderReason.ELECTING:
        return why.voter_count - len({*why.concerned, *voteless}) < majority_of(why.voter_count)
    return why.reason is NoLeaderReason.NO_MAJORITY


def _has_log(view: OwnView) -> bool:
    return view.no_leader is None or view.no_leader.has_log


def observer_addresses(description: "DescribeQuorumResponse | None") -> dict[int, str]:
    """Return the address (or "" if unknown) of each observer that the leader hears from, by id."""
    if description is None:
        return {}
    return {
        node_id: format_address(observer.endpoint.host, observer.endpoint.port)
        if observer.HasField("endpoint")
        else ""
        for node_id, observer in _heard_observers(description).items()
    }


def _heard_observers(description: "DescribeQuorumResponse") -> "dict[int, ReplicaState]":
    return {observer.node_id: observer for observer in description.observers if observer.is_heard}


def _heard_voters(description: "DescribeQuorumResponse") -> "dict[int, ReplicaState]":
    return {voter.node_id: voter for voter in description.current_voters if voter.is_heard}
