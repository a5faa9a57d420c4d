"""Transfers of the quorum's leadership during many writes."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from klamm.common.errors import IndefiniteError, KlammError
from klamm.controller_client.client import ControllerClient
from klamm.v1 import admin_pb2, metadata_pb2
from klamm_tools.local_cluster.processes.layout import controller_name
from tests.deadline import PROCESSES_S, until
from tests.node_logs import open_pings
from tests.process.running import Running, running

pytestmark = [pytest.mark.process, pytest.mark.kills]

WRITERS = 4
TRANSFERS = 6
BETWEEN = 12
"""Acknowledged writes between two transfers."""

PAUSE_S = 0.02
"""Pause between two topics, so that there are some hundred topics instead of thousands."""

CALL_MS = 30_000


class Load:
    """Creates topics one after the other, and records the results."""

    def __init__(self, client: ControllerClient) -> None:
        self._client = client
        self._count = 0
        self.acknowledged: set[str] = set()
        self.refused: list[str] = []
        self.unknown: dict[str, str] = {}
        """Topics whose outcome is unknown, with the error."""
        self.ending = False

    async def write(self) -> None:
        """Create topics until `ending` is set."""
        while not self.ending:
            self._count += 1
            name = f"hand-over-{self._count}"
            topic = admin_pb2.NewTopic(name=name, num_partitions=1, replication_factor=1)
            request = admin_pb2.CreateTopicsRequest(topics=[topic])
            try:
                (result,) = (await self._client.create_topics(request, CALL_MS)).results
            except IndefiniteError as error:
                self.unknown[name] = str(error)
            except KlammError as error:
                self.refused.append(f"{name}: {error}")
            else:
                # If a successful change was repeated, the error would say that the topic exists.
                assert result.error_code == 0, f"{name} was created twice: {result.error_message}"
                self.acknowledged.add(name)
            await asyncio.sleep(PAUSE_S)

    async def wait_acknowledged(self, more: int) -> None:
        wanted = len(self.acknowledged) + more
        async with asyncio.timeout(CALL_MS / 1_000):
            while len(self.acknowledged) < wanted:
                await asyncio.sleep(0.01)


async def check(client: ControllerClient, load: Load) -> None:
    """Check that exactly the acknowledged topics exist."""
    there: set[str] = set()
    token = ""
    while True:
        request = metadata_pb2.ListTopicsRequest(name_prefix="hand-over-", page_token=token)
        answer = await client.list_topics(request)
        there |= {topic.name for topic in answer.topics}
        if not (token := answer.next_page_token):
            break
    assert not (load.acknowledged - there)
    assert not (there - load.acknowledged - load.unknown.keys())


async def transfer(cluster: Running, load: Load, other: ControllerClient) -> None:
    told = (await other.describe_quorum()).quorum
    target = next(node_id for node_id in (101, 102, 103) if node_id != told.leader_id)
    request = admin_pb2.TransferLeadershipRequest(voter_id=target)
    answer = await other.transfer_leadership(request, CALL_MS)
    assert answer.leader_id == target
    assert answer.leader_epoch > told.leader_epoch


async def stop(cluster: Running, load: Load, other: ControllerClient) -> None:
    leader = (await other.describe_quorum()).quorum.leader_id
    await cluster.cluster.stop_node(controller_name(leader))
    await load.wait_acknowledged(BETWEEN)
    assert (await other.describe_quorum()).quorum.leader_id != leader
    await cluster.cluster.start_node(controller_name(leader))


@pytest.mark.smoke
@pytest.mark.parametrize(("hand_over", "times"), [(transfer, TRANSFERS), (stop, 2)])
def test_no_write_fails_or_is_repeated_when_the_leader_hands_over(
    own_cluster: Running, hand_over: Callable[..., Awaitable[None]], times: int
) -> None:
    async def under_load() -> Load:
        client = own_cluster.controller_client()
        other = own_cluster.controller_client()
        load = Load(client)
        try:
            async with asyncio.TaskGroup() as tasks:
                for _ in range(WRITERS):
                    tasks.create_task(load.write())
                for _ in range(times):
                    await load.wait_acknowledged(BETWEEN)
                    await hand_over(own_cluster, load, other)
                await load.wait_acknowledged(BETWEEN)
                load.ending = True
            await check(client, load)
        finally:
            await client.close()
            await other.close()
        return load

    load = own_cluster.do(under_load())
    # A leader resigns when everything is committed, so all calls get a response.
    assert (load.refused, load.unknown) == ([], {})


def test_a_broker_that_dies_with_the_active_controller_is_fenced(tmp_path: Path) -> None:
    """The next active controller has had no session with the broker. It must fence the broker
    without waiting for the session timeout, which is longer here than the test may take."""
    with running(tmp_path / "dir", {"broker.session.timeout.ms": "3600000"}) as cluster:
        # A standby notices the broker's death only if the broker had connected to it.
        until(lambda: open_pings(cluster.log("broker-1")) == 3, "pings to all controllers")
        active = cluster.active_controller()
        cluster.kill(active)
        cluster.kill("broker-1")
        cluster.wait_fenced(1, PROCESSES_S)
        for name in (active, "broker-1"):
            cluster.start_node(name)
        cluster.wait_in_sync()
