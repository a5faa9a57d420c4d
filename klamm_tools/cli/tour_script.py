"""The steps of `klamm tour`.

The tour starts a cluster, kills and freezes its leaders, kills a majority of its controllers, and
then checks that no records were lost.
"""

import asyncio
import shlex
import shutil
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path

from rich.console import Console
from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_delay

from klamm.common.clock import SystemClock
from klamm.common.errors import (
    CommandError,
    CommitUnknownError,
    NotControllerError,
    UnreachableError,
)
from klamm.controller_client.client import ControllerClient
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import records_pb2 as records
from klamm_tools.admin_client.kafka_client import KafkaClient
from klamm_tools.cli import output
from klamm_tools.cli.tour_group import GROUP, MEMBERS, ConsumerGroup
from klamm_tools.local_cluster import lifecycle, nodes, status
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes import state
from klamm_tools.local_cluster.processes.cluster import LocalCluster
from klamm_tools.local_cluster.processes.layout import controller_name
from klamm_tools.local_cluster.supervisor import Supervisor
from klamm_tools.verify import report
from klamm_tools.verify.check import Check, Options
from klamm_tools.verify.topic import Topic, create_topic
from klamm_tools.verify.verdict import Acks, PartitionResult, Verdict

TOPIC = "orders"
REFUSED_TOPIC = "invoices"

STEP_TIMEOUT_S = 300.0
STEP_TIMEOUT_MS = round(STEP_TIMEOUT_S * 1_000)
"""The deadline for every request and wait. It only ends a tour that is stuck, so it is generous."""

REFUSED_TIMEOUT_MS = 1_000
"""How long a client looks for an active controller while there cannot be one."""

RECORDS_BETWEEN_FAULTS = 400
POLL_S = 0.005

TRAFFIC = Options(acks=Acks.ALL, send_interval_s=0.015, recovery_timeout_s=STEP_TIMEOUT_S)
"""About 400 records per second. With more, two cores are saturated, and failovers take longer."""


class Tour:
    """The demonstration with one cluster."""

    def __init__(self, request: lifecycle.Request, *, leave: bool) -> None:
        self._request = request
        self._leave = leave
        self._console = Console(highlight=False)
        self._clock = SystemClock()

    def run(self) -> None:
        """Run the tour. Returns on Ctrl-C, or after the tour with `leave`.

        Raises:
            CommandError: The cluster did not start, or has lost records.
            TimeoutError: A step took too long.
        """
        asyncio.run(self._run())

    async def _run(self) -> None:
        began_ms = self._clock.monotonic_ms()
        cluster = LocalCluster.open(
            self._request.directory,
            base_port=self._request.base_port,
            overrides=self._request.overrides,
        )
        supervisor = Supervisor(cluster)

        async def on_up() -> None:
            state.remember(self._request.directory)
            took_ms = self._clock.monotonic_ms() - began_ms
            self._print(f"3 controllers and 3 brokers started in {took_ms:,} ms.")
            await self._run_steps(supervisor.harness)
            if self._leave:
                supervisor.stop()
            else:
                self._show_commands(cluster)

        self._console.print("[bold]Klamm[/bold]: starting three controllers and three brokers …")
        await supervisor.run(lambda _: None, on_up)
        self._console.print("The cluster is down.")

    async def _run_steps(self, harness: Harness) -> None:
        topic = await self._create_topic(harness)
        check = Check(topic, TRAFFIC)
        group = ConsumerGroup(topic)
        async with AsyncExitStack() as cleanup:
            controllers = await cleanup.enter_async_context(harness.client())
            group.start()
            cleanup.push_async_callback(asyncio.to_thread, group.stop)
            checking = asyncio.create_task(check.run())
            cleanup.push_async_callback(asyncio.wait, [checking])
            cleanup.callback(checking.cancel)

            await self._until_writable(check)
            await self._until(group.is_balanced, "the consumers to join their group")
            self._print(
                f"Producers (acks=all, idempotent) and a group of {MEMBERS} consumers are "
                f"running: {check.acknowledged_count:,} records acknowledged."
            )
            self._show_group(group)
            await self._show_leaders(controllers)
            dead_controller = await self._kill_controller(harness, controllers)
            await self._wait_for_more_records(check)
            dead_broker = await self._lose_broker(harness, controllers, check, freeze=False)
            await self._wait_for_more_records(check)
            self._show_group(group)
            await self._bring_back(harness, (dead_controller, dead_broker))
            await self._wait_for_more_records(check)
            frozen_broker = await self._lose_broker(harness, controllers, check, freeze=True)
            await self._bring_back(harness, (frozen_broker,))
            await self._wait_for_more_records(check)
            await self._lose_majority(harness, controllers, check)
            check.stop.set()
            await checking
            await self._show_verdict(check, group)

    async def _create_topic(self, harness: Harness) -> Topic:
        began_ms = self._clock.monotonic_ms()
        create = partial(create_topic, name=TOPIC, security=harness.security)
        servers = harness.local.bootstrap_servers
        topic = await KafkaClient.call(servers, STEP_TIMEOUT_S, harness.security, create)
        self._print(
            f"Topic {TOPIC}: {topic.partitions} partitions, {topic.replication_factor} replicas, "
            f"min.insync.replicas={topic.min_insync_replicas}; "
            f"created in {self._clock.monotonic_ms() - began_ms:,} ms."
        )
        return topic

    async def _show_leaders(self, controllers: ControllerClient) -> None:
        cluster = await self._cluster(controllers)
        topic = await self._topic(controllers)
        active = controller_name(cluster.header.leader_id)
        self._print(f"{active} is active in epoch {cluster.header.epoch}. Leaders:")
        rows = [
            (
                f"{TOPIC}-{partition.partition}",
                partition.leader_id,
                list(partition.replicas),
                list(partition.isr),
            )
            for partition in topic.partitions
        ]
        output.write_table(("PARTITION", "LEADER", "REPLICAS", "IN SYNC"), rows)

    def _show_group(self, group: ConsumerGroup) -> None:
        """Show the partitions of each member. The group's coordinator may have been on the killed
        broker."""
        shares = (
            f"consumer {number} reads {TOPIC}-{', '.join(map(str, sorted(owned)))}"
            for number, owned in enumerate(group.owned, 1)
        )
        self._print(f"Group {GROUP}: {'; '.join(shares)}.")

    async def _kill_controller(self, harness: Harness, controllers: ControllerClient) -> str:
        """Kill the active controller, and measure the time until new metadata is committed."""
        # Warm up the connections, as they would be in real use.
        await self._commit_something(controllers)
        before = (await self._cluster(controllers)).header
        victim = controller_name(before.leader_id)
        killed_ms = self._clock.monotonic_ms()
        await nodes.kill(harness, victim)
        await self._commit_something(controllers)
        took_ms = self._clock.monotonic_ms() - killed_ms
        after = (await self._cluster(controllers)).header
        self._print(
            f"kill -9 {victim}, the active controller: the next metadata write was committed "
            f"[bold]{took_ms} ms[/bold] later, by {controller_name(after.leader_id)} in epoch "
            f"{after.epoch}."
        )
        return victim

    async def _lose_majority(
        self, harness: Harness, controllers: ControllerClient, check: Check
    ) -> None:
        """Kill two controllers, show what works without them, and start them again."""
        active = controller_name((await self._cluster(controllers)).header.leader_id)
        standby = next(name for name in harness.controllers if name != active)
        victims = sorted((active, standby))
        await asyncio.gather(*(nodes.kill(harness, victim) for victim in victims))
        before = check.acknowledged_count
        await self._check_change_is_refused(harness)
        await self._wait_for_more_records(check)
        self._print(
            f"kill -9 {' and '.join(victims)}, the majority: a new topic was refused, but "
            f"[bold]{check.acknowledged_count - before:,} more records[/bold] were "
            "acknowledged."
        )
        began_ms = self._clock.monotonic_ms()
        await asyncio.gather(*(_start(harness, victim) for victim in victims))
        await self._commit_something(controllers)
        self._print(
            f"{' and '.join(victims)} came back, and the quorum accepted changes again after "
            f"{self._clock.monotonic_ms() - began_ms:,} ms."
        )

    async def _check_change_is_refused(self, harness: Harness) -> None:
        request = admin.CreateTopicsRequest(topics=[admin.NewTopic(name=REFUSED_TOPIC)])
        async with harness.client() as client:
            try:
                await client.create_topics(request, REFUSED_TIMEOUT_MS)
            except (UnreachableError, NotControllerError):
                return
        raise CommandError("A controller accepted a change without a majority.")

    async def _commit_something(self, controllers: ControllerClient) -> None:
        alteration = admin.AlterConfig(
            key="segment.ms",
            operation=admin.ALTER_CONFIG_OPERATION_SET,
            value=str(604_800_000 + self._clock.monotonic_ms() % 1_000),
        )
        resource = admin.AlterConfigResource(
            resource_type=records.CONFIG_RESOURCE_TYPE_TOPIC,
            resource_name=TOPIC,
            alterations=[alteration],
        )
        request = admin.IncrementalAlterConfigsRequest(resources=[resource])
        # Nobody else sets this config, so the request can be sent again if its response is lost.
        retrying = AsyncRetrying(
            retry=retry_if_exception_type(CommitUnknownError),
            stop=stop_after_delay(STEP_TIMEOUT_S),
            reraise=True,
        )
        response: admin.IncrementalAlterConfigsResponse = await retrying(
            controllers.incremental_alter_configs, request, STEP_TIMEOUT_MS
        )
        if response.results[0].error_code:
            raise CommandError(
                f"{TOPIC} could not be altered: {response.results[0].error_message}."
            )

    async def _lose_broker(
        self, harness: Harness, controllers: ControllerClient, check: Check, *, freeze: bool
    ) -> str:
        """Kill or freeze the broker with the most leaders, and measure the time until all
        partitions accept records."""
        topic = await self._topic(controllers)
        leader_counts = Counter(partition.leader_id for partition in topic.partitions)
        leader = max(topic.partitions[0].replicas, key=lambda broker_id: leader_counts[broker_id])
        count = leader_counts[leader]
        victim = f"broker-{leader}"
        killed_ms = self._clock.monotonic_ms()
        await (nodes.pause if freeze else nodes.kill)(harness, victim)
        await self._until_writable(check)
        took_ms = self._clock.monotonic_ms() - killed_ms
        how = f"kill -STOP {victim}" if freeze else f"kill -9 {victim}"
        why = " Its connections stayed open, so the producer had to wait for its 1 s timeout."
        self._print(
            f"{how}, leader of {count} partitions: all {len(topic.partitions)} partitions had "
            f"acknowledged a new record [bold]{took_ms:,} ms[/bold] later.{why if freeze else ''}"
        )
        return victim

    async def _bring_back(self, harness: Harness, victims: tuple[str, ...]) -> None:
        began_ms = self._clock.monotonic_ms()
        bring_back = {"down": _start, "paused": nodes.resume}
        await asyncio.gather(*(bring_back[harness.nodes[node]](harness, node) for node in victims))
        what = "every replica to be in sync"
        await status.until(harness, lambda: status.in_sync(harness, TOPIC), what, STEP_TIMEOUT_S)
        self._print(
            f"{' and '.join(victims)} came back, and every replica was in sync after "
            f"{self._clock.monotonic_ms() - began_ms:,} ms."
        )

    async def _show_verdict(self, check: Check, group: ConsumerGroup) -> None:
        """Judge the topic's log, and then, by the same rules, what the consumer group received."""
        result = check.report()
        if result.verdict is not Verdict.PASSED:
            raise CommandError("\n".join(report.summary(result)))
        for partition in result.partitions:
            await self._check_group(group, partition)
        self._print(
            f"[bold green]Verified[/bold green]: all {check.acknowledged_count:,} "
            "acknowledged records were consumed once, in order within each partition."
        )

    async def _check_group(self, group: ConsumerGroup, result: PartitionResult) -> None:
        findings = partial(group.findings, result.partition, result.history)
        name = f"{TOPIC}-{result.partition}"
        await self._until(lambda: not findings().lost, f"the group to consume all of {name}")
        if anomalies := report.describe_findings(findings()):
            raise CommandError(f"The group received the wrong records from {name}: {anomalies}.")

    async def _until_writable(self, check: Check) -> None:
        """Wait until every partition has acknowledged a record that is sent from now on."""
        baselines = [
            (partition.history.acknowledged, partition.history.sent)
            for partition in check.partitions
        ]
        await self._until(
            lambda: all(
                any(span.stop > number for span in acknowledged.ranges)
                for acknowledged, number in baselines
            ),
            "every partition to accept writes",
        )

    async def _wait_for_more_records(self, check: Check) -> None:
        """Wait for more records, so that there is something to lose."""
        wanted = check.acknowledged_count + RECORDS_BETWEEN_FAULTS
        await self._until(
            lambda: check.acknowledged_count >= wanted,
            "more records to be acknowledged",
        )

    async def _cluster(self, controllers: ControllerClient) -> metadata.DescribeClusterResponse:
        return await controllers.describe_cluster(
            metadata.DescribeClusterRequest(), timeout_ms=STEP_TIMEOUT_MS
        )

    async def _topic(self, controllers: ControllerClient) -> metadata.Topic:
        request = metadata.DescribeTopicsRequest(names=[TOPIC])
        response = await controllers.describe_topics(request, timeout_ms=STEP_TIMEOUT_MS)
        if not response.topics:
            raise CommandError(f"Topic {TOPIC} is gone.")
        return response.topics[0]

    async def _until(self, condition: Callable[[], bool], what: str) -> None:
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                while not condition():  # noqa: ASYNC110 - the clients' threads set no Event
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise TimeoutError(
                f"timed out after {STEP_TIMEOUT_S:.0f} s waiting for {what}."
            ) from None

    def _print(self, sentence: str) -> None:
        """Print a sentence. Lines are wrapped only in a terminal."""
        is_piped = not self._console.is_terminal
        self._console.print(f"[green]▸[/green] {sentence}", soft_wrap=is_piped)

    def _show_commands(self, cluster: LocalCluster) -> None:
        self._console.print()
        for line in lifecycle.describe(cluster):
            self._console.print(line, soft_wrap=True)
        self._console.print(
            "\nThe cluster keeps running until you press Ctrl-C. In another terminal, try:",
            soft_wrap=True,
        )
        for command in suggested_commands(self._request.directory):
            self._console.print(f"  {command}", soft_wrap=True, markup=False, emoji=False)


def suggested_commands(directory: Path) -> list[str]:
    """Return shell commands to try after the tour. They name the directory of the tour's cluster,
    because other clusters may be running too."""
    klamm = _command()
    option = f"--dir {shlex.quote(str(directory))}"
    return [
        f"{klamm} status {option}",
        f"{klamm} console {option}",
        f"echo hello | {klamm} produce {TOPIC} {option}",
        f"{klamm} kill broker-1 {option}",
        f"{klamm} topics describe {TOPIC} {option}",
    ]


async def _start(harness: Harness, node: str) -> None:
    """Start a node with the tour's deadline, which is longer than the default."""
    await harness.local.start_node(node, STEP_TIMEOUT_S)


def _command() -> str:
    """The command to suggest. With `make run`, `klamm` may not be on the path."""
    program = sys.argv[0]
    if shutil.which("klamm") is not None or Path(program).name != "klamm":
        return "klamm"
    return program
