"""The steps of `klamm tour`: start a cluster, kill and freeze its leaders, kill the majority of its
controllers, and check the records."""

import asyncio
import shutil
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AdminClient,
    NewTopic,
)
from rich.console import Console
from tenacity import AsyncRetrying, retry_if_exception_type, stop_after_delay

from klamm.admin_client import producer_consumer
from klamm.cli import output
from klamm.cli.tour_traffic import GROUP, MEMBERS, Traffic
from klamm.common.clock import SystemClock
from klamm.common.controller_client.client import ControllerClient
from klamm.common.errors import CommandError, CommitUnknownError, UnreachableError
from klamm.local_cluster import lifecycle, nodes, status, topics
from klamm.local_cluster.harness import Harness
from klamm.local_cluster.processes import state
from klamm.local_cluster.processes.cluster import LocalCluster
from klamm.local_cluster.processes.layout import controller_name
from klamm.local_cluster.supervisor import Supervisor
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as metadata
from klamm.v1 import records_pb2 as records

TOPIC = "orders"
SECOND_TOPIC = "invoices"
PARTITIONS = 6
REPLICATION_FACTOR = 3
STEP_TIMEOUT_S = 60.0
CALL_TIMEOUT_MS = 10_000
REFUSED_TIMEOUT_MS = 1_000
WARM_UP_RECORDS = 600
BEFORE_NEXT_KILL_RECORDS = 1_200
POLL_S = 0.005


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
            self._say(f"3 controllers and 3 brokers started in {took_ms:,} ms.")
            await self._show(supervisor.harness)
            if self._leave:
                supervisor.stop()
            else:
                self._show_commands(cluster)

        self._console.print("[bold]Klamm[/bold]: starting three controllers and three brokers …")
        await supervisor.run(lambda _: None, on_up)
        self._console.print("The cluster is down.")

    async def _show(self, harness: Harness) -> None:
        cluster = harness.local
        controllers = harness.new_client()
        traffic = Traffic(cluster.bootstrap_servers, TOPIC, PARTITIONS, self._clock)
        try:
            await self._create_topic(cluster.bootstrap_servers)
            traffic.start()
            await self._until(
                lambda: (
                    traffic.deliveries.consumed_count >= WARM_UP_RECORDS and traffic.is_shared()
                ),
                "the first records to be produced and consumed",
            )
            self._say(
                f"A producer (acks=all, idempotent) and a group of {MEMBERS} consumers are "
                f"running: {traffic.deliveries.acknowledged_count:,} acknowledged."
            )
            self._show_group(traffic)
            await self._show_leaders(controllers)
            dead_controller = await self._kill_controller(harness, controllers)
            await self._more_records(traffic)
            dead_broker = await self._lose_broker(harness, controllers, traffic, freeze=False)
            await self._more_records(traffic)
            self._show_group(traffic)
            await self._bring_back(harness, (dead_controller, dead_broker))
            await self._more_records(traffic)
            frozen_broker = await self._lose_broker(harness, controllers, traffic, freeze=True)
            await self._bring_back(harness, (frozen_broker,))
            await self._more_records(traffic)
            await self._lose_majority(harness, controllers, traffic)
            await self._check_records(traffic)
        finally:
            await asyncio.to_thread(traffic.stop)
            await controllers.close()

    async def _create_topic(self, bootstrap_servers: str) -> None:
        client = AdminClient(producer_consumer.client_config(bootstrap_servers))
        topic = NewTopic(TOPIC, PARTITIONS, REPLICATION_FACTOR, config={"min.insync.replicas": "2"})
        began_ms = self._clock.monotonic_ms()
        try:
            made = client.create_topics([topic], operation_timeout=10)[TOPIC]
            await asyncio.wrap_future(made)
        except KafkaException as error:
            raise producer_consumer.failure(error.args[0]) from error
        self._say(
            f"Topic {TOPIC}: {PARTITIONS} partitions, {REPLICATION_FACTOR} replicas, "
            f"min.insync.replicas=2; created in {self._clock.monotonic_ms() - began_ms} ms."
        )

    async def _show_leaders(self, controllers: ControllerClient) -> None:
        cluster = await self._cluster(controllers)
        topic = await self._topic(controllers)
        active = controller_name(cluster.header.leader_id)
        self._say(f"{active} is active in epoch {cluster.header.epoch}. Leaders:")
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

    def _show_group(self, traffic: Traffic) -> None:
        """Show the partitions of each member. The group's coordinator may have been on the killed
        broker."""
        shares = (
            f"consumer {number} reads {TOPIC}-{', '.join(map(str, sorted(owned)))}"
            for number, owned in enumerate(traffic.owned, 1)
        )
        self._say(f"Group {GROUP}: {'; '.join(shares)}.")

    async def _kill_controller(self, harness: Harness, controllers: ControllerClient) -> str:
        """Kill the active controller, and measure the time until new metadata is committed."""
        await self._commit_something(controllers)  # So that connections are warm, as in life.
        before = (await self._cluster(controllers)).header
        victim = controller_name(before.leader_id)
        killed_ms = self._clock.monotonic_ms()
        await nodes.kill(harness, victim)
        await self._commit_something(controllers)
        took_ms = self._clock.monotonic_ms() - killed_ms
        after = (await self._cluster(controllers)).header
        self._say(
            f"kill -9 {victim}, the active controller: the next metadata write was committed "
            f"[bold]{took_ms} ms[/bold] later, by {controller_name(after.leader_id)} in epoch "
            f"{after.epoch}."
        )
        return victim

    async def _lose_majority(
        self, harness: Harness, controllers: ControllerClient, traffic: Traffic
    ) -> None:
        """Kill two controllers, show what works without them, and start them again."""
        active = controller_name((await self._cluster(controllers)).header.leader_id)
        standby = next(name for name in harness.controllers if name != active)
        victims = sorted((active, standby))
        await asyncio.gather(*(nodes.kill(harness, victim) for victim in victims))
        before = traffic.deliveries.acknowledged_count
        await self._check_change_is_refused(harness)
        await self._more_records(traffic)
        self._say(
            f"kill -9 {' and '.join(victims)}, the majority: a new topic was refused, but "
            f"[bold]{traffic.deliveries.acknowledged_count - before:,} more records[/bold] were "
            "acknowledged."
        )
        began_ms = self._clock.monotonic_ms()
        await asyncio.gather(*(nodes.start_node(harness, victim) for victim in victims))
        await topics.create_topic(harness, SECOND_TOPIC)
        self._say(
            f"{' and '.join(victims)} came back, and the quorum had created that topic after "
            f"{self._clock.monotonic_ms() - began_ms:,} ms."
        )

    async def _check_change_is_refused(self, harness: Harness) -> None:
        request = admin.CreateTopicsRequest(topics=[admin.NewTopic(name=SECOND_TOPIC)])
        async with harness.client() as client:
            try:
                await client.create_topics(request, REFUSED_TIMEOUT_MS)
            except UnreachableError:
                return
        raise CommandError("A controller has accepted a change without a majority.")

    async def _commit_something(self, controllers: ControllerClient) -> None:
        alteration = admin.AlterConfig(
            key="retention.ms",
            operation=admin.ALTER_CONFIG_OPERATION_SET,
            value=str(604_800_000 + self._clock.monotonic_ms() % 1_000),
        )
        resource = admin.AlterConfigResource(
            resource_type=records.CONFIG_RESOURCE_TYPE_TOPIC,
            resource_name=TOPIC,
            alterations=[alteration],
        )
        request = admin.IncrementalAlterConfigsRequest(
            resources=[resource], timeout_ms=CALL_TIMEOUT_MS
        )
        # Nobody else sets this config, so the request can be sent again if its response is lost.
        retrying = AsyncRetrying(
            retry=retry_if_exception_type(CommitUnknownError),
            stop=stop_after_delay(CALL_TIMEOUT_MS / 1_000),
            reraise=True,
        )
        answer: admin.IncrementalAlterConfigsResponse = await retrying(
            controllers.incremental_alter_configs, request, CALL_TIMEOUT_MS
        )
        if answer.results[0].error_code:
            raise CommandError(f"{TOPIC} could not be altered: {answer.results[0].error_message}.")

    async def _lose_broker(
        self, harness: Harness, controllers: ControllerClient, traffic: Traffic, *, freeze: bool
    ) -> str:
        """Kill or freeze the broker with the most leaders, and measure the time until all
        partitions accept records."""
        topic = await self._topic(controllers)
        leading = Counter(partition.leader_id for partition in topic.partitions)
        leader, count = leading.most_common(1)[0]
        victim = f"broker-{leader}"
        killed_ms = self._clock.monotonic_ms()
        await (nodes.pause if freeze else nodes.kill)(harness, victim)
        await self._until(
            lambda: traffic.writable_since(killed_ms), "every partition to accept writes again"
        )
        took_ms = max(traffic.deliveries.acked_at_ms.values()) - killed_ms
        how = f"kill -STOP {victim}" if freeze else f"kill -9 {victim}"
        why = " Its connections stayed open, so the producer had to wait for its 1 s timeout."
        self._say(
            f"{how}, leader of {count} partitions: all {PARTITIONS} partitions had acknowledged a "
            f"new record [bold]{took_ms:,} ms[/bold] later.{why if freeze else ''}"
        )
        return victim

    async def _bring_back(self, harness: Harness, victims: tuple[str, ...]) -> None:
        began_ms = self._clock.monotonic_ms()
        bring_back = {"down": nodes.start_node, "paused": nodes.resume}
        await asyncio.gather(*(bring_back[harness.nodes[node]](harness, node) for node in victims))
        what = "every replica to be in sync"
        await status.until(harness, lambda: status.in_sync(harness, TOPIC), what, STEP_TIMEOUT_S)
        self._say(
            f"{' and '.join(victims)} came back, and every replica was in sync after "
            f"{self._clock.monotonic_ms() - began_ms:,} ms."
        )

    async def _check_records(self, traffic: Traffic) -> None:
        await asyncio.to_thread(traffic.stop_producing, STEP_TIMEOUT_S)
        deliveries = traffic.deliveries
        await self._until(
            lambda: not deliveries.missing(), "the acknowledged records to be consumed"
        )
        if wrong := deliveries.errors():
            raise CommandError(
                "The cluster has lost or reordered records: " + "; ".join(wrong) + "."
            )
        self._say(
            f"[bold green]Verified[/bold green]: all {deliveries.acknowledged_count:,} "
            "acknowledged records were consumed once, in order within each partition."
        )

    async def _more_records(self, traffic: Traffic) -> None:
        """Wait for more records, so that there is something to lose."""
        wanted = traffic.deliveries.acknowledged_count + BEFORE_NEXT_KILL_RECORDS
        await self._until(
            lambda: traffic.deliveries.acknowledged_count >= wanted,
            "more records to be acknowledged",
        )

    async def _cluster(self, controllers: ControllerClient) -> metadata.DescribeClusterResponse:
        return await controllers.describe_cluster(
            metadata.DescribeClusterRequest(), timeout_ms=CALL_TIMEOUT_MS
        )

    async def _topic(self, controllers: ControllerClient) -> metadata.Topic:
        request = metadata.DescribeTopicsRequest(names=[TOPIC])
        answer = await controllers.describe_topics(request, timeout_ms=CALL_TIMEOUT_MS)
        if not answer.topics:
            raise CommandError(f"Topic {TOPIC} is gone.")
        return answer.topics[0]

    async def _until(self, condition: Callable[[], bool], what: str) -> None:
        try:
            async with asyncio.timeout(STEP_TIMEOUT_S):
                while not condition():  # noqa: ASYNC110 - the clients' threads set no Event
                    await asyncio.sleep(POLL_S)
        except TimeoutError:
            raise TimeoutError(
                f"timed out after {STEP_TIMEOUT_S:.0f} s waiting for {what}."
            ) from None

    def _say(self, sentence: str) -> None:
        """Print a sentence. Lines are wrapped only in a terminal."""
        whole = not self._console.is_terminal
        self._console.print(f"[green]▸[/green] {sentence}", soft_wrap=whole)

    def _show_commands(self, cluster: LocalCluster) -> None:
        self._console.print()
        for line in lifecycle.describe(cluster):
            self._console.print(line, soft_wrap=True)
        klamm = _command()
        self._console.print(
            "\nThe cluster keeps running until you press Ctrl-C. In another terminal, try:\n"
            f"  {klamm} status\n"
            f"  {klamm} console\n"
            f"  echo hello | {klamm} produce orders\n"
            f"  {klamm} kill broker-1    and then: {klamm} topics describe orders",
            soft_wrap=True,
        )


def _command() -> str:
    """The command to suggest. With `make run`, `klamm` may not be on the path."""
    called = sys.argv[0]
    if shutil.which("klamm") is not None or Path(called).name != "klamm":
        return "klamm"
    return called
