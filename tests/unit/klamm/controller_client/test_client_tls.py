"""A client that has other certificates than its controllers, or none."""

import asyncio

import grpc.aio
import pytest

from controller.server.grpc_server import GrpcServer
from klamm.common.errors import HandshakeError
from klamm.common.ids import NodeId
from klamm.config.controller import ControllerConfig
from klamm.controller_client.client import ControllerClient
from klamm.controller_client.connections import NODES_MAX
from klamm.rpc.transport import Transport
from klamm.v1.admin_pb2 import CreateTopicsRequest
from klamm.v1.metadata_pb2 import DescribeClusterRequest
from klamm_tools.local_cluster.processes.certificate_authority import Authority
from tests.deadline import DEADLINE_MS, wait_until
from tests.unit.klamm.controller_client.fakes import three_controllers


class Busy(Transport):
    """A transport that cannot tell at first why a connection has failed."""

    is_first = True

    async def explain(self, address: str) -> str:
        if self.is_first:
            self.is_first = False
            return ""
        return await super().explain(address)


@pytest.mark.parametrize("transport", [Transport, Busy])
async def test_a_failed_tls_handshake_is_reported_at_once(transport: type[Transport]) -> None:
    """Without retries, because they would fail as well. On a busy machine, a client once retried
    until its deadline."""
    own = Authority.new("tests").issue("CN=controller-1", ["127.0.0.1"])
    config = ControllerConfig.for_tests(
        listener_security_protocol_map="CONTROLLER:SSL",
        ssl_keystore_key=own.key.decode(),
        ssl_keystore_certificate_chain=own.certificate.decode(),
    )
    server = GrpcServer("127.0.0.1", 0, Transport(config.tls).server_credentials())
    await server.start()
    client = ControllerClient([f"127.0.0.1:{server.port}"], transport=transport())
    try:
        with pytest.raises(HandshakeError, match="requires TLS"):
            await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        with pytest.raises(HandshakeError, match="requires TLS"):
            await client.describe_cluster(DescribeClusterRequest(), DEADLINE_MS)
    finally:
        await client.close()
        await server.stop()


class Renewed(Transport):
    """A transport whose first channels have old certificates."""

    def __init__(self) -> None:
        super().__init__()
        self.opened: list[grpc.aio.Channel] = []

    def open_channel(self, address: str) -> grpc.aio.Channel:
        self.opened.append(super().open_channel(address))
        return self.opened[-1]

    def is_outdated(self, opened: grpc.aio.Channel) -> bool:
        return opened in self.opened[:3]


async def test_outdated_channels_are_replaced() -> None:
    async with three_controllers() as (quorum, controllers):
        quorum.elect(2)
        transport = Renewed()
        client = ControllerClient(
            [controller.address for controller in controllers.values()], transport=transport
        )
        await client.create_topics(CreateTopicsRequest(), DEADLINE_MS)
        assert len(transport.opened) == 6
        await client.close()


class RenewedLater(Transport):
    """A transport with a channel that breaks after a renewal, when the test says so."""

    outdated: grpc.aio.Channel | None = None

    def is_outdated(self, opened: grpc.aio.Channel) -> bool:
        return opened is self.outdated


@pytest.mark.parametrize("fate", ["replaced", "dropped"])
async def test_a_call_outlives_its_connection_without_being_cancelled(fate: str) -> None:
    """A broker once ended with CancelledError when it lost its controller after a renewal."""
    async with three_controllers() as (quorum, controllers):
        quorum.elect(2)
        leader = controllers[2]
        leader.hang.clear()
        transport = RenewedLater()
        client = ControllerClient([controllers[1].address], transport=transport)
        change = asyncio.create_task(client.create_topics(CreateTopicsRequest(), DEADLINE_MS))
        await wait_until(lambda: "CreateTopics" in leader.calls)
        if fate == "replaced":
            transport.outdated = client.controllers.connections.node(leader.address).channel
            assert (
                client.controllers.connections.node(leader.address).channel
                is not transport.outdated
            )
            transport.outdated = None
        else:
            client.controllers.leader = None
            for port in range(1, NODES_MAX + 1):
                client.controllers.connections.add(f"127.0.0.1:{port}", NodeId(100 + port))
            assert leader.address not in client.controllers.connections.addresses
        leader.hang.set()
        assert (await change).committed_offset == 7
        await client.close()
