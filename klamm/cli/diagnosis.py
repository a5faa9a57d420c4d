"""Explains why the controllers do not respond, and what to do.

Controllers answer DescribeQuorum even without a leader. So if the majority is lost, the error
message can name the controllers that are left.
"""

import asyncio
import time
from collections.abc import Sequence
from itertools import combinations
from pathlib import Path
from typing import TYPE_CHECKING

from klamm.cli.network import Network
from klamm.common.errors import (
    NO_MAJORITY,
    CommandError,
    KlammError,
    NoMajorityError,
    UnreachableError,
    WrongClusterError,
)
from klamm.common.identity import Identity
from klamm.local_cluster.processes import cluster_file

if TYPE_CHECKING:
    from klamm.v1 import metadata_pb2 as pb

RESPONSE_TIMEOUT_S = 1.0
"""How long to wait for each controller."""

ELECTION_S = 2.0
"""How long `check_majority` waits for a leader before it asks why there is none."""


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
    answers, failures = await _ask_all(network, addresses)
    if not answers:
        # Some commands give up early if they know that local controllers are down or paused.
        within = f" within {timeout_s:g} s" if directory is None else ""
        why = f"No controller responded{within}: {'; '.join(failures)}."
        return UnreachableError(f"{why} {_advice(directory)}")
    latest = max(answers, key=lambda answer: answer.quorum.leader_epoch)
    leader = cluster_file.controller_label(latest.quorum.leader_id, directory)
    unasked = len(latest.quorum.voters) - len(addresses)
    if latest.quorum.leader_id < 0:
        return _no_leader(answers, directory, failures)
    if unasked > 0 and latest.quorum.leader_id not in {
        answer.header.responder_id for answer in answers
    }:
        return UnreachableError(
            f"The leader, {leader}, cannot be reached at its advertised address. Containers often "
            "advertise names that do not resolve outside their network: set --controller to the "
            "addresses of all controllers, HOST:PORT,…"
        )
    return UnreachableError(
        f"The leader, {leader}, did not respond within {timeout_s:g} s: it may be busy or paused. "
        "Try again, or increase --timeout."
    )


def _no_leader(
    answers: "Sequence[pb.MetadataServiceDescribeQuorumResponse]",
    directory: Path | None,
    failures: Sequence[str] = (),
) -> UnreachableError:
    latest = max(answers, key=lambda answer: answer.quorum.leader_epoch)
    voters = {voter.voter_id for voter in latest.quorum.voters}
    responding = sorted({answer.header.responder_id for answer in answers} & voters)
    answered = f"{_listed(responding, directory)} responded"
    advice = _quorum_advice(directory, has_begun=latest.quorum.leader_epoch > 0)
    if directory is None and failures:
        advice = f"The others: {'; '.join(failures)}. {advice}"
    is_majority = 2 * len(responding) > len(voters)
    # Outside a local cluster, the user may not have named all controllers.
    if latest.no_leader_reason and (is_majority or directory is None):
        return UnreachableError(_sentence(latest.no_leader_reason, directory))
    if is_majority or not voters:
        return UnreachableError(f"The quorum has no leader. {advice}")
    return NoMajorityError(
        f"The quorum has no majority: of its {len(voters)} voters, {answered}, but "
        f"{len(voters) // 2 + 1} are needed. {advice}"
    )


def _sentence(reason: str, directory: Path | None) -> str:
    """A controller's reason for knowing no leader, for a user. If too many controllers of a local
    cluster cannot be reached, their names and the commands that help replace its advice."""
    if directory is not None and reason.startswith(NO_MAJORITY):
        return f"The quorum has no majority. {_quorum_advice(directory)}"
    return f"{reason[0].upper()}{reason[1:]}."


async def check_majority(
    network: Network, addresses: Sequence[str], directory: Path | None, timeout_s: float
) -> None:
    """Wait for a leader that a majority confirms, but only until that is known to be missing.

    Raises:
        NoMajorityError: All controllers that respond say so, or too many local ones are paused.
        UnreachableError: There was no leader within `timeout_s` for another reason.
    """
    if network.why_no_leader is None:
        return
    deadline_s = time.monotonic() + timeout_s
    wait_s = ELECTION_S
    while (reason := await network.why_no_leader(addresses, wait_s)) is not None:
        if directory is None and not reason:  # The link may be too slow for that time.
            wait_s = max(ELECTION_S, min(2 * wait_s, deadline_s - time.monotonic()))
        controllers = () if directory is None else _controllers(directory)
        running = sum(controller.state == "running" for controller in controllers)
        if controllers and 2 * running <= len(controllers):
            reason = NO_MAJORITY
        if reason.startswith(NO_MAJORITY):
            raise NoMajorityError(_sentence(reason, directory))
        if time.monotonic() >= deadline_s:
            raise await explain(network, addresses, directory, timeout_s)


def check_brokers_not_down(directory: Path) -> None:
    """Fail at once if all brokers of a local cluster are down.

    Raises:
        UnreachableError: They are, and nobody has started one by hand.
    """
    brokers = cluster_file.read(directory).brokers
    if not brokers or any(broker.pid is not None for broker in brokers):
        return
    from klamm.admin_client.reachable import connection_error

    if not all(connection_error(broker.address) for broker in brokers):
        return
    if all(node.pid is None for node in _nodes(directory)):
        raise UnreachableError(_advice(directory))
    start = f"`klamm start {brokers[0].name} --dir {directory}`"
    raise UnreachableError(f"All brokers are down. Start them: {start}.")


async def check_not_down(network: Network, addresses: Sequence[str], directory: Path) -> None:
    """Fail at once if too many controllers of a local cluster are down.

    Raises:
        UnreachableError: There is no majority, and nobody has started the controllers elsewhere.
    """
    controllers = _controllers(directory)
    down = sum(controller.pid is None for controller in controllers)
    if not down or 2 * down < len(controllers):
        return
    answers, _ = await _ask_all(network, addresses)
    if not answers:
        raise UnreachableError(_advice(directory))
    if 2 * len(answers) <= len(
        addresses
    ):  # They may not have noticed yet that their leader is gone.
        raise _no_leader(answers, directory)


async def _ask_all(
    network: Network, addresses: Sequence[str]
) -> "tuple[list[pb.MetadataServiceDescribeQuorumResponse], list[str]]":
    """The responses of all controllers that respond, and what has happened at each other address.

    Raises:
        WrongClusterError: The addresses lead to different clusters.
    """
    outcomes = await asyncio.gather(*(_ask(network, address) for address in addresses))
    identities = {
        address: Identity(outcome.header.cluster_id, outcome.header.cluster_uid)
        for address, outcome in zip(addresses, outcomes, strict=True)
        if not isinstance(outcome, str)
    }
    if not all(one.matches(other) for one, other in combinations(identities.values(), 2)):
        seen = "; ".join(f"{address}: {identity}" for address, identity in identities.items())
        raise WrongClusterError(f"The addresses lead to different clusters: {seen}.")
    responses = [outcome for outcome in outcomes if not isinstance(outcome, str)]
    return responses, [outcome for outcome in outcomes if isinstance(outcome, str)]


async def _ask(network: Network, address: str) -> "pb.MetadataServiceDescribeQuorumResponse | str":
    """The response, or a phrase such as `localhost:9093: connection refused`."""
    controllers = network.connect((address,))
    try:
        async with asyncio.timeout(2 * RESPONSE_TIMEOUT_S):
            return await controllers.describe_quorum(timeout_ms=round(RESPONSE_TIMEOUT_S * 1_000))
    except TimeoutError:
        return f"{address}: timed out"
    except KlammError as error:
        _, is_named, problem = str(error).partition(address)
        return f"{address}{problem}" if is_named else f"{address}: {error}"
    finally:
        await controllers.close()


def _listed(ids: Sequence[int], directory: Path | None) -> str:
    names = (
        str(node_id) if directory is None else cluster_file.controller_label(node_id, directory)
        for node_id in ids
    )
    return f"{len(ids)} ({', '.join(names)})" if ids else "none"


def _advice(directory: Path | None) -> str:
    if directory is None:
        return (
            "Check that these are the addresses of running controllers. To connect to a broker, "
            "use --bootstrap-server. To wait longer, increase --timeout."
        )
    if all(node.pid is None for node in _nodes(directory)):
        return f"The cluster in {directory} is down. Start it with `klamm up --dir {directory}`."
    if all(controller.state != "running" for controller in _controllers(directory)):
        return _sentence(NO_MAJORITY, directory)
    return _quorum_advice(directory)


def _quorum_advice(directory: Path | None, *, has_begun: bool = True) -> str:
    lost = "If too many controllers are permanently lost, see `klamm quorum recover --help`."
    if not has_begun:
        lost = "A new cluster needs all of its controllers, and their host names must resolve."
    if directory is None:
        return f"Start the controllers that are down, or repair the way to them. {lost}"
    controllers = _controllers(directory)
    down = [controller.name for controller in controllers if controller.state == "down"]
    paused = [controller.name for controller in controllers if controller.state == "paused"]
    advice = []
    if cuts := _cuts(directory):
        heal = f"`klamm cut --heal --dir {directory}`"
        advice.append(f"The network is cut: {'; '.join(cuts)}. Heal it: {heal}.")
    if paused:
        resume = f"`klamm resume {paused[0]} --dir {directory}`"
        advice.append(f"Paused: {', '.join(paused)}. Resume them: {resume}.")
    if down:
        start = f"`klamm start {down[0]} --dir {directory}`"
        advice.append(f"Down: {', '.join(down)}. Start them: {start}. {lost}")
    return " ".join(advice) or f"The logs may show why: {directory / 'logs'}. {lost}"


def _cuts(directory: Path) -> list[str]:
    from klamm.local_cluster import lifecycle

    try:
        return [str(cut) for cut in lifecycle.current_cuts(directory)]
    except CommandError:
        return []


def _controllers(directory: Path) -> Sequence[cluster_file.RunningNode]:
    try:
        return cluster_file.read(directory).controllers
    except CommandError:
        return ()


def _nodes(directory: Path) -> Sequence[cluster_file.RunningNode]:
    try:
        return cluster_file.read(directory).nodes
    except CommandError:
        return ()
