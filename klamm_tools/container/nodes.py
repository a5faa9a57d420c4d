"""Runs a plan's nodes as child processes until SIGTERM.

This process cannot simply exec a node, because it is PID 1 in the container. Linux ignores SIGTERM
for PID 1 unless a handler is installed, and a node takes about a second to install its handler.
"""

import asyncio
import json
import os
import re
import secrets
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from klamm.common.errors import CommitUnknownError, KlammError, StartError
from klamm.config.broker import BrokerConfig
from klamm.config.controller import controller_listeners
from klamm.config.listeners import format_address, parse_voters
from klamm.config.node import bootstrap_servers
from klamm.config.settings import Problems, resolve
from klamm.config.sources import ConfigEntry
from klamm.node import cancel_and_wait, while_running
from klamm.telemetry.logs import logger
from klamm_tools import server
from klamm_tools.container import zookeeper_client
from klamm_tools.container.credentials import DEFAULT_PASSWORD, ScramUser
from klamm_tools.container.machine import broker_file, controllers_file, write_secret
from klamm_tools.container.membership import Response
from klamm_tools.container.own_password import wait_for_another_broker
from klamm_tools.container.plan import (
    NodePlan,
    UndecidedPlan,
    ZooKeeperPlan,
    node_environment,
    settings_for_cluster,
)
from klamm_tools.container.zookeeper_server import ZooKeeperServer

_log = logger(__name__)

FORMAT_TIMEOUT_S = 60
SCRAM_ITERATIONS = 4_096
SALT_BYTES = 16

_FORMAT_KEYS = re.compile(
    r"process\.roles|(node|broker)\.id|.*log\.dirs?|.*listeners|listener\.security\..*|controller\..*"
)
"""The keys that `kafka-storage format` needs."""


async def run(
    plan: NodePlan | ZooKeeperPlan | UndecidedPlan, environment: Mapping[str, str]
) -> int:
    """Returns the exit code.

    Raises:
        StartError: The message says what to change.
    """
    stop = server.stop_on_signals()
    if isinstance(plan, NodePlan):
        if plan.connect is not None:
            return await _run_broker(plan, stop, environment)
        if plan.password_file is not None:
            return await _run_single_node(plan, plan.password_file, stop, environment)
        return await _run_node(plan, plan.settings, stop, environment)
    zookeeper = plan.zookeeper if isinstance(plan, UndecidedPlan) else plan
    stand_in = ZooKeeperServer(zookeeper, partial(_has_topics, plan))
    async with AsyncExitStack() as stack:
        if isinstance(plan, UndecidedPlan):
            with suppress(StartError):  # A cluster of one node does not need that port.
                await stack.enter_async_context(stand_in.listening())
            code = await _run_node_until(plan.node, (stop, stand_in.cluster_requested), environment)
            if stop.is_set() or not stand_in.cluster_requested.is_set():
                return code
        else:
            await stack.enter_async_context(stand_in.listening())
        controllers = ",".join(member.controller for member in zookeeper.ensemble.members)
        stack.enter_context(_temporary_file(controllers_file(), controllers))
        return await stand_in.run(stop, environment)


async def _run_single_node(
    node: NodePlan, password_file: str, stop: asyncio.Event, environment: Mapping[str, str]
) -> int:
    """Run a node with a random password for brokers; see `own_password`."""
    is_not_single = asyncio.Event()

    async def watch() -> None:
        await wait_for_another_broker(BrokerConfig.from_sources(node.settings))
        is_not_single.set()

    watch_task = asyncio.create_task(watch())
    try:
        code = await _run_node_until(node, (stop, is_not_single), environment)
    finally:
        await cancel_and_wait((watch_task,))
    if stop.is_set() or not is_not_single.is_set():
        return code
    write_secret(password_file, DEFAULT_PASSWORD)
    _log.warning(
        "restarting with the default password for brokers, because there are several: set "
        "KAFKA_INTER_BROKER_PASSWORD on all of them"
    )
    return os.execv(sys.executable, sys.orig_argv)  # noqa: S606 - this very program


def _has_topics(plan: ZooKeeperPlan | UndecidedPlan) -> bool:
    """Whether the container's own broker has the directory of a partition."""
    return isinstance(plan, UndecidedPlan) and any(
        Path(plan.node.directory).glob("broker/*-[0-9]*/")
    )


async def _run_node_until(
    node: NodePlan, events: Sequence[asyncio.Event], environment: Mapping[str, str]
) -> int:
    stop_node = asyncio.Event()
    node_task = asyncio.create_task(_run_node(node, node.settings, stop_node, environment))
    await while_running((), asyncio.wait((node_task,)), *(event.wait() for event in events))
    stop_node.set()
    return await node_task


async def _run_broker(node: NodePlan, stop: asyncio.Event, environment: Mapping[str, str]) -> int:
    """A broker with zookeeper.connect."""
    assert node.connect is not None, "the caller has checked it"
    # A broker that cannot start must not begin a cluster.
    example = Response(cluster_id="example", broker_id=1)
    config = BrokerConfig.from_sources(settings_for_cluster(node, example, "localhost:1"))
    timeout_ms = config.initial_broker_registration_timeout_ms
    find_task = asyncio.create_task(
        zookeeper_client.find_cluster(node.connect, node.directory, timeout_ms)
    )
    await while_running((), stop.wait(), asyncio.wait((find_task,)))
    if stop.is_set():
        find_task.cancel()
        return 0
    response, address = find_task.result()
    watch_task = asyncio.create_task(
        zookeeper_client.watch_cluster(node.connect, response.cluster_id, node.directory)
    )
    watch_task.add_done_callback(lambda _: stop.set())
    code = await _run_node(node, settings_for_cluster(node, response, address), stop, environment)
    if watch_task.done():
        watch_task.result()
    await cancel_and_wait((watch_task,))
    return code


async def _run_node(
    node: NodePlan,
    settings: tuple[ConfigEntry, ...],
    stop: asyncio.Event,
    environment: Mapping[str, str],
) -> int:
    if node.format_arguments:
        await asyncio.to_thread(_format, node)
    commands = server.commands(settings)
    add_users = partial(_add_users, node.scram_users, settings) if node.scram_users else None
    controllers = describe_controllers(settings, has_controller="controller" in commands)
    with ExitStack() as files:
        files.enter_context(_temporary_file(controllers_file(), controllers))
        if "broker" in commands:
            broker = describe_broker(BrokerConfig.from_sources(settings))
            files.enter_context(_temporary_file(broker_file(), broker))
        return await server.run(commands, stop, node_environment(environment, settings), add_users)


def describe_controllers(settings: tuple[ConfigEntry, ...], *, has_controller: bool) -> str:
    """The content of `controllers_file`. A controller that has joined a quorum is included, because
    it may outlast all of its bootstrap servers."""
    resolved = resolve(settings, Problems())
    voters = parse_voters(resolved.members("controller.quorum.voters"))
    addresses = list(bootstrap_servers(resolved, voters, Problems()))
    if has_controller and not voters:
        _, advertised = controller_listeners(resolved, Problems())
        if advertised is not None:
            addresses.append(format_address(advertised.host or "localhost", advertised.port))
    return ",".join(dict.fromkeys(addresses))


def describe_broker(config: BrokerConfig) -> str:
    """The content of `broker_file`."""
    listeners = [
        {
            "address": format_address(listener.host or "localhost", listener.port),
            "security_protocol": listener.security_protocol,
        }
        for listener in config.advertised_listeners
    ]
    return json.dumps({"cluster_id": config.cluster_id, "listeners": listeners})


@contextmanager
def _temporary_file(file: Path, text: str) -> Iterator[None]:
    """Tell `docker exec CONTAINER klamm …` where the nodes are, if /tmp can be written."""
    with suppress(OSError):
        file.write_text(text)
    try:
        yield
    finally:
        with suppress(OSError):
            file.unlink()


def _format(node: NodePlan) -> None:
    """Run `kafka-storage format` with STORAGE_FORMAT_ARGS.

    Raises:
        StartError.
    """
    keys = {entry.key: entry.text for entry in node.settings}
    lines = (f"{key}={text}\n" for key, text in keys.items() if _FORMAT_KEYS.fullmatch(key))
    tool = (
        sys.executable,
        "-P",
        "-c",
        "from klamm_tools.kafka_cli.storage import main; main()",
        "format",
    )
    required_options = (
        "--config=/dev/stdin",
        f"--cluster-id={keys['cluster.id']}",
        "--ignore-formatted",
    )
    try:
        subprocess.run(  # noqa: S603 - the container's owner has written the arguments
            (*tool, *required_options, *node.format_arguments),
            input="".join(lines),
            capture_output=True,
            text=True,
            timeout=FORMAT_TIMEOUT_S,
            check=True,
        )
    except subprocess.CalledProcessError as error:
        why = (error.stdout + error.stderr).strip().rpartition("\n")[2]
        raise StartError(f"`kafka-storage format` rejected STORAGE_FORMAT_ARGS: {why}") from error
    except subprocess.TimeoutExpired as error:
        raise StartError(
            f"{node.directory} was not formatted within {FORMAT_TIMEOUT_S} s."
        ) from error


async def _add_users(users: Sequence[ScramUser], settings: tuple[ConfigEntry, ...]) -> None:
    """Give the controllers the users' credentials.

    Raises:
        StartError.
    """
    # Imported here, since few containers have such users, and gRPC takes 20 MB.
    from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_delay

    from klamm.controller_client.client import ControllerClient
    from klamm.metadata.access import ScramMechanism
    from klamm.rpc.transport import Transport
    from klamm.security import scram
    from klamm.v1 import admin_pb2

    config = BrokerConfig.from_sources(settings)
    transport = Transport(config.controller_tls)
    client = ControllerClient(
        config.controller_quorum_bootstrap_servers, transport=transport, is_node=True
    )
    timeout_ms = config.initial_broker_registration_timeout_ms
    # Every start of the container sets these passwords, so a repetition is like a restart.
    retrying = AsyncRetrying(
        retry=retry_if_exception_type(CommitUnknownError),
        stop=stop_after_delay(timeout_ms / 1_000),
        reraise=True,
    )
    try:
        # A request may name a user only once.
        for name in dict.fromkeys(user.mechanism for user in users):
            mechanism = ScramMechanism[name.replace("-", "_")]
            request = admin_pb2.AlterUserScramCredentialsRequest(request_id="KAFKA_CLIENT_USERS")
            for user in (user for user in users if user.mechanism == name):
                salt = secrets.token_bytes(SALT_BYTES)
                salted = scram.salted_password(mechanism, user.password, salt, SCRAM_ITERATIONS)
                credential = scram.credential(mechanism, salted, salt, SCRAM_ITERATIONS)
                request.credentials.add(
                    user=user.name,
                    mechanism=mechanism,
                    salt=salt,
                    stored_key=credential.stored_key,
                    server_key=credential.server_key,
                    iterations=SCRAM_ITERATIONS,
                )
            response: admin_pb2.AlterUserScramCredentialsResponse = await retrying(
                client.alter_user_scram_credentials, request, timeout_ms
            )
            for result in response.users:
                if result.error_code:
                    raise StartError(result.error_message)
    except KlammError as error:
        raise StartError(f"The users in KAFKA_CLIENT_USERS cannot be added: {error}") from error
    finally:
        await client.close()
