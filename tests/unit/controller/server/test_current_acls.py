"""A controller that is out of date neither allows nor denies a call by its old ACLs."""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock
from uuid import UUID

import grpc
import grpc.aio
import pytest

from controller.active import caller_rights
from controller.active.feature_updates import FeatureUpdates
from controller.active.voter_changes import VoterChanges
from controller.plan.decision import Decision
from controller.server import admin_service, metadata_service
from controller.server.call_authorizer import CallAuthorizer
from controller.server.current_acls import CurrentAcls
from controller.server.error_responder import ErrorResponder
from controller.server.grpc_server import GrpcServer
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.common.ids import NO_NODE, NodeId, Offset, TopicId
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import AccessControlEntry, AclOperation
from klamm.metadata.codec import encode
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import (
    AccessControlEntryRecord,
    MetadataRecord,
    NoOpRecord,
    TopicRecord,
)
from klamm.rpc.channel import open_channel
from klamm.security.acls import Authorizer
from klamm.security.principals import ANONYMOUS, PrincipalRules
from klamm.v1 import admin_pb2 as admin
from klamm.v1 import controller_pb2, quorum_pb2, records_pb2
from klamm.v1 import metadata_pb2 as pb
from klamm.v1.admin_pb2_grpc import AdminServiceStub, add_AdminServiceServicer_to_server
from klamm.v1.metadata_pb2_grpc import MetadataServiceStub, add_MetadataServiceServicer_to_server
from tests.deadline import DEADLINE_MS, DEADLINE_S, wait_until
from tests.unit.controller.active.world import CAUSE, ActiveWorld, run_ready_tasks
from tests.unit.controller.fake_quorum import ME
from tests.unit.controller.server.fakes import LOCAL, batch_of, call_context
from tests.unit.controller.server.secured import (
    DENIED,
    OK,
    UNAVAILABLE,
    on_cluster,
    outcome,
    secured,
)

CONFIG = AuthorizerConfig(super_users=frozenset(), allows_without_acls=False)
ACL = AccessControlEntry(**on_cluster("", AclOperation.ALL))._replace(principal=ANONYMOUS)
GRANT = AccessControlEntryRecord(ACL)
REVOCATION = AccessControlEntryRecord(ACL, removed=True)
SECRET = TopicRecord(name="secret", topic_id=TopicId(UUID(int=1)))
OTHER_LEADER = NodeId(2)
NOT_CONTROLLER = grpc.StatusCode.FAILED_PRECONDITION


class Node(ActiveWorld):
    """A standby behind a real server. Its callers are User:ANONYMOUS."""

    def __init__(self) -> None:
        super().__init__()
        self.log = self.active.metadata
        self.quorum.elect(OTHER_LEADER)
        self.unfetched: list[MetadataRecord] = []
        """Records that the leader has committed, but that reach this controller only after it has
        asked for a read index."""
        self.read_indexes = 0
        self.quorum.read_index = self._read_index  # type: ignore[method-assign]
        self.voter_changes = AsyncMock(VoterChanges)
        self.service = metadata_service.MetadataService(self.quorum, self.log, self.clock)
        self.calls = CallAuthorizer(
            PrincipalRules("DEFAULT"),
            None,
            Authorizer(CONFIG, lambda: self.log.image.acls),
            lambda: self.log.image,
            self.clock,
            "abc",
            current=CurrentAcls(CONFIG, self.quorum, self.log, self.service.freshness),
        )
        self.checked = 0
        """How many calls have been allowed on arrival."""
        self.server = GrpcServer("127.0.0.1", 0)
        self.server.interceptor.check = self._check
        changes = admin_service.AdminService(
            self.active,
            self.quorum,
            self.voter_changes,
            Mock(FeatureUpdates),
            ErrorResponder(self.quorum),
        )
        self.server.add(
            admin_service.NAME, lambda server: add_AdminServiceServicer_to_server(changes, server)
        )
        self.server.add(
            metadata_service.NAME,
            lambda server: add_MetadataServiceServicer_to_server(self.service, server),
        )
        self.channel = open_channel(f"127.0.0.1:{self.server.port}")
        self.admin: Any = AdminServiceStub(self.channel)
        self.metadata: Any = MetadataServiceStub(self.channel)
        self.fetch(NoOpRecord())

    def fetch(self, *records: MetadataRecord) -> None:
        """Receive and apply records that another leader has committed."""
        self.quorum.commit(batch_of(self.quorum.high_watermark, encode(records, CAUSE)))

    async def propose(self, record: MetadataRecord) -> "asyncio.Task[object]":
        """Append a record as the leader, and return the task that waits for its commit."""
        task = asyncio.create_task(
            self.log.decide(lambda *_: Decision((record,), None), CAUSE, DEADLINE_MS)
        )
        await run_ready_tasks()
        return task

    async def sent(self, call: Awaitable[object]) -> "asyncio.Task[grpc.StatusCode]":
        """Wait until a call has been allowed on arrival, and return a task with its outcome."""
        task = asyncio.create_task(outcome(call))
        await wait_until(lambda: self.checked)
        await run_ready_tasks()
        return task

    async def _check(self, method: str, context: Any, request: Any) -> Any:
        permit = await self.calls.check(method, context, request)
        self.checked += 1
        return permit

    async def _read_index(self, timeout_ms: int) -> Offset:
        self.read_indexes += 1
        if self.quorum.leader == NO_NODE or self.quorum.is_cut_off:
            raise UnreachableError("no leader answers")
        if self.unfetched:
            self.fetch(*self.unfetched)
            self.unfetched.clear()
        return self.quorum.high_watermark


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr("controller.active.decisions.CLAIM_WAIT_MS", DEADLINE_MS)
    node = Node()
    await node.server.start()
    yield node
    await node.channel.close()
    await node.server.stop(grace_ms=0)


def add_acl(node: Node, **fields: Any) -> Any:
    return node.admin.AlterAcls(admin.AlterAclsRequest(added=[on_cluster("friend")], **fields))


# ── changes ──────────────────────────────────────────────────────────────────────────────────


@pytest.mark.parametrize("forwarded_for", ["", "User:alice"], ids=["own", "forwarded"])
async def test_a_new_leader_denies_a_change_that_its_predecessor_has_forbidden(
    node: Node, forwarded_for: str
) -> None:
    """The call arrives after the election, but before the revocation has been applied."""
    node.fetch(GRANT)
    node.quorum.leader = ME
    call = await node.sent(add_acl(node, principal=forwarded_for))
    node.fetch(REVOCATION)
    node.lead()
    await wait_until(lambda: call.done() or node.quorum.proposals)
    assert not node.quorum.proposals
    assert await call is DENIED


async def test_a_new_leader_does_not_validate_a_forbidden_change(node: Node) -> None:
    node.fetch(GRANT)
    node.quorum.leader = ME
    request = admin.CreateTopicsRequest(topics=[admin.NewTopic(name="secret")], validate_only=True)
    call = await node.sent(node.admin.CreateTopics(request))
    node.fetch(REVOCATION, SECRET)
    node.lead()
    assert await call is DENIED


async def test_a_topic_id_that_was_unknown_on_arrival_is_protected_by_its_name(node: Node) -> None:
    node.quorum.leader = ME
    request = admin.DeleteTopicsRequest(
        topics=[admin.TopicReference(topic_id=SECRET.topic_id.bytes)]
    )
    call = await node.sent(node.admin.DeleteTopics(request))
    node.fetch(SECRET)
    node.lead()
    await wait_until(lambda: call.done() or node.quorum.proposals)
    assert not node.quorum.proposals
    assert await call is DENIED


@pytest.mark.parametrize("is_committed", [True, False], ids=["committed", "lost"])
async def test_a_change_behind_a_revocation_is_denied_only_if_that_commits(
    node: Node, is_committed: bool
) -> None:
    node.fetch(GRANT)
    node.lead()
    revoking = await node.propose(REVOCATION)
    call = await node.sent(add_acl(node))
    assert len(node.quorum.proposals) == 1
    if is_committed:
        node.quorum.commit()
    else:
        node.quorum.elect(OTHER_LEADER)
    assert await call is (DENIED if is_committed else NOT_CONTROLLER)
    await asyncio.gather(revoking, return_exceptions=True)


async def test_a_change_ahead_of_a_revocation_succeeds_without_a_read_index(node: Node) -> None:
    node.fetch(GRANT)
    node.lead()
    call = await node.sent(add_acl(node))
    revoking = await node.propose(REVOCATION)
    node.quorum.commit()
    await revoking
    assert await call is OK
    assert node.read_indexes == 0


async def test_a_deposed_leader_does_not_deny_a_change(node: Node) -> None:
    """Its successor may have granted the right."""
    node.lead()
    node.quorum.is_cut_off = True
    assert await outcome(add_acl(node)) is UNAVAILABLE


async def test_a_lagging_standby_redirects_a_change_that_has_just_been_allowed(node: Node) -> None:
    assert await outcome(add_acl(node)) is DENIED
    node.unfetched = [GRANT]
    assert await outcome(add_acl(node)) is NOT_CONTROLLER


async def test_a_node_that_has_just_been_allowed_can_name_another_user(node: Node) -> None:
    node.unfetched = [GRANT]
    request = admin.AlterAclsRequest(principal="User:alice")
    await node.calls.check("/klamm.v1.AdminService/AlterAcls", call_context(), request)
    assert request.principal == "User:alice"


async def test_a_new_leader_does_not_change_the_quorum_by_a_revoked_right(node: Node) -> None:
    node.fetch(GRANT)
    node.quorum.leader = ME
    node.unfetched = [REVOCATION]
    transfer = admin.TransferLeadershipRequest(voter_id=OTHER_LEADER)
    assert await outcome(node.admin.TransferLeadership(transfer)) is DENIED
    assert node.quorum.leader == ME

    node.fetch(GRANT)
    node.unfetched = [REVOCATION]
    dry_run = admin.ChangeVotersRequest(remove=records_pb2.Voter(voter_id=3), dry_run=True)
    assert await outcome(node.admin.ChangeVoters(dry_run)) is DENIED
    assert not node.voter_changes.mock_calls


def require_acl(image: MetadataImage) -> None:
    if ACL not in image.acls:
        raise ApiError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, "not authorized")


async def test_a_voter_change_behind_a_revocation_is_denied(node: Node) -> None:
    """A voter change can wait for a long time before it is appended."""
    node.fetch(GRANT)
    node.lead()
    revoking = await node.propose(REVOCATION)
    append = AsyncMock()
    with caller_rights.checked_by(require_acl):
        changing = asyncio.create_task(node.log.append_between_decisions(append, DEADLINE_MS))
    await run_ready_tasks()
    assert not changing.done(), "the revocation can still be lost"
    node.quorum.commit()
    await revoking
    with pytest.raises(ApiError, match="not authorized"):
        await changing
    append.assert_not_called()


@pytest.mark.parametrize("first_step", ["decision", "voter change"])
async def test_a_call_is_not_denied_between_its_steps(node: Node, first_step: str) -> None:
    """Replacing a voter takes two steps, and so can registering a broker."""
    node.fetch(GRANT)
    node.lead()
    may_continue = asyncio.Event()

    async def write() -> None:
        await node.log.decide(lambda *_: Decision((NoOpRecord(),), None), CAUSE, DEADLINE_MS)

    async def call() -> None:
        with caller_rights.checked_by(require_acl):
            if first_step == "decision":
                await write()
            else:
                await node.log.append_between_decisions(AsyncMock(return_value=0), DEADLINE_MS)
            await may_continue.wait()
            await write()

    async def finish() -> None:
        may_continue.set()
        await calling

    calling = asyncio.create_task(call())
    await run_ready_tasks()
    revoking = await node.propose(REVOCATION)
    node.quorum.commit()
    await revoking
    await node.committed(finish())


# ── reads ────────────────────────────────────────────────────────────────────────────────────

READS = {
    "DescribeCluster": pb.DescribeClusterRequest(),
    "ListTopics": pb.ListTopicsRequest(),
    "DescribeTopics": pb.DescribeTopicsRequest(names=["secret"]),
    "ListAcls": pb.ListAclsRequest(),
    "Watch": pb.WatchRequest(from_offset=0),
    "WatchPartitions": pb.WatchPartitionsRequest(),
    "Backup": pb.BackupRequest(),
}


async def read(node: Node, method: str, request: Any) -> grpc.StatusCode:
    """The outcome of a query, or of reading a stream's first response."""
    call = getattr(node.metadata, method)(request)
    try:
        return await outcome(call.read() if hasattr(call, "read") else call)
    finally:
        call.cancel()


@pytest.mark.parametrize("method", READS)
async def test_a_lagging_standby_denies_a_read_after_a_revocation(node: Node, method: str) -> None:
    node.fetch(GRANT)
    node.unfetched = [REVOCATION, SECRET]
    assert await read(node, method, READS[method]) is DENIED


@pytest.mark.parametrize("method", READS)
async def test_a_lagging_standby_allows_a_read_after_a_grant(node: Node, method: str) -> None:
    node.unfetched = [GRANT]
    assert await read(node, method, READS[method]) is OK


async def test_an_allowed_query_takes_one_read_index(node: Node) -> None:
    node.fetch(GRANT)
    assert await read(node, "ListTopics", READS["ListTopics"]) is OK
    assert node.read_indexes == 1


async def test_a_later_page_is_denied_after_a_revocation(node: Node) -> None:
    node.fetch(GRANT, SECRET, TopicRecord(name="orders", topic_id=TopicId(UUID(int=2))))
    first = await node.metadata.ListTopics(pb.ListTopicsRequest(page_size=1), timeout=DEADLINE_S)
    node.unfetched = [REVOCATION]
    request = pb.ListTopicsRequest(page_token=first.next_page_token)
    assert await read(node, "ListTopics", request) is DENIED


async def test_an_error_does_not_describe_the_log_after_a_revocation(node: Node) -> None:
    node.fetch(GRANT)
    node.unfetched = [REVOCATION]
    assert await read(node, "Watch", pb.WatchRequest(from_offset=1_000)) is DENIED


@pytest.mark.parametrize(
    ("known", "awaited", "expected"), [(GRANT, REVOCATION, DENIED), (NoOpRecord(), GRANT, OK)]
)
async def test_a_bounded_read_is_authorized_at_its_offset(
    node: Node, known: MetadataRecord, awaited: MetadataRecord, expected: grpc.StatusCode
) -> None:
    node.fetch(known)
    bounded = pb.Consistency(
        level=pb.CONSISTENCY_LEVEL_BOUNDED,
        min_offset=node.quorum.high_watermark + 1,
        timeout_ms=min(DEADLINE_MS, 60_000),
    )
    node.unfetched.append(awaited)
    node.log.wait_applied = AsyncMock(side_effect=lambda *_: node.fetch(awaited))  # type: ignore[method-assign]
    assert await read(node, "ListTopics", pb.ListTopicsRequest(consistency=bounded)) is expected


async def test_an_exact_read_is_not_authorized_by_the_acls_of_the_past(node: Node) -> None:
    node.fetch(GRANT)
    exact = pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=node.quorum.high_watermark)
    node.fetch(REVOCATION)
    assert await read(node, "ListTopics", pb.ListTopicsRequest(consistency=exact)) is DENIED


async def test_a_watch_does_not_run_ahead_of_the_acls(node: Node) -> None:
    """The log has a committed revocation and a later topic, but the image has neither yet."""
    node.fetch(GRANT)
    start = node.quorum.high_watermark
    watch = node.metadata.Watch(pb.WatchRequest(from_offset=-1, allow_stale=True))
    await watch.read()
    node.quorum.machine = None
    node.fetch(REVOCATION, SECRET)

    def replay(*_: object) -> None:
        if node.log.image.provenance.offset == start:
            node.log.on_commit((memoryview(node.quorum.read_committed(start, 1_000)),))

    node.log.wait_applied = AsyncMock(side_effect=replay)  # type: ignore[method-assign]
    assert await outcome(watch.read()) is DENIED


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        ("MetadataService/ListTopics", pb.ListTopicsRequest(consistency=LOCAL)),
        ("MetadataService/Backup", pb.BackupRequest(consistency=LOCAL)),
        ("MetadataService/Watch", pb.WatchRequest(allow_stale=True)),
        ("MetadataService/DescribeQuorum", pb.MetadataServiceDescribeQuorumRequest()),
        ("QuorumService/DescribeQuorum", quorum_pb2.DescribeQuorumRequest()),
        ("QuorumService/Vote", quorum_pb2.VoteRequest()),
        ("LivenessService/Hold", controller_pb2.HoldRequest()),
    ],
)
async def test_calls_that_need_no_leader_are_decided_without_one(
    node: Node, method: str, request_: Any
) -> None:
    node.quorum.elect(NO_NODE)
    with pytest.raises(ApiError, match="not authorized"):
        await node.calls.check(f"/klamm.v1.{method}", call_context(), request_)
    node.fetch(GRANT)
    await node.calls.check(f"/klamm.v1.{method}", call_context(), request_)
    assert node.read_indexes == 0


async def test_a_whole_controller_confirms_its_acls_before_it_denies_a_call(tmp_path: Path) -> None:
    async with secured(tmp_path, 1) as cluster:
        metadata: Any = MetadataServiceStub(cluster.channel("guest"))
        assert await outcome(metadata.ListAcls(pb.ListAclsRequest())) is DENIED
        cluster.running[1]._quorum.read_index = AsyncMock(side_effect=UnreachableError("cut off"))
        assert await outcome(metadata.ListAcls(pb.ListAclsRequest())) is UNAVAILABLE
        assert await outcome(metadata.ListAcls(pb.ListAclsRequest(consistency=LOCAL))) is DENIED


async def test_a_user_without_rights_cannot_wait_for_an_offset(tmp_path: Path) -> None:
    async with secured(tmp_path, 1) as cluster:
        metadata: Any = MetadataServiceStub(cluster.channel("guest"))
        for far_ahead in (
            pb.Consistency(level=pb.CONSISTENCY_LEVEL_BOUNDED, min_offset=10**9),
            pb.Consistency(level=pb.CONSISTENCY_LEVEL_EXACT, offset=10**9),
        ):
            request = pb.ListAclsRequest(consistency=far_ahead)
            assert await outcome(metadata.ListAcls(request)) is DENIED
