"""A controller gives no leases while the other voters are lost, and only then."""

import asyncio
from functools import partial
from uuid import UUID

import pytest

from controller.quorum.wire.peers import GrpcPeers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from controller.server.grpc_server import GrpcServer
from controller.server.liveness_service import NAME, LivenessService
from klamm.common.ids import DirectoryId, NodeId
from klamm.common.metadata.records import Endpoint
from klamm.common.rpc import liveness
from klamm.v1.controller_pb2_grpc import add_LivenessServiceServicer_to_server
from tests.deadline import wait_until


async def test_voters_that_respond_without_pings_are_not_lost(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Their liveness port cannot be reached any more, or the link has become too slow for pings."""
    monkeypatch.setattr(liveness, "RETRY_MS", 10)
    caplog.set_level("INFO")
    usual = GrpcServer("127.0.0.1", 0)
    pinging = GrpcServer("127.0.0.1", 0, None, liveness.SERVER_OPTIONS)
    service = LivenessService(None, pinging.port)  # type: ignore[arg-type]  # only Hold needs one
    usual.add(NAME, partial(add_LivenessServiceServicer_to_server, service))
    await asyncio.gather(usual.start(), pinging.start())
    me = ReplicaKey(node_id=NodeId(1), directory_id=DirectoryId(UUID(int=1)))
    peers = GrpcPeers(me=me, cluster_id="c", request_timeout_ms=1_000)
    endpoint = Endpoint(name="CONTROLLER", host="127.0.0.1", port=usual.port)
    peers.use(VoterSet(tuple(Voter(node_id=NodeId(id_), endpoint=endpoint) for id_ in (1, 2, 3))))
    try:
        await wait_until(lambda: caplog.text.count("pings began") >= 2)
        await pinging.stop(grace_ms=0)
        await wait_until(lambda: caplog.text.count("pings ended") >= 2)
        await wait_until(lambda: not peers.is_cut_off())
    finally:
        await peers.close()
        await usual.stop(grace_ms=0)
