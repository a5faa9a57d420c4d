"""A wrong host name in `controller.quorum.voters` is reported."""

from uuid import UUID

import pytest

from controller.quorum.wire import peers
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.ids import DirectoryId, NodeId
from klamm.common.metadata.records import Endpoint
from tests.deadline import wait_until

UNKNOWN = "x" * 64
"""Longer than a host name can be, so that no name server is asked."""


async def test_a_voter_whose_host_does_not_resolve_is_named(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(peers, "UNREACHABLE_LOG_S", 0.01)
    me = ReplicaKey(node_id=NodeId(1), directory_id=DirectoryId(UUID(int=1)))
    others = peers.GrpcPeers(me=me, cluster_id="c", request_timeout_ms=1_000)
    endpoint = Endpoint(name="CONTROLLER", host=UNKNOWN, port=9093)
    others.use(VoterSet((Voter(node_id=NodeId(2), endpoint=endpoint),)))
    await wait_until(lambda: "cannot connect to a controller" in caplog.text)
    await others.close()
    (said,) = [record for record in caplog.records if "cannot connect" in record.message]
    assert UNKNOWN in str(said.__dict__)
