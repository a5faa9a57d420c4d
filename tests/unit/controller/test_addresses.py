"""The addresses of a controller: the one that it records, its port for pings, and those of the
others."""

import asyncio
import socket
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast
from uuid import UUID

import grpc
import pytest

from controller.app import liveness_server
from controller.quorum.explanations import why_no_leader
from controller.quorum.quorum_config import QuorumConfig
from controller.quorum.state_machine import Peer
from controller.server.grpc_server import GrpcServer
from controller.server.liveness_service import NAME, LivenessService
from klamm.common.errors import StartError
from klamm.common.ids import DirectoryId, NodeId
from klamm.config.controller import ControllerConfig
from klamm.quorum_status import wording
from klamm.rpc import liveness
from klamm.rpc.transport import FAILURES_BEFORE_WARNING, Transport
from klamm.v1.controller_pb2_grpc import (
    add_LivenessServiceServicer_to_server,
)
from tests.deadline import DEADLINE_MS, DEADLINE_S
from tests.unit.controller.quorum.nodes import members


@pytest.mark.parametrize(
    ("advertised", "host"), [("PLAINTEXT://b:9092", "voter"), ("CONTROLLER://told:9093", "told")]
)
def test_only_an_address_that_was_configured_is_recorded(advertised: str, host: str) -> None:
    config = ControllerConfig.for_tests(
        listeners="PLAINTEXT://:9092,CONTROLLER://:9093",
        advertised_listeners=advertised,
        controller_quorum_voters="1@voter:9093",
    )
    endpoint = QuorumConfig.from_config(config, DirectoryId(UUID(int=1))).raft.endpoint
    assert endpoint is not None
    assert endpoint.host == host


@pytest.mark.slow
async def test_voters_that_have_each_others_addresses_elect_a_leader(tmp_path: Path) -> None:
    """The log has the former addresses, at each of which another voter responds."""
    async with members(tmp_path) as group:
        await group.write(await group.active(), b"a")
        for member in group.all:
            await member.machine.until(member.has_committed_all_disks)
        for member in group.all:
            await member.kill()
        first, *others = (member.port for member in group.all)
        for member, port in zip(group.all, (*others, first), strict=True):
            member.port = port
        for member in group.all:
            await member.restart({it.node_id: it.port for it in group.all})
        await group.write(await group.active(), b"b")


async def test_pings_leave_their_default_port_only_with_a_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    config = ControllerConfig.for_tests(listeners="CONTROLLER://:0")
    servers = [liveness_server(config, Transport()) for _ in range(2)]
    warnings = [record for record in caplog.records if "9193 is in use" in record.message]
    assert len(warnings) == sum(server.port != 9193 for server in servers) >= 1
    for server in servers:
        await server.start()
        await server.stop(grace_ms=0)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        config = ControllerConfig.for_tests(klamm_liveness_port=str(taken.getsockname()[1]))
        with pytest.raises(StartError):
            liveness_server(config, Transport())


async def test_a_blocked_port_for_pings_is_logged_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(liveness, "PING_TIMEOUT_MS", 1)
    monkeypatch.setattr(liveness, "PINGS_RETRY_MS", 0)
    transport = Transport()
    server = GrpcServer("127.0.0.1", 0)
    address = f"127.0.0.1:{server.port}"
    with socket.create_server(("127.0.0.1", 0)) as silent:
        service = LivenessService(cast("Any", None), port := silent.getsockname()[1])
        server.add(NAME, partial(add_LivenessServiceServicer_to_server, service))
        await server.start()
        async with transport.open_channel(address) as usual:
            for _ in range(2 * FAILURES_BEFORE_WARNING):
                assert not await transport.wait_lost(address, usual, lambda: None)
        await server.stop(grace_ms=0)
    (said,) = caplog.records
    assert "a firewall is blocking klamm.liveness.port" in said.message
    assert str(port) in str(said.__dict__)


async def test_pings_are_tried_again_soon_after_a_connection_broke(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise they would return long after the heartbeats and fetches on the next connection."""

    class Breaking(LivenessService):
        async def Locate(self, request: Any, context: Any) -> Any:
            await context.abort(grpc.StatusCode.UNAVAILABLE, "the connection broke")

    monkeypatch.setattr(liveness, "PINGS_RETRY_MS", 10 * DEADLINE_MS)
    transport = Transport()
    server = GrpcServer("127.0.0.1", 0)
    address = f"127.0.0.1:{server.port}"
    server.add(NAME, partial(add_LivenessServiceServicer_to_server, Breaking(cast("Any", None), 0)))
    await server.start()
    async with transport.open_channel(address) as usual, asyncio.timeout(DEADLINE_S):
        assert not await transport.wait_lost(address, usual, lambda: None)
    await server.stop(grace_ms=0)


async def test_a_port_for_pings_that_leads_to_another_controller_is_not_used_and_is_logged_once(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As behind a NAT that forwards the same port of all controllers to one of them."""
    monkeypatch.setattr(liveness, "PING_TIMEOUT_MS", DEADLINE_MS)
    monkeypatch.setattr(liveness, "PINGS_RETRY_MS", 0)
    transport = Transport()
    asked = GrpcServer("127.0.0.1", 0)
    other = GrpcServer("127.0.0.1", 0)
    address = f"127.0.0.1:{asked.port}"
    async with AsyncExitStack() as stack:
        for server in (asked, other):
            service = LivenessService(cast("Any", None), other.port)
            server.add(NAME, partial(add_LivenessServiceServicer_to_server, service))
            await server.start()
            stack.push_async_callback(server.stop, grace_ms=0)
        usual = await stack.enter_async_context(transport.open_channel(address))
        for _ in range(2 * FAILURES_BEFORE_WARNING):
            async with transport.pinged(address, usual) as opened:
                assert opened is None
    (record,) = caplog.records
    assert "klamm.liveness.port reaches a different controller" in record.message


@pytest.mark.parametrize("unreachable", [1, 2])
@pytest.mark.parametrize("has_log", [False, True])
def test_recovery_is_advised_only_with_a_log(unreachable: int, has_log: bool) -> None:
    voters = [Peer(node_id=NodeId(node), address=f"c{node}:9093") for node in (3, 2, 1)]
    said = wording.no_leader(1, why_no_leader(voters, voters[:unreachable], None, has_log=has_log))
    assert ("quorum recover" in said) == has_log
