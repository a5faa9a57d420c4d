"""With a round trip of 600 ms between all nodes, a quorum forms, and nodes join and rejoin it."""

import asyncio
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import until
from tests.process.launcher import Nodes
from tests.process.running import free_address
from tests.tcp_proxy import tcp_proxy

pytestmark = [pytest.mark.process, pytest.mark.long]

ROUND_TRIP_S = 0.6
BROKER = 11


def tls_settings(directory: Path) -> list[str]:
    authority = Authority.new("tests")
    own = authority.issue("CN=node", ["127.0.0.1"])
    (directory / "own.pem").write_bytes(own.key + own.certificate)
    (directory / "authority.pem").write_bytes(authority.pem.certificate)
    return [
        "listener.security.protocol.map=CONTROLLER:SSL,PLAINTEXT:PLAINTEXT",
        "ssl.keystore.type=PEM",
        "ssl.truststore.type=PEM",
        f"ssl.keystore.location={directory / 'own.pem'}",
        f"ssl.truststore.location={directory / 'authority.pem'}",
    ]


@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SSL"])
async def test_nodes_connect_over_slow_links(nodes: Nodes, protocol: str) -> None:
    async with AsyncExitStack() as stack:
        nodes.addresses = {node: free_address() for node in (1, 2, 3)}
        far = {
            node: await stack.enter_async_context(tcp_proxy([address], ROUND_TRIP_S))
            for node, address in nodes.addresses.items()
        }
        voters = ",".join(f"{node}@{address}" for node, address in far.items())
        settings = [f"cluster.id={nodes.cluster_id}", f"controller.quorum.voters={voters}"]
        settings += tls_settings(nodes.root) if protocol == "SSL" else []
        for node, address in far.items():
            nodes.configure(node, *settings, f"advertised.listeners=CONTROLLER://{address}")
            nodes.start(node)
        nodes.configure(BROKER, *settings, roles="broker")
        await asyncio.to_thread(join_and_rejoin, nodes)


def join_and_rejoin(nodes: Nodes) -> None:
    def followers() -> list[int]:
        return [node for node in nodes.addresses if "became follower" in nodes.log(node)]

    until(followers, "a leader")
    nodes.start(BROKER)
    nodes.wait_logged(BROKER, "RUNNING")
    follower = followers()[0]
    nodes.kill(follower)
    nodes.start(follower)
    nodes.wait_logged(follower, "connected over a slow link")
    until(lambda: follower in followers(), "it to follow")
