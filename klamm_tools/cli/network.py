"""The interfaces through which commands use the network, so that tests can substitute fakes.

Commands call `network_of(context)`. It returns the real implementation, or the test's from
`context.obj`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import typer

from klamm.common.identity import ANY_CLUSTER, Identity
from klamm.net import lookups
from klamm_tools.admin_client.controllers import ControllerApi

if TYPE_CHECKING:  # Generated code and gRPC take a tenth of a second to import.
    from klamm.config.security import LinkSecurity
    from klamm.controller_client.client import ControllerClient

Result = TypeVar("Result")


@dataclass(frozen=True, slots=True)
class Network:
    connect: Callable[[Sequence[str]], ControllerApi]
    """Creates a client of controllers from their addresses, host:port. Call it in an event loop."""
    find_controllers: Callable[[str, float], tuple[Sequence[str], Identity]]
    """Finds the controllers of brokers, and the identity of their cluster. Arguments: the brokers'
    addresses, and a timeout in seconds."""
    check_listening: "Callable[[Sequence[str]], Awaitable[None]] | None" = None
    """Raises UnreachableError if nothing listens at any of the addresses."""
    check_controllers: "Callable[[Sequence[str]], Awaitable[None]] | None" = None
    """Raises UnreachableError if these are addresses of brokers."""
    check_access: "Callable[[Sequence[str]], Awaitable[None]] | None" = None
    """Raises CommandError or UnreachableError if brokers refuse the security settings."""
    check_quorum: "Callable[[str], Coroutine[object, object, None]] | None" = None
    """Raises UnreachableError if these bootstrap servers find no active controller."""
    factory: "Callable[[LinkSecurity, Identity], Network] | None" = None
    """Creates the result of `for_cluster`. None in tests, where its arguments have no effect."""
    runner: asyncio.Runner | None = None
    """The command's event loop. gRPC prints a traceback if a cancelled call completes after its
    event loop was closed, so all calls share one. `network_of` sets it."""

    def run(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine that uses gRPC, and return its result."""
        return lookups.run(work) if self.runner is None else self.runner.run(work)

    def for_cluster(self, security: "LinkSecurity", expected: Identity = ANY_CLUSTER) -> "Network":
        """Return the same interface with these security settings, restricted to the `expected`
        cluster."""
        if self.factory is None:
            return self
        return replace(self.factory(security, expected), runner=self.runner)


def network_of(context: typer.Context) -> Network:
    """The interface for this invocation."""
    from klamm.config.security import PLAIN_TEXT

    network = context.obj if isinstance(context.obj, Network) else _real(PLAIN_TEXT)
    if network.runner is None:
        runner = lookups.runner()
        context.call_on_close(runner.close)
        network = replace(network, runner=runner)
        context.obj = network
    return network


def _real(security: "LinkSecurity", expected: Identity = ANY_CLUSTER) -> Network:
    return Network(
        connect=partial(_connect, security, expected),
        find_controllers=partial(_find_controllers, security),
        check_listening=_check_listening,
        check_controllers=_check_controllers if security.tls is None else None,
        check_access=partial(_check_access, security),
        check_quorum=partial(_check_quorum, security),
        factory=_real,
    )


def _connect(
    security: "LinkSecurity", expected: Identity, addresses: Sequence[str]
) -> "ControllerClient":
    from klamm.controller_client.client import ControllerClient
    from klamm.rpc.transport import Transport

    return ControllerClient(addresses, transport=Transport(security.tls), expected=expected)


async def _check_listening(addresses: Sequence[str]) -> None:
    from klamm_tools.admin_client.reachability import check_listening

    await check_listening(addresses)


async def _check_controllers(addresses: Sequence[str]) -> None:
    from klamm_tools.admin_client.reachability import check_controllers

    await check_controllers(addresses)


async def _check_access(security: "LinkSecurity", addresses: Sequence[str]) -> None:
    from klamm_tools.admin_client.reachability import check_access

    await check_access(security, addresses)


async def _check_quorum(security: "LinkSecurity", bootstrap_servers: str) -> None:
    from klamm_tools.admin_client.reachability import check_quorum

    await check_quorum(security, bootstrap_servers)


def _find_controllers(
    security: "LinkSecurity", bootstrap_servers: str, timeout_s: float
) -> tuple[Sequence[str], Identity]:
    from klamm_tools.admin_client.reachability import controllers_of

    return controllers_of(bootstrap_servers, timeout_s, security)
