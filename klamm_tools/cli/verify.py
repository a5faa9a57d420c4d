"""`klamm verify`: its options, its setup and cleanup, and its exit status."""

import asyncio
import secrets
import sys
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from klamm.common.errors import CommandError, KlammError, UnreachableError
from klamm.common.formatting import format_count, join_names
from klamm.net import lookups
from klamm.quorum_status.status import name_of
from klamm_tools.admin_client.controllers import ControllerApi
from klamm_tools.cli import diagnosis, output
from klamm_tools.cli.connection import Connection, pass_connection
from klamm_tools.cli.options import Output, OutputOption
from klamm_tools.local_cluster.processes import cluster_file
from klamm_tools.terminal import printable
from klamm_tools.verify import access, report
from klamm_tools.verify.metadata_history import NotChecked
from klamm_tools.verify.verdict import Acks, Verdict

if TYPE_CHECKING:  # Kafka's messages take a moment to import.
    from klamm_tools.verify.check import Options
    from klamm_tools.verify.metadata_check import MetadataCheck
    from klamm_tools.verify.topic import Topic

TOPIC_PREFIX = "klamm-verify-"

SEND_INTERVAL_S = 0.04
"""About 150 records per second in six partitions, so that two cores have room for a failover."""

DURATION_S = 3_600
"""The topic deletes nothing, so a check that somebody has forgotten must not run forever."""

EXIT_STATUS = {Verdict.PASSED: 0, Verdict.FAILED: 4, Verdict.INCONCLUSIVE: 5}
"""Statuses 1 to 3 keep their usual meanings, so a script cannot mistake a typo for data loss."""

_COLOURS = {Verdict.PASSED: "green", Verdict.FAILED: "red", Verdict.INCONCLUSIVE: "yellow"}


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    app.command("verify")(verify)


@pass_connection
def verify(
    connection: Connection,
    duration_s: Annotated[
        float,
        typer.Option(
            "--duration",
            min=0.1,
            help="Send records for this many seconds, or until Ctrl-C.",
        ),
    ] = DURATION_S,
    acks: Annotated[
        Acks,
        typer.Option("--acks", help="The acknowledgements to wait for. `all` uses idempotence."),
    ] = Acks.ALL,
    recovery_timeout_s: Annotated[
        float,
        typer.Option(
            "--recovery-timeout",
            min=5,
            help="How many seconds to wait at the end for the cluster to recover.",
        ),
    ] = 60,
    format_: OutputOption = Output.TABLE,
) -> None:
    """Check that no record or metadata is lost while you kill, pause or disconnect nodes.

    This command produces and consumes numbered records in a new topic, makes numbered changes to
    that topic's configs, and reports every interruption. At the end, it rereads every in-sync
    replica. It looks for lost, duplicated and reordered records, damaged copies, lost changes and
    stale reads. It deletes the topic only if the check passed. Against Apache Kafka, it checks only
    the records.

    Exit status: 0 passed, 4 failed, 5 inconclusive; 1, 2 or 3 if the check could not start.

    \b
    klamm verify
    klamm verify --duration 60 -o json
    klamm verify --acks 1 --bootstrap-server localhost:9092
    """
    from klamm_tools.verify.check import Options

    topic = _create_topic(connection)
    options = Options(
        acks=acks, send_interval_s=SEND_INTERVAL_S, recovery_timeout_s=recovery_timeout_s
    )
    name_controller = partial(_controller_name, connection.target.directory)
    result = connection.network.run(_run(connection, topic, options, duration_s, name_controller))
    with output.tolerating_closed(sys.stdout):
        _write_report(result, format_, name_controller)
    with output.tolerating_closed(sys.stderr):
        if result.verdict is Verdict.PASSED:
            _delete_topic(topic, connection.timeout_s)
        elif not result.is_topic_lost:
            output.note(f"Not deleting topic {topic.name}, so that you can inspect it.")
    raise typer.Exit(EXIT_STATUS[result.verdict])


def _write_report(
    result: report.Report, format_: Output, name_controller: Callable[[int], str]
) -> None:
    if format_ is Output.JSON:
        output.write_json(report.as_json(result))
    else:
        *details, verdict = map(printable, report.summary(result, name_controller))
        typer.echo("\n".join(details))
        typer.secho(verdict, fg=_COLOURS[result.verdict], bold=True)


def _create_topic(connection: Connection) -> "Topic":
    from klamm_tools.verify.topic import create_topic

    connection.check_majority()
    _, security = connection.for_librdkafka()  # This rejects brokers of another cluster.
    name = f"{TOPIC_PREFIX}{datetime.now(UTC):%Y%m%d-%H%M%S}-{secrets.token_hex(2)}"
    topic = connection.request(partial(create_topic, name=name, security=security))
    shape = f"{topic.partitions} partitions, {format_count(topic.replication_factor, 'replica')}"
    if topic.min_insync_replicas is not None:
        shape += f", min.insync.replicas={topic.min_insync_replicas}"
    output.note(f"Created topic {name}: {shape}.")
    return topic


async def _run(
    connection: Connection,
    topic: "Topic",
    options: "Options",
    duration_s: float,
    name_controller: Callable[[int], str],
) -> report.Report:
    from klamm_tools.cli.verify_session import Session
    from klamm_tools.verify.check import Check

    async with AsyncExitStack() as cleanup:
        try:
            controllers, metadata = await _connect_to_controllers(connection, topic, cleanup)
        except KlammError as error:
            output.note(
                printable(f"Metadata will not be checked, nor quorum outages timed. {error}")
            )
            controllers = None
            metadata = NotChecked(str(error).rstrip("."))
        check = Check(topic, options, controllers, metadata)
        session = Session(check, duration_s, name_controller, start_timeout_s=connection.timeout_s)
        return await session.run()


def _controller_name(directory: Path | None, controller_id: int) -> str:
    """Look the name up each time, because controllers can be added while the check runs."""
    try:
        return name_of(controller_id, cluster_file.local_controllers(directory))
    except CommandError:  # The local cluster has been deleted, which must not cost the report.
        return f"controller {controller_id}"


async def _connect_to_controllers(
    connection: Connection, topic: "Topic", cleanup: AsyncExitStack
) -> "tuple[ControllerApi, MetadataCheck | NotChecked]":
    """Return a client that has just completed a linearizable read, and the check of the metadata.

    Raises:
        KlammError: The controllers cannot be reached, reject the user, or are not Klamm's.
    """
    from klamm_tools.verify import quorum_probe

    brokers = topic.brokers
    if not brokers.identity.cluster_uid:  # Apache Kafka has none.
        raise UnreachableError("The cluster has no Klamm controllers.")
    network = connection.network.for_cluster(brokers.security, brokers.identity)

    async def find() -> Sequence[str]:
        find_controllers = partial(network.find_controllers, brokers.servers, connection.timeout_s)
        addresses, _ = await asyncio.wrap_future(lookups.in_thread(find_controllers))
        return addresses

    timeout_s = connection.timeout_s
    on_wait = partial(_note_wait, timeout_s)
    addresses: Sequence[str] = connection.target.controllers
    if not addresses:
        addresses = await access.retry_through_failover(find, timeout_s, on_wait)
    controllers = network.connect(addresses)
    cleanup.push_async_callback(controllers.close)
    read = partial(quorum_probe.read, controllers, topic.name, connection.timeout_ms)
    await access.retry_through_failover(read, timeout_s, on_wait)
    metadata = await _metadata_check(topic, addresses, cleanup)
    note_once = cache(output.note)

    async def check_access() -> None:
        status = await diagnosis.quorum_status(controllers, connection.target.directory)
        if unreachable := [voter.name for voter in status.voters if voter.view is None]:
            note_once(
                f"Cannot reach {join_names(unreachable)}, so the quorum may seem to be down when "
                "it is not. For containers, pass the published ports of all controllers to "
                "--controller."
            )
        if status.leader is not None and status.leader.view is None:
            raise UnreachableError("The active controller cannot be reached.")
        await metadata.check_access(connection.timeout_ms)

    try:
        await access.retry_through_failover(check_access, timeout_s, on_wait)
    except KlammError as error:
        output.note(printable(f"Metadata will not be checked. {error}"))
        return controllers, NotChecked(str(error).rstrip("."))
    return controllers, metadata


def _note_wait(timeout_s: float, error: KlammError) -> None:
    output.note(printable(f"Waiting for the controllers, for up to {timeout_s:g} s. {error}"))


async def _metadata_check(
    topic: "Topic", addresses: Sequence[str], cleanup: AsyncExitStack
) -> "MetadataCheck":
    from klamm.controller_client.client import ControllerClient
    from klamm.rpc.transport import Transport
    from klamm_tools.verify.metadata_check import MetadataCheck

    transport = Transport(topic.brokers.security.tls)
    client = ControllerClient(addresses, transport=transport, expected=topic.brokers.identity)
    return MetadataCheck(topic, await cleanup.enter_async_context(client))


def _delete_topic(topic: "Topic", timeout_s: float) -> None:
    from klamm_tools.admin_client import topics
    from klamm_tools.admin_client.kafka_client import KafkaClient

    brokers = topic.brokers
    delete = partial(topics.delete, topics=[topic.name])
    try:
        KafkaClient.run(
            brokers.servers, timeout_s, brokers.security, delete, identity=brokers.identity
        )
    except KlammError as error:
        output.note(
            printable(f"Topic {topic.name} may still exist, so delete it yourself. {error}")
        )
