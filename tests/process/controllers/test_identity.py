"""Two clusters with one cluster id: commands, clients and tokens stay with the named one."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from klamm.client import (
    BadRequestError,
    ControllerClient,
    UnreachableError,
    WrongClusterError,
    connect,
)
from klamm.common.ids import NodeId
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import metadata_pb2 as pb
from klamm_tools.local_cluster.processes import cluster_file
from tests.deadline import until
from tests.process.commands import klamm
from tests.process.launcher import CALL_MS, Nodes
from tests.process.running import free_address, running

pytestmark = pytest.mark.process

Pair = tuple[Nodes, Nodes]


def advertise(nodes: Nodes, address: str) -> None:
    """Configure the only controller to advertise this address."""
    voters = f"controller.quorum.voters=1@{address}"
    nodes.configure(1, voters, f"advertised.listeners=CONTROLLER://{address}")


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    """A remote cluster and a local one. The remote broker advertises the address of the local one,
    as two containers of one image do, and its real addresses stand for tunnels."""
    with closing(Nodes(tmp_path / "remote")) as remote, closing(Nodes(tmp_path / "own")) as own:
        for nodes in (own, remote):
            nodes.addresses[1] = free_address()
            advertise(nodes, nodes.servers)
            nodes.format(1)
            nodes.configure(
                2,
                f"cluster.id={nodes.cluster_id}",
                f"controller.quorum.bootstrap.servers={nodes.servers}",
                f"advertised.listeners=PLAINTEXT://{own.bootstrap}",
                roles="broker",
            )
            nodes.start(1)
            nodes.start(2)
        for nodes in (own, remote):
            nodes.wait_logged(2, "RUNNING")
        yield remote, own


async def create(client: ControllerClient, *names: str) -> None:
    topics = [admin.NewTopic(name=name) for name in names]
    await client.create_topics(admin.CreateTopicsRequest(topics=topics), CALL_MS)


async def test_nothing_reaches_the_cluster_at_the_advertised_addresses(pair: Pair) -> None:
    remote, own = pair
    refusal = "leads to another cluster: to cluster orders (uid "
    by_broker = ("--bootstrap-server", remote.bootstrap)
    assert refusal in remote.ask("topics", "create", "first", fails=True)
    both = ("--controller", f"{remote.servers},{own.servers}")
    # On a busy machine, the second address may respond too late.
    until(lambda: "different clusters" in own.run("topics", "delete", "x", *both)[1], "a refusal")
    async with connect(remote.servers) as client, connect(own.servers) as own_client:
        await create(client, "orders", "remote")
        await create(own_client, "orders", "own")
        assert refusal in remote.ask("topics", "delete", "orders", fails=True)
        assert refusal in remote.klamm("produce", "orders", *by_broker, typed="a\n", fails=True)

        page = await client.list_topics(pb.ListTopicsRequest(page_size=1))
        with pytest.raises(BadRequestError, match="page_token: belongs to another cluster"):
            await own_client.list_topics(pb.ListTopicsRequest(page_token=page.next_page_token))
        watch = client.watch_partitions(timeout_ms=10 * CALL_MS)
        token = (await anext(watch)).resume_token
        with pytest.raises(BadRequestError, match="resume_token: belongs to another cluster"):
            await anext(own_client.watch_partitions(resume_token=token))

        remote.kill(1)
        advertise(remote, own.servers)
        remote.start(1)
        await client.list_topics(pb.ListTopicsRequest(), CALL_MS)
        assert "belongs to cluster orders (uid " in remote.klamm("status", *by_broker, fails=True)
        remote.kill(2)
        await client.controllers.discovery.refresh()
        assert own.servers not in client.controllers.connections.addresses
        client.controllers.connections.add(
            own.servers, NodeId(1)
        )  # As a search for the leader does.
        remote.kill(1)
        with pytest.raises(UnreachableError):
            await client.list_topics(pb.ListTopicsRequest(), 500)
        deletion = admin.DeleteTopicsRequest(topics=[admin.TopicReference(name="orders")])
        with pytest.raises(UnreachableError):
            await client.delete_topics(deletion, 500)

        remote.format(1)
        remote.start(1)
        with pytest.raises(WrongClusterError, match="was recreated"):  # noqa: PT012 - a stream
            async for response in watch:
                assert "own" not in {event.topic for event in response.events}
        with pytest.raises(WrongClusterError, match="was recreated"):
            await create(client, "late")
        left = await own_client.list_topics(pb.ListTopicsRequest())
        assert [topic.name for topic in left.topics] == ["orders", "own"]


async def cluster_uid_at(address: str, *, is_current: bool) -> str:
    async with connect(address) as client:
        if is_current:
            await client.list_topics(pb.ListTopicsRequest(), CALL_MS)
        found = await client.find_controller(pb.FindControllerRequest(after_epoch=-1), CALL_MS)
    return found.header.cluster_uid


@pytest.mark.kills
def test_the_identity_of_a_local_cluster(tmp_path: Path) -> None:
    with running(tmp_path / "dir", brokers=1, secure=False) as cluster:
        address = cluster.address("controller-1")
        first = asyncio.run(cluster_uid_at(address, is_current=True))
        assert first

        # The directory of another cluster that once had the same ports.
        former = tmp_path / "former"
        former.mkdir()
        text = (cluster.directory / cluster_file.NAME).read_text()
        (former / cluster_file.NAME).write_text(text.replace(cluster.layout.cluster_id, "former"))
        for words in (("topics", "create", "orders"), ("produce", "orders")):
            status, _, errors = klamm(*words, "--dir", str(former))
            assert status == 1
            assert cluster.layout.cluster_id in errors

        for name in cluster.controllers:
            cluster.kill(name)
        cluster.do(cluster.cluster.node("controller-1").start())
        assert asyncio.run(cluster_uid_at(address, is_current=False)) == first
        cluster.start_node("controller-2")
        assert asyncio.run(cluster_uid_at(address, is_current=True)) == first
