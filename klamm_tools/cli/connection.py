"""The options that select a cluster, and the connection through which commands reach it."""

import inspect
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import cached_property, partial, wraps
from typing import TYPE_CHECKING, Any, TypeVar

import typer

from klamm.config.security import LinkSecurity
from klamm.net import lookups
from klamm.quorum_status.status import QuorumState, QuorumStatus
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.cli import diagnosis, output, target
from klamm_tools.cli.network import Network, network_of
from klamm_tools.cli.options import (
    TIMEOUT_S,
    BootstrapOption,
    CommandConfigOption,
    ControllerOption,
    DirOption,
    TimeoutOption,
)
from klamm_tools.cli.target import FOREVER_S, WithoutMajority
from klamm_tools.terminal import ProgressLine, printable

if TYPE_CHECKING:
    from klamm_tools.admin_client.kafka_client import KafkaClient

T = TypeVar("T")

DISPLAY_TIMEOUT_S = 4.0
"""Longer than an election. Someone who asks for the state wants to be told if there is no
leader."""


@dataclass(frozen=True, kw_only=True)
class Connection:
    """The cluster that a command works with. Its fields are options: see `pass_connection`."""

    context: typer.Context
    directory: DirOption = None
    controller: ControllerOption = None
    bootstrap_server: BootstrapOption = None
    command_config: CommandConfigOption = None
    timeout_s: TimeoutOption = TIMEOUT_S

    @property
    def timeout_ms(self) -> int:
        return round(self.timeout_s * 1_000)

    @property
    def network(self) -> Network:
        return network_of(self.context)

    @property
    def without_majority(self) -> WithoutMajority:
        """A command waits for a majority only if the user has chosen its timeout."""
        return WithoutMajority.FAIL if self._has_default_timeout else WithoutMajority.WAIT

    @property
    def _has_default_timeout(self) -> bool:
        source = self.context.get_parameter_source("timeout_s")
        return source is None or source.name == "DEFAULT"

    @cached_property
    def target(self) -> target.Target:
        """The cluster's addresses. Raises the errors of `target.find`."""
        return target.find(
            self.directory, self.controller, self.bootstrap_server, self.command_config
        )

    def for_display(self) -> "Connection":
        """Return this connection with DISPLAY_TIMEOUT_S, unless the user has chosen a timeout, or
        the controllers are found through a broker, which limits its own wait for a leader."""
        if self.without_majority is WithoutMajority.WAIT or not self.target.controllers:
            return self
        return replace(self, timeout_s=DISPLAY_TIMEOUT_S)

    def call_controllers(
        self,
        work: Callable[[ControllerApi], Awaitable[T]],
        *,
        at_most_s: float | None = None,
        needs_majority: bool = True,
    ) -> T:
        """Send requests to the controllers, as `target.call_controllers` does."""
        return target.call_controllers(
            self.network,
            self.target,
            work,
            self.timeout_s,
            at_most_s=at_most_s,
            without_majority=self.without_majority if needs_majority else WithoutMajority.PROCEED,
        )

    def quorum_status(self) -> QuorumStatus:
        """The state of the quorum. If it has no leader but may elect one, this waits until the
        timeout. Raises the errors of `call_controllers` only if no controller's address can be
        used."""
        deadline_s = time.monotonic() + self.timeout_s

        async def work(controllers: ControllerApi) -> QuorumStatus:
            poll_status = partial(diagnosis.quorum_status, controllers, self.target.directory)
            status = await poll_status()
            has_waited = False
            while status.state is not QuorumState.LEADER and time.monotonic() < deadline_s:
                # Controllers that have just started say the same until they have connected.
                is_certain = has_waited or not status.electable
                is_hopeless = status.state is QuorumState.NO_MAJORITY and is_certain
                if is_hopeless and self.without_majority is WithoutMajority.FAIL:
                    break
                wait_s = min(diagnosis.ELECTION_S, deadline_s - time.monotonic())
                await controllers.has_leader(round(wait_s * 1_000))
                has_waited = True
                status = await poll_status()
            return status

        return self.call_controllers(work, at_most_s=FOREVER_S, needs_majority=False)

    def check_majority(self) -> None:
        """Call this before a change that does not use `call_controllers`; see
        `target.check_majority`."""
        target.check_majority(self.network, self.target, self.without_majority, self.timeout_s)

    def request(self, work: "Callable[[KafkaClient], Awaitable[T]]") -> T:
        """Send requests of Kafka's protocol. Raises the errors of `target.brokers` and
        `KafkaClient.run`."""
        brokers = target.brokers(self.network, self.target, self.timeout_s)

        from klamm_tools.admin_client.job import Job
        from klamm_tools.admin_client.kafka_client import KafkaClient

        job = Job(restarts_timeout=self._has_default_timeout, show=ProgressLine().show)
        try:
            return KafkaClient.run(
                brokers.servers,
                self.timeout_s,
                brokers.security,
                work,
                identity=brokers.identity,
                job=job,
            )
        finally:
            if job.unfinished:
                output.note(printable(job.unfinished))

    def for_librdkafka(self) -> tuple[str, LinkSecurity]:
        """The bootstrap servers and the security settings for a producer or consumer.
        Raises the errors of `target.brokers` and `Brokers.for_librdkafka`."""
        brokers = target.brokers(self.network, self.target, self.timeout_s)
        return lookups.run(brokers.for_librdkafka()), brokers.security


def pass_connection(command: Callable[..., None]) -> Callable[..., None]:
    """Give a command the options of a `Connection`, and pass it as the parameter `connection`.

    Typer reads the options from the signature. There, the fields of the connection replace the
    parameter, after the command's own options and before --output. A field keeps its default if the
    command has a parameter of the same name.
    """
    command_parameters = dict(inspect.signature(command).parameters)
    connection = command_parameters.pop("connection").annotation
    fields = {
        name: field
        for name, field in inspect.signature(connection).parameters.items()
        if name not in command_parameters
    }

    @wraps(command)
    def run(**values: Any) -> None:
        options = {name: values.pop(name) for name in fields}
        command(connection=connection(**options), **values)

    parameters = sorted(
        (
            field.replace(kind=field.KEYWORD_ONLY)
            for field in (*command_parameters.values(), *fields.values())
        ),
        key=lambda parameter: parameter.name == "format_",
    )
    run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    run.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return run
