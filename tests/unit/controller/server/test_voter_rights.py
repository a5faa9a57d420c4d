"""Which voters count when a change of the ACLs might lock the quorum out."""

import pytest

from controller.raft.voters import Voter, VoterSet
from controller.server.call_authorizer import CallAuthorizer
from controller.server.interceptor import Permit
from controller.server.voter_rights import VoterRights
from klamm.common.errors import ApiError
from klamm.common.ids import NodeId
from klamm.common.persistent_map import Map
from klamm.config.security import AuthorizerConfig
from klamm.metadata.access import AccessControlEntry
from klamm.metadata.image import MetadataImage
from klamm.security.acls import Authorizer, Requester
from klamm.security.principals import PrincipalRules, Principals
from klamm.v1.quorum_pb2 import Caller, FetchRequest
from tests.clock import FakeClock
from tests.unit.controller.fake_quorum import ME, FakeQuorum
from tests.unit.controller.server.fakes import call_context
from tests.unit.controller.server.secured import on_cluster

CONFIG = AuthorizerConfig(super_users=frozenset({"User:ANONYMOUS"}), allows_without_acls=False)


def allowing(*users: str) -> Map[AccessControlEntry, None]:
    return Map({AccessControlEntry(**on_cluster(user)): None for user in users})


def rights_at(quorum: FakeQuorum) -> VoterRights:
    return VoterRights(CONFIG, quorum, lambda: Principals("User:CN=leader"))


async def open_stream(rights: VoterRights, fetch: FetchRequest) -> Permit | None:
    """Authorize a fetch by a super user, who keeps its right whatever the ACLs say."""
    acls = Authorizer(CONFIG, allowing)
    calls = CallAuthorizer(
        PrincipalRules("DEFAULT"), None, acls, MetadataImage, FakeClock(), "abc", voters=rights
    )
    return await calls.check("/klamm.v1.QuorumService/Fetch", call_context(), fetch)


@pytest.mark.parametrize(
    "fetch",
    [FetchRequest(caller=Caller(node_id=3), observer=True), FetchRequest(caller=Caller(node_id=4))],
    ids=["a broker with a voter's id", "a controller that is not a voter"],
)
async def test_only_voters_count_toward_the_remaining_majority(fetch: FetchRequest) -> None:
    rights = rights_at(FakeQuorum())
    rights.add_stream(NodeId(2), Requester("User:CN=follower", "127.0.0.1"))
    await open_stream(rights, fetch)
    with pytest.raises(ApiError, match="controllers 2 would lose CLUSTER_ACTION"):
        rights.check(allowing("leader", "follower"), allowing("leader"))


async def test_a_voter_that_has_disconnected_no_longer_counts() -> None:
    rights = rights_at(FakeQuorum())
    rights.add_stream(NodeId(2), Requester("User:CN=follower", "127.0.0.1"))
    fetch = FetchRequest(caller=Caller(node_id=3))
    permit = await open_stream(rights, fetch)
    rights.check(allowing("leader", "follower"), allowing("leader"))
    assert permit is not None
    permit.on_end()
    with pytest.raises(ApiError, match="controllers 2 would lose CLUSTER_ACTION"):
        rights.check(allowing("leader", "follower"), allowing("leader"))


def test_a_change_that_takes_no_right_away_needs_no_connected_majority() -> None:
    rights_at(FakeQuorum()).check(allowing("leader"), allowing("leader", "follower"))


def test_a_single_voter_needs_no_right() -> None:
    quorum = FakeQuorum()
    quorum.voters = VoterSet((Voter(node_id=ME),))
    rights_at(quorum).check(allowing("leader"), allowing())
