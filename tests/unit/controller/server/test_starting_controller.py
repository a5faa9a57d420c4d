"""The ACLs and the cluster identity of a controller that has not replayed its log yet."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from uuid import UUID

import pytest

from controller.server import own_identity, startup_acls
from controller.server.call_authorizer import CallAuthorizer
from controller.server.metadata_service import MetadataService
from controller.server.own_identity import OwnIdentity
from controller.server.startup_acls import StartupAcls
from klamm.common.errors import ApiError, UnreachableError
from klamm.common.identity import HEADER, Identity, IdentityMismatchError
from klamm.common.ids import Epoch, Offset, format_uuid
from klamm.common.persistent_map import Map
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import AccessControlEntry
from klamm.metadata.codec import encode
from klamm.metadata.records import (
    AccessControlEntryRecord,
    ClusterUidRecord,
    MetadataRecord,
    NoOpRecord,
)
from klamm.security.acls import Authorizer
from klamm.security.principals import PrincipalRules
from klamm.storage.epochs import EpochChain
from klamm.storage.record_batch import build_batch
from klamm.v1 import metadata_pb2, quorum_pb2
from tests.clock import FakeClock
from tests.deadline import wait_until
from tests.unit.controller.active.world import run_ready_tasks
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import CAUSE, FakeMetadata, an_image, call_context
from tests.unit.controller.server.secured import on_cluster

CONFIG = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
ACL = AccessControlEntry(**on_cluster(""))._replace(principal="User:ANONYMOUS")
UID = UUID(int=1)
OURS = Identity("abc", format_uuid(UID))
THEIRS = Identity("abc", format_uuid(UUID(int=2)))
SNAPSHOT = replace(an_image(5), acls=Map({ACL: None}), cluster_uid=UID)
LIST_TOPICS = "/klamm.v1.MetadataService/ListTopics"


class Starting(FakeQuorum):
    """A controller with at most a few batches on its disk. It has applied nothing."""

    def __init__(self) -> None:
        super().__init__()
        self.stored_log = EpochChain()
        self.batches: list[bytes] = []
        self.metadata = FakeMetadata()
        self.acls = StartupAcls(CONFIG, self, self.metadata)
        self.identity = OwnIdentity(self, self.metadata)

    def store(self, *records: MetadataRecord, epoch: int = 1) -> None:
        """Replace the log by one with only these records, each in a batch of its own."""
        self.stored_log = EpochChain().append(Epoch(epoch), len(records))
        self.batches = [
            build_batch(
                encode((record,), CAUSE),
                base_offset=Offset(offset),
                leader_epoch=Epoch(epoch),
                timestamp_ms=1,
            )
            for offset, record in enumerate(records)
        ]

    def store_snapshot(self) -> None:
        """Let the log start after SNAPSHOT, which is not loaded yet."""
        self.stored_log = EpochChain().begin_at(SNAPSHOT.provenance)
        self.log_start_offset = SNAPSHOT.provenance.offset

    def read_stored(self, start_offset: Offset, max_bytes: int) -> bytes:
        assert start_offset >= self.log_start_offset, "the log does not contain this offset"
        return b"".join(self.batches[start_offset : start_offset + 1])

    async def call_as_client_of(self, cluster: Identity, method: str = LIST_TOPICS) -> None:
        await self.identity.check(method, call_context((HEADER, cluster.to_header())))


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Starting]:
    monkeypatch.setattr(startup_acls, "WAIT_MS", 0)
    monkeypatch.setattr(startup_acls, "ATTEMPT_MS", 0)
    monkeypatch.setattr(own_identity, "SNAPSHOT_WAIT_MS", 0)
    node = Starting()
    catching_up = asyncio.create_task(node.acls.run())
    yield node
    catching_up.cancel()


async def test_the_acls_are_loaded_only_when_the_leaders_offset_is_applied(node: Starting) -> None:
    node.index = SNAPSHOT.provenance.offset
    await run_ready_tasks()
    with pytest.raises(UnreachableError):
        await node.acls.wait_caught_up()
    node.metadata.set_image(SNAPSHOT)
    await wait_until(lambda: node.acls.is_caught_up)


@pytest.mark.parametrize("state", ["loading a snapshot", "replacing the log"])
async def test_calls_must_be_retried_while_the_disk_cannot_be_searched(
    node: Starting, state: str
) -> None:
    if state == "loading a snapshot":
        node.store_snapshot()
    else:
        node.stored_log = None
    with pytest.raises(UnreachableError, match="has not loaded its ACLs"):
        await node.acls.own_log_authorizer()
    with pytest.raises(UnreachableError, match="is loading its metadata"):
        await node.call_as_client_of(THEIRS)


async def test_calls_must_be_retried_if_the_log_cannot_be_read(node: Starting) -> None:
    node.store(ClusterUidRecord(UID))
    node.batches.clear()
    with pytest.raises(UnreachableError, match="is loading its metadata"):
        await node.call_as_client_of(OURS)


async def test_a_truncated_acl_no_longer_counts(node: Starting) -> None:
    node.store(AccessControlEntryRecord(ACL))
    assert ACL in (await node.acls.own_log_authorizer()).acls
    node.store(NoOpRecord(), epoch=2)
    assert ACL not in (await node.acls.own_log_authorizer()).acls


async def test_the_acls_of_a_loaded_snapshot_count(node: Starting) -> None:
    node.store_snapshot()
    node.metadata.set_image(SNAPSHOT)
    assert ACL in (await node.acls.own_log_authorizer()).acls


async def test_a_stream_opened_during_startup_is_checked_against_later_acls(node: Starting) -> None:
    node.store(AccessControlEntryRecord(ACL))
    latest = Authorizer(CONFIG, lambda: node.metadata.image.acls)
    calls = CallAuthorizer(
        PrincipalRules("DEFAULT"),
        None,
        latest,
        lambda: node.metadata.image,
        FakeClock(),
        "abc",
        node.acls,
    )
    permit = await calls.check(
        "/klamm.v1.QuorumService/Fetch", call_context(), quorum_pb2.FetchRequest()
    )
    assert permit is not None
    assert permit.renew is not None
    node.index = Offset(2)
    node.metadata.set_image(an_image(2))  # The second record deleted the ACL.
    await wait_until(lambda: node.acls.is_caught_up)
    with pytest.raises(ApiError, match="not authorized"):
        await permit.renew()


async def test_the_cluster_uid_on_the_disk_keeps_other_clusters_clients_out(node: Starting) -> None:
    node.store(ClusterUidRecord(UID), NoOpRecord())
    with pytest.raises(IdentityMismatchError):
        await node.call_as_client_of(THEIRS)
    await node.call_as_client_of(OURS)


async def test_find_controller_reports_the_cluster_uid_on_the_disk(node: Starting) -> None:
    node.store(ClusterUidRecord(UID), NoOpRecord())
    service = MetadataService(node, node.metadata, FakeClock())
    response = await service.FindController(metadata_pb2.FindControllerRequest(), call_context())
    assert response.header.cluster_uid == OURS.cluster_uid


async def test_a_cluster_uid_that_may_be_uncommitted_is_not_reported(node: Starting) -> None:
    """The next leader may write another uid, and a client would keep the first for ever."""
    node.store(ClusterUidRecord(UUID(int=2)))
    assert await node.identity.load()
    assert node.identity.current == Identity("abc", "")
    node.store(ClusterUidRecord(UID), NoOpRecord(), epoch=2)
    assert await node.identity.load()
    assert node.identity.current == OURS


async def test_an_empty_controller_only_helps_clients_find_the_leader(node: Starting) -> None:
    """Its first records may turn out to belong to a new cluster."""
    await node.call_as_client_of(OURS, "/klamm.v1.MetadataService/FindController")
    with pytest.raises(UnreachableError, match="has no metadata yet"):
        await node.call_as_client_of(OURS)
