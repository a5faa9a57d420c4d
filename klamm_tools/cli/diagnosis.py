"""Determines the quorum's state for a command, and gives advice if there is no leader."""

import shlex
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.common.errors import CommandError, NoMajorityError, UnreachableError
from klamm.common.formatting import join_names
from klamm.quorum_status import wording
from klamm.quorum_status.status import (
    ControllerState,
    Process,
    QuorumState,
    QuorumStatus,
    combine,
    electable,
)
from klamm.quorum_status.survey import SURVEY_TIMEOUT_MS
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.cli.network import Network
from klamm_tools.local_cluster.processes import cluster_file

if TYPE_CHECKING:
    from klamm.v1.quorum_pb2 import DescribeQuorumRequest

ELECTION_S = 2.0
"""How long `check_majority` waits for a leader before it asks why there is none."""

_RECOVERY_ADVICE = f"If too many controllers are permanently lost, {wording.SEE_RECOVER}."


async def quorum_status(
    controllers: ControllerApi,
    directory: Path | None,
    request: "DescribeQuorumRequest | None" = None,
) -> QuorumStatus:
    """Ask each controller about itself. `directory` is a local cluster's directory, or None.
    `request` selects what the descriptions include.

    Raises:
        WrongClusterError: The addresses lead to another cluster, or to different ones.
    """
    survey = await controllers.describe_controllers(SURVEY_TIMEOUT_MS, request)
    if directory is None and survey.views and survey.failures:
        with suppress(UnreachableError):
            await controllers.identify(SURVEY_TIMEOUT_MS)  # It compares the addresses.
    return combine(survey, cluster_file.local_controllers(directory))


async def _status_at(
    network: Network, addresses: Sequence[str], directory: Path | None
) -> QuorumStatus:
    controllers = network.connect(addresses)
    try:
        return await quorum_status(controllers, directory)
    finally:
        await controllers.close()


async def explain(
    network: Network, addresses: Sequence[str], directory: Path | None, timeout_s: float
) -> UnreachableError:
    """The error for a command whose timeout has expired.

    Args:
        network: Connects to controllers.
        addresses: The controllers that the command has tried.
        directory: Of a local cluster; else None.
        timeout_s: The timeout.

    Raises:
        WrongClusterError: The addresses lead to different clusters.
    """
    status = await _status_at(network, addresses, directory)
    leader = status.leader
    if leader is None:
        return error_of(status, directory)
    if leader.view is None and directory is None:
        return UnreachableError(
            f"The leader, {leader.name}, cannot be reached at its advertised address. Containers "
            "often advertise names that do not resolve outside their network: set --controller to "
            "the addresses of all controllers, HOST:PORT,…"
        )
    return UnreachableError(
        f"The request was not completed within {timeout_s:g} s. The quorum has a leader now, "
        f"{leader.name}. Try again, or increase --timeout."
    )


def error_of(status: QuorumStatus, directory: Path | None) -> UnreachableError:
    """The error for a quorum without a leader: its problem, and what to do."""
    if directory is not None and not status.survey.views and _is_all_down(directory):
        return _cluster_down(directory)
    problem = wording.sentence(wording.problem(status, status.name))
    advice = _advice(status) if directory is None else _local_advice(status, directory)
    if full := [voter.name for voter in status.voters if voter.has_full_disk]:
        advice = f"Free some disk space for {join_names(full)}. {advice}"
    kind = NoMajorityError if status.state is QuorumState.NO_MAJORITY else UnreachableError
    return kind(f"{problem} {advice}".rstrip())


def _advice(status: QuorumStatus) -> str:
    """Say what to do, or nothing if a controller's own reason already does."""
    match status.state:
        case QuorumState.NO_RESPONSE:
            return (
                "Check that these are the addresses of running controllers. To connect to a "
                "broker, use --bootstrap-server. To wait longer, increase --timeout."
            )
        case QuorumState.UNCONFIRMED_LEADER:
            return "An election may be under way. Try again, or increase --timeout."
        case QuorumState.NO_MAJORITY if _may_be_lost(status):
            return _RECOVERY_ADVICE
    return ""


def _may_be_lost(status: QuorumStatus) -> bool:
    """Whether the majority is missing, and lost disks may be a reason."""
    lost = (ControllerState.DOWN, ControllerState.NO_VOTE)
    suspects = (voter for voter in status.voters if voter.state in lost and not voter.has_full_disk)
    return not status.electable and any(suspects)


def _local_advice(status: QuorumStatus, directory: Path) -> str:
    """The commands that bring the controllers of a local cluster back."""

    def command(verb: str, state: ControllerState) -> str:
        names = [voter.name for voter in status.voters if voter.state is state]
        return _local_command(directory, verb, *names) if names else ""

    advice = []
    if status.local is not None and status.local.cuts:
        advice.append(f"To heal the network, run {_local_command(directory, 'cut', '--heal')}.")
    if resume := command("resume", ControllerState.PAUSED):
        advice.append(f"To resume the paused nodes, run {resume}.")
    if start := command("start", ControllerState.DOWN):
        advice.append(f"To start the stopped nodes, run {start}.")
    if _may_be_lost(status):
        advice.append(_RECOVERY_ADVICE)
    return " ".join(advice) or f"The logs may show why: {directory / 'logs'}."


async def check_majority(
    network: Network, addresses: Sequence[str], directory: Path | None, timeout_s: float
) -> None:
    """Wait for a leader that a majority confirms, but stop as soon as the majority is known to be
    missing.

    Raises:
        NoMajorityError: The quorum has no majority.
        UnreachableError: There was no leader within `timeout_s` for another reason.
    """
    deadline_s = time.monotonic() + timeout_s
    wait_s = ELECTION_S
    controllers = network.connect(addresses)
    try:
        while not await controllers.has_leader(round(wait_s * 1_000)):
            status = await quorum_status(controllers, directory)
            if status.state is QuorumState.LEADER:
                return
            if status.state is QuorumState.NO_MAJORITY or time.monotonic() >= deadline_s:
                raise error_of(status, directory)
            if status.state is not QuorumState.NO_LEADER:  # The link may be too slow for that time.
                wait_s = max(ELECTION_S, min(2 * wait_s, deadline_s - time.monotonic()))
    finally:
        await controllers.close()


def check_brokers_not_down(directory: Path) -> None:
    """Fail immediately if all of a local cluster's brokers are down.

    Raises:
        UnreachableError: They are, and nobody has started one by hand.
    """
    brokers = cluster_file.read(directory).brokers
    if not brokers or any(broker.pid is not None for broker in brokers):
        return
    from klamm_tools.admin_client.reachability import connection_error

    if not all(connection_error(broker.address) for broker in brokers):
        return
    if _is_all_down(directory):
        raise _cluster_down(directory)
    start = _local_command(directory, "start", brokers[0].name)
    raise UnreachableError(f"All brokers are down. To start one, run {start}.")


async def check_not_down(network: Network, addresses: Sequence[str], directory: Path) -> None:
    """Fail immediately if too many of a local cluster's controllers are down. Pauses and cuts do
    not count, because a user who has set a timeout may be waiting for them to end.

    Raises:
        UnreachableError: There is no majority, and nobody has started the controllers elsewhere.
    """
    controllers = cluster_file.read(directory).controllers
    down = [controller.name for controller in controllers if controller.state is Process.DOWN]
    if electable([controller.name for controller in controllers], down):
        return
    status = await _status_at(network, addresses, directory)
    if status.state is QuorumState.NO_MAJORITY:
        raise error_of(status, directory)


def _is_all_down(directory: Path) -> bool:
    with suppress(CommandError):
        return all(node.pid is None for node in cluster_file.read(directory).nodes)
    return True


def _cluster_down(directory: Path) -> UnreachableError:
    return UnreachableError(
        f"The cluster in {directory} is down. Start it with {_local_command(directory, 'up')}."
    )


def _local_command(directory: Path, *words: str) -> str:
    return f"`{shlex.join(['klamm', *words, '--dir', str(directory)])}`"
