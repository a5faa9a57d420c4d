"""Selects the cluster for a command, and sends requests to it.

--dir DIR            DIR/cluster.json            ╮
--controller H:P     these addresses             ├─▶ Target ─▶ controllers (gRPC)
--bootstrap-server   found through the brokers   │          └▶ bootstrap servers (Kafka)
no option            see `find_directory`        │
  if there is none   the controllers in the configuration of a container ╯
--command-config     security settings; a cluster of `klamm up --secure` has its own
"""

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import typer

from klamm.common.errors import (
    CommandError,
    HandshakeError,
    KlammError,
    NoMetadataError,
    UnreachableError,
)
from klamm.common.identity import Identity
from klamm.config.listeners import format_address, parse_bootstrap_servers
from klamm.config.security import PLAIN_TEXT, LinkSecurity
from klamm.net import lookups
from klamm_tools import COMMAND_CONFIG_VARIABLE
from klamm_tools.admin_client.controllers import ControllerApi, are_secured, bootstrap_servers_of
from klamm_tools.cli import diagnosis
from klamm_tools.cli.network import Network
from klamm_tools.local_cluster.processes import cluster_file, credentials, state

if TYPE_CHECKING:  # Kafka's messages take a moment to import.
    from klamm_tools.admin_client.same_cluster import Brokers

T = TypeVar("T")

NODE_ID = re.compile(r"[0-9]{1,10}")

FOREVER_S = 10.0**6
"""The timeout of commands that run until Ctrl-C."""

RANKING_TIMEOUT_MS = 2_000
"""How long to wait for the controllers to say which brokers are active."""


class WithoutMajority(Enum):
    """What a command does if the quorum has no majority."""

    FAIL = auto()
    """The command reports that within seconds."""
    WAIT = auto()
    """It waits until its timeout, unless too many controllers of a local cluster are down."""
    PROCEED = auto()
    """It needs no majority."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    controllers: tuple[str, ...] = ()
    """host:port; empty if the brokers know them."""
    bootstrap_servers: str = ""
    """host:port,…; empty if the controllers know them."""
    directory: Path | None = None
    """The directory of a local cluster of `klamm up`; else None."""
    security: LinkSecurity = PLAIN_TEXT
    """How to connect."""
    is_in_container: bool = False
    """Whether it is the cluster of the container in which the command runs."""

    def identity(self) -> Identity:
        """Return the identity that a local cluster's directory currently records. While that
        cluster is down, another one may be using its ports."""
        if self.directory is None:
            return Identity()
        return Identity(cluster_file.read(self.directory).cluster_id)

    def controller_id(self, option: str, text: str) -> int:
        """Return a controller's node.id, given its id or its name in `klamm status`. The number
        from the name is enough, unless another controller has that id. `controller-ID` is also
        accepted.

        Raises:
            typer.BadParameter: It is neither. The message has the controllers of a local cluster.
        """
        known: dict[str, int] = {}
        if (local := cluster_file.local_controllers(self.directory)) is not None:
            known = {controller.name: controller.id for controller in local.controllers}
            if text in local.removed.values():
                raise typer.BadParameter(
                    f"{option} names {text}, which was removed from the local cluster. To add a "
                    "new controller, run `klamm quorum add` without --id"
                )
        if text not in map(str, known.values()):
            text = f"controller-{text}" if f"controller-{text}" in known else text
        if text in known:
            return known[text]
        number = text.removeprefix("controller-")
        if known and number not in map(str, known.values()):
            number = text
        if NODE_ID.fullmatch(number) and int(number) < 2**31:
            return int(number)
        hint = ", ".join(f"{name} ({node_id})" for name, node_id in known.items())
        hint = f"; the known controllers are {hint}" if hint else ""
        raise typer.BadParameter(
            f"{option} must be a controller's node.id or name, got {text}{hint}"
        )


def find(
    directory: Path | None,
    controller: str | None,
    bootstrap_server: str | None,
    command_config: Path | None = None,
) -> Target:
    """The cluster that the options select.

    Raises:
        typer.BadParameter: There is more than one option, an address is invalid, or there is no
            option although several local clusters are running.
        UnreachableError: There is no such cluster.
        CommandError: `command_config` cannot be read.
    """
    target = _find(directory, controller, bootstrap_server)
    default = os.environ.get(COMMAND_CONFIG_VARIABLE)
    if command_config is None and default and target.directory is None:  # Or else it has its own.
        command_config = Path(default)
    return with_command_config(target, command_config)


def with_command_config(target: Target, command_config: Path | None) -> Target:
    """The same target with the security settings of a file.

    Raises:
        CommandError: The file cannot be read.
    """
    if command_config is None:
        return target
    return replace(target, security=credentials.read_client_security(command_config))


def _find(directory: Path | None, controller: str | None, bootstrap_server: str | None) -> Target:
    named = [option for option in (directory, controller, bootstrap_server) if option is not None]
    if len(named) > 1:
        raise typer.BadParameter(
            "--dir, --controller and --bootstrap-server are mutually exclusive"
        )
    if controller is not None:
        return Target(controllers=_addresses("--controller", controller))
    if bootstrap_server is not None:
        servers = _addresses("--bootstrap-server", bootstrap_server)
        return Target(bootstrap_servers=",".join(servers))
    if directory is None and state.last_directory() is None:
        from klamm_tools.cli import container

        if controllers := container.controllers(os.environ):
            return Target(controllers=controllers, is_in_container=True)
        raise UnreachableError(
            "No local cluster was found. Start one with `klamm up`, or select a cluster with "
            "--dir, --controller or --bootstrap-server."
        )
    return in_directory(find_directory(directory))


def find_directory(directory: Path | None) -> Path:
    """The given directory, or else that of the only running cluster. If no cluster is running, it
    is that of the cluster started last.

    Raises:
        typer.BadParameter: No directory is given, and several clusters are running.
        UnreachableError: There is no cluster.
    """
    if directory is not None:
        return directory.absolute()
    running = state.running_directories()
    if len(running) > 1:
        names = ", ".join(map(str, running))
        raise typer.BadParameter(
            f"{len(running)} clusters are running. Select one with --dir: {names}"
        )
    last_directory = state.last_directory()
    if last_directory is None:
        raise UnreachableError(
            "No local cluster was found. Start one with `klamm up`, or select one with --dir. For "
            "containers, use Docker's own commands, such as `docker kill` and `docker logs`."
        )
    return last_directory.absolute()


def in_directory(directory: Path) -> Target:
    """The cluster of DIR/cluster.json.

    Raises:
        UnreachableError: The directory has no cluster.
    """
    try:
        cluster = cluster_file.read(directory)
    except CommandError as error:
        raise UnreachableError(str(error)) from error
    return Target(
        controllers=tuple(controller.address for controller in cluster.controllers),
        bootstrap_servers=cluster.bootstrap_servers,
        directory=directory,
        security=credentials.client_security_in(directory),
    )


def call_controllers(
    network: Network,
    target: Target,
    work: Callable[[ControllerApi], Awaitable[T]],
    timeout_s: float,
    *,
    at_most_s: float | None = None,
    without_majority: WithoutMajority = WithoutMajority.WAIT,
) -> T:
    """Send requests to the cluster's controllers.

    Args:
        network: The network.
        target: The cluster.
        work: Sends the requests with a client of the controllers, and returns the result.
        timeout_s: The timeout of a single request.
        at_most_s: The timeout for everything; by default `timeout_s`.
        without_majority: What to do if the quorum has no majority.

    Raises:
        UnreachableError: No controller responds in time.
        WrongClusterError: The addresses lead to another cluster, or to different ones.
    """
    network = network.for_cluster(target.security, target.identity())
    addresses: Sequence[str] = target.controllers
    if not addresses:
        addresses, identity = network.find_controllers(target.bootstrap_servers, timeout_s)
        network = network.for_cluster(target.security, identity)
    # The client compares its addresses before its own changes, but most go through a broker.
    may_disagree = target.directory is None and len(target.controllers) > 1

    async def conversation() -> T:
        await _check_controllers(network, target, addresses, without_majority, timeout_s)
        controllers = network.connect(addresses)
        try:
            async with asyncio.timeout(
                (at_most_s or timeout_s) + 1
            ):  # The request's own error is more helpful.
                if may_disagree and without_majority is not WithoutMajority.PROCEED:
                    await controllers.identify(round(timeout_s * 1_000))
                return await work(controllers)
        except (TimeoutError, UnreachableError) as error:
            if isinstance(error, HandshakeError):
                raise  # The message says what to do.
            explained = await diagnosis.explain(network, addresses, target.directory, timeout_s)
            raise explained from None
        finally:
            await controllers.close()

    return network.run(conversation())


def check_majority(
    network: Network, target: Target, without_majority: WithoutMajority, timeout_s: float
) -> None:
    """Check the quorum before a change is sent. Afterwards, the command would have to wait for its
    timeout, and could not tell whether the change was made.

    Raises:
        UnreachableError: The quorum has no majority.
    """
    network = network.for_cluster(target.security, target.identity())
    if target.controllers:
        with suppress(HandshakeError):  # The user's settings may be valid only for brokers.
            network.run(
                _check_controllers(network, target, target.controllers, without_majority, timeout_s)
            )
    elif without_majority is WithoutMajority.FAIL and network.check_quorum is not None:
        lookups.run(network.check_quorum(target.bootstrap_servers))


async def _check_controllers(
    network: Network,
    target: Target,
    addresses: Sequence[str],
    without_majority: WithoutMajority,
    timeout_s: float,
) -> None:
    """Fail early instead of after a timeout."""
    if target.directory is None:
        if network.check_listening is not None:
            await network.check_listening(addresses)
        if network.check_controllers is not None:
            await network.check_controllers(addresses)
    elif without_majority is not WithoutMajority.PROCEED:
        await diagnosis.check_not_down(network, addresses, target.directory)
    if without_majority is WithoutMajority.FAIL:
        await diagnosis.check_majority(network, addresses, target.directory, timeout_s)


async def _check_brokers(network: Network, target: Target) -> None:
    """Fail early instead of after a timeout."""
    servers = target.bootstrap_servers.split(",")
    if target.directory is not None:
        diagnosis.check_brokers_not_down(target.directory)
    elif network.check_listening is not None:
        await network.check_listening(servers)
    if network.check_access is not None:
        await network.check_access(servers)


def brokers(
    network: Network, target: Target, timeout_s: float, *, may_be_empty: bool = False
) -> "Brokers":
    """Return the cluster's brokers, preferring active ones. If necessary, this asks any controller,
    except in a container whose own broker is running. With `may_be_empty`, it is not an error if
    that controller knows no brokers.

    Raises:
        UnreachableError: The cluster is down, or the security protocol is wrong.
        CommandError: The cluster refuses the user.
    """
    from klamm_tools.admin_client import same_cluster

    if target.bootstrap_servers:
        lookups.run(_check_brokers(network.for_cluster(target.security), target))
        servers = _active_first(network, target)
        return same_cluster.Brokers(
            servers, target.security, target.identity(), timeout_s=timeout_s
        )

    if target.is_in_container:
        from klamm_tools.cli import container

        if (container_broker := container.own_broker(target.security, timeout_s)) is not None:
            return container_broker

    from klamm.v1 import metadata_pb2 as pb

    timeout_ms = round(timeout_s * 1_000)

    async def work(consistency: pb.Consistency, controllers: ControllerApi) -> "Brokers":
        request = pb.ListBrokersRequest(consistency=consistency)
        try:
            listed = await controllers.list_brokers(request, timeout_ms=timeout_ms)
        except NoMetadataError:
            identity = await controllers.identify(timeout_ms)
            return same_cluster.Brokers("", target.security, identity, timeout_s=timeout_s)
        return same_cluster.Brokers(
            bootstrap_servers_of(listed.brokers, target.security.protocol),
            target.security,
            Identity(listed.header.cluster_id, listed.header.cluster_uid),
            timeout_s=timeout_s,
            are_secured=are_secured(listed.brokers),
        )

    local = pb.Consistency(level=pb.CONSISTENCY_LEVEL_LOCAL)
    result = call_controllers(network, target, partial(work, local), timeout_s)
    if may_be_empty:
        return result
    if not result.servers:  # A controller that has just started knows none until it has a leader.
        result = call_controllers(network, target, partial(work, pb.Consistency()), timeout_s)
    if not result.servers:
        raise UnreachableError("The cluster has no brokers yet.")
    return result


def _active_first(network: Network, target: Target) -> str:
    """Return the target's bootstrap servers, with a cut local cluster's active brokers first.

    A broker that is cut off from the controllers may still accept requests, which then time out.
    Clients skip brokers that are down or paused by themselves, so without a cut, the command saves
    the time of asking the controllers.
    """
    cluster = None if target.directory is None else cluster_file.read(target.directory)
    if cluster is None or not cluster.cuts:
        return target.bootstrap_servers

    from klamm.v1 import metadata_pb2 as pb

    network = network.for_cluster(target.security, target.identity())

    async def active_ids() -> set[int]:
        controllers = network.connect(target.controllers)
        try:
            listed = await controllers.list_brokers(pb.ListBrokersRequest(), RANKING_TIMEOUT_MS)
        except KlammError:  # Many requests to brokers work without a majority.
            return set()
        finally:
            await controllers.close()
        return {
            broker.broker_id for broker in listed.brokers if broker.state == pb.BROKER_STATE_ACTIVE
        }

    active = network.run(active_ids())
    ranked = sorted(cluster.brokers, key=lambda broker: broker.node_id not in active)
    return ",".join(broker.address for broker in ranked)


def _addresses(option: str, text: str) -> tuple[str, ...]:
    try:
        return tuple(format_address(*address) for address in parse_bootstrap_servers(text))
    except ValueError as error:
        raise typer.BadParameter(f"{option} {error}") from error
