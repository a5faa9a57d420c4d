"""A right holds from a controller's first call on, and no longer than its ACL."""

import asyncio
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from controller.server import interceptor, startup_acls
from klamm.metadata.access import AclOperation, Permission
from klamm.v1 import admin_pb2, metadata_pb2, quorum_pb2
from klamm.v1.admin_pb2_grpc import AdminServiceStub
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub
from klamm.v1.quorum_pb2_grpc import QuorumServiceStub
from tests.deadline import DEADLINE_S, wait_until
from tests.unit.controller.server.secured import (
    CLUSTER_ID,
    DENIED,
    OK,
    UNAVAILABLE,
    on_cluster,
    outcome,
    secured,
)

CALLER = quorum_pb2.Caller(cluster_id=CLUSTER_ID, node_id=7, receiver_id=-1)
FETCH = quorum_pb2.FetchRequest(caller=CALLER, observer=True, max_bytes=1_000)
FETCH_SNAPSHOT = quorum_pb2.FetchSnapshotRequest(caller=CALLER, observer=True, max_bytes=1_000)
WATCH = metadata_pb2.WatchRequest(from_offset=0, allow_stale=True)
LIST_ACLS = metadata_pb2.ListAclsRequest(
    consistency=metadata_pb2.Consistency(level=metadata_pb2.CONSISTENCY_LEVEL_LOCAL)
)


async def outcomes_of_quorum_calls(channel: grpc.aio.Channel) -> set[grpc.StatusCode]:
    quorum: Any = QuorumServiceStub(channel)
    return {
        await outcome(quorum.Vote(quorum_pb2.VoteRequest(caller=CALLER, pre_vote=True))),
        await outcome(quorum.Fetch(iter([FETCH])).read()),
        await outcome(quorum.FetchSnapshot(iter([FETCH_SNAPSHOT])).read()),
    }


@pytest.mark.slow
@pytest.mark.parametrize("allows_everyone", ["true", "false"])
async def test_a_controller_that_starts_allows_nothing_that_its_acls_forbid(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, allows_everyone: str
) -> None:
    """Its snapshot has an ACL that its log deletes. Without a majority it cannot know what is
    committed; with one, nodes whose rights are only in the log find each other."""
    async with secured(tmp_path, 3, metadata_log_max_record_bytes_between_snapshots="1") as cluster:
        await cluster.alter_acls(added=[on_cluster("leaver")])
        first = cluster.running[1]
        end = first._active.metadata.image.provenance.offset
        await wait_until(lambda: any(s.snapshot_id.offset >= end for s in first._quorum.snapshots))
        await cluster.stop()
        cluster.keys = {"allow_everyone_if_no_acl_found": allows_everyone}
        await cluster.start()
        await cluster.alter_acls(added=[on_cluster("backup")], deleted=[on_cluster("leaver")])
        await cluster.stop()

        await cluster.start(1)
        await wait_until(lambda: cluster.running[1]._active.metadata.image.acls)
        monkeypatch.setattr(startup_acls, "WAIT_MS", 1)
        for user in ("guest", "leaver"):
            channel = cluster.channel(user)
            assert await outcomes_of_quorum_calls(channel) == {DENIED}
            metadata: Any = MetadataServiceStub(channel)
            assert await outcome(metadata.Watch(WATCH).read()) is UNAVAILABLE
            assert await outcome(metadata.ListAcls(LIST_ACLS)) is UNAVAILABLE
            grant = admin_pb2.AlterAclsRequest(added=[on_cluster(user)], principal="User:CN=admin")
            assert await outcome(AdminServiceStub(channel).AlterAcls(grant)) is UNAVAILABLE
            assert (
                await outcome(metadata.FindController(metadata_pb2.FindControllerRequest())) is OK
            )
        assert await outcomes_of_quorum_calls(cluster.channel("backup")) == {OK}
        assert (
            await outcome(MetadataServiceStub(cluster.channel("admin")).ListAcls(LIST_ACLS)) is OK
        )

        monkeypatch.setattr(startup_acls, "WAIT_MS", 60_000)
        await cluster.start(2, 3)
        for user, expected in (("guest", DENIED), ("leaver", DENIED), ("backup", OK)):
            metadata = MetadataServiceStub(cluster.channel(user))
            assert await outcome(metadata.Watch(WATCH).read()) is expected


@pytest.mark.slow
async def test_a_controller_without_a_snapshot_finds_the_acls_in_its_log(tmp_path: Path) -> None:
    async with secured(tmp_path, 2) as cluster:
        await cluster.stop()
        await cluster.start(1)
        assert await outcomes_of_quorum_calls(cluster.channel("guest")) == {DENIED}
        assert await outcomes_of_quorum_calls(cluster.channel("node-2")) == {OK}


async def test_streams_end_when_their_right_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before their next request or response. Those of other users go on."""
    monkeypatch.setattr(interceptor, "RENEW_S", 10 * DEADLINE_S)
    async with secured(tmp_path, 1) as cluster, asyncio.timeout(DEADLINE_S):
        await cluster.alter_acls(added=[on_cluster("leaver"), on_cluster("backup")])
        channel = cluster.channel("leaver")
        watch: Any = MetadataServiceStub(channel).Watch(WATCH)
        other: Any = MetadataServiceStub(cluster.channel("backup")).Watch(WATCH)
        fetch: Any = QuorumServiceStub(channel).Fetch()
        await fetch.write(FETCH)
        for stream in (watch, other, fetch):
            await stream.read()

        await cluster.alter_acls(deleted=[on_cluster("leaver")])
        await cluster.alter_acls(added=[on_cluster("newcomer")])

        async def until_newcomer(stream: Any) -> None:
            while "newcomer" not in str(await stream.read()):
                pass

        await fetch.write(FETCH)
        assert await outcome(fetch.read()) is DENIED
        assert await outcome(until_newcomer(watch)) is DENIED
        assert await outcome(until_newcomer(other)) is OK


async def test_an_idle_stream_ends_too(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A stream of fetches has no response without a request. A watch reports its progress."""
    monkeypatch.setattr(interceptor, "RENEW_S", 0.01)
    async with secured(tmp_path, 1) as cluster:
        await cluster.alter_acls(added=[on_cluster("leaver")])
        fetch: Any = QuorumServiceStub(cluster.channel("leaver")).Fetch()
        await fetch.write(FETCH)
        await fetch.read()
        await cluster.alter_acls(deleted=[on_cluster("leaver")])
        assert await outcome(fetch.read()) is DENIED


@pytest.mark.slow
async def test_acls_cannot_lock_out_a_majority_of_the_controllers(tmp_path: Path) -> None:
    """One controller can be locked out, and the others commit the repair."""
    async with secured(tmp_path, 3) as cluster:
        leader = await cluster.active()
        one, other = (f"node-{node_id}" for node_id in cluster.addresses if node_id != leader)
        everybody = on_cluster("", AclOperation.ALL, Permission.DENY) | {"principal": "User:*"}
        for mistake in (
            {"added": [everybody]},
            {"deleted": [on_cluster(one), on_cluster(other)]},
            {"deleted": [on_cluster(one), on_cluster(f"node-{leader}")]},
        ):
            with pytest.raises(grpc.aio.AioRpcError, match="would lose CLUSTER_ACTION"):
                await cluster.alter_acls(**mistake)
        admin: Any = AdminServiceStub(cluster.channel("admin", leader))
        await admin.AlterAcls(admin_pb2.AlterAclsRequest(deleted=[on_cluster(one)]))
        assert await outcomes_of_quorum_calls(cluster.channel(one, leader)) == {DENIED}
        with pytest.raises(grpc.aio.AioRpcError, match="would lose CLUSTER_ACTION"):
            await admin.AlterAcls(admin_pb2.AlterAclsRequest(deleted=[on_cluster(other)]))
        await admin.AlterAcls(admin_pb2.AlterAclsRequest(added=[on_cluster(one)]))
        await cluster.alter_acls(added=[on_cluster("backup")])
        assert all(len(each._active.metadata.image.acls) == 4 for each in cluster.running.values())


@pytest.mark.slow
async def test_a_controller_refuses_a_certificate_that_no_rule_matches(tmp_path: Path) -> None:
    """The administrator's is matched by none either, but `super.users` names it."""
    rules = r"RULE:^(CN=node-\d)$/$1/"
    async with secured(tmp_path, 1, ssl_principal_mapping_rules=rules) as cluster:
        request = metadata_pb2.ListTopicsRequest()
        for user, expected in (("printer", grpc.StatusCode.UNAUTHENTICATED), ("node-1", OK)):
            metadata = MetadataServiceStub(cluster.channel(user))
            assert await outcome(metadata.ListTopics(request)) is expected
