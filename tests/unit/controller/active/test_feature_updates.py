"""Changes of feature levels: the active controller first asks all voters what they support."""

from collections.abc import Callable

import pytest

from controller.active.feature_updates import FeatureUpdates
from controller.plan.features import FeatureChange, FeatureUpdate
from controller.quorum.state_machine import Peer
from controller.raft.voters import Voter, VoterSet
from klamm.common.errors import ApiError, ErrorCode, NotControllerError
from klamm.common.ids import NodeId
from klamm.metadata.features import (
    METADATA_VERSION,
    METADATA_VERSION_MAX,
    Supported,
    SupportedFeature,
    supported,
)
from klamm.metadata.records import Cause
from tests.unit.controller.active.world import ActiveWorld
from tests.unit.controller.fake_quorum import ME

CAUSE = Cause(principal="User:a", request="UpdateFeatures")
UPDATE = (FeatureUpdate(METADATA_VERSION, METADATA_VERSION_MAX),)
CHANGE = FeatureChange(METADATA_VERSION, 0, METADATA_VERSION_MAX)


class Cluster(ActiveWorld):
    """Three voters. A test determines what two of them support."""

    def __init__(self) -> None:
        super().__init__()
        self.says: dict[int, Supported] = {2: supported(), 3: supported()}
        self.meanwhile: Callable[[], None] = lambda: None
        self.vote(1, 2, 3)
        self.quorum.supported_by = self._supported_by  # type: ignore[method-assign]
        self.features = FeatureUpdates(self.quorum, self.active.metadata, self.clock)

    def vote(self, *ids: int) -> None:
        peers = tuple(Peer(node_id=NodeId(node_id), address=f"h:{node_id}") for node_id in ids)
        self.quorum.peers = peers
        voters = VoterSet(tuple(Voter(node_id=peer.node_id) for peer in peers))
        self.quorum.voters = voters

    async def _supported_by(self, voter: Peer, timeout_ms: int) -> Supported:
        assert voter.node_id != ME
        self.meanwhile()
        if voter.node_id not in self.says:
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, "nobody answers")
        return self.says[voter.node_id]

    async def update(self, *, validate_only: bool = False) -> tuple[FeatureChange, ...]:
        call = self.features.update(UPDATE, CAUSE, 1_000, validate_only=validate_only)
        changes, _ = await self.committed(call)
        return changes


@pytest.fixture
async def cluster() -> Cluster:
    made = Cluster()
    made.lead()
    return made


async def test_a_level_is_finalized_when_it_is_committed(cluster: Cluster) -> None:
    assert await cluster.update(validate_only=True) == (CHANGE,)
    assert METADATA_VERSION not in cluster.active.metadata.image.features
    assert await cluster.update() == (CHANGE,)
    assert cluster.active.metadata.image.features[METADATA_VERSION] == METADATA_VERSION_MAX
    headers = dict(cluster.quorum.proposals[-1][1][0].headers)
    assert headers["request"] == b"UpdateFeatures"


async def test_an_upgrade_names_a_voter_that_does_not_respond_or_is_too_old(
    cluster: Cluster,
) -> None:
    del cluster.says[3]
    with pytest.raises(ApiError, match="controller 3") as raised:
        await cluster.update()
    assert raised.value.code is ErrorCode.FEATURE_UPDATE_FAILED
    cluster.says[3] = (SupportedFeature(METADATA_VERSION, 1, 21),)
    with pytest.raises(ApiError, match="controller 3") as raised:
        await cluster.update()
    assert raised.value.code is ErrorCode.INVALID_UPDATE_VERSION
    assert not cluster.quorum.proposals


async def test_a_voter_that_is_added_meanwhile_is_asked_too(cluster: Cluster) -> None:
    cluster.meanwhile = lambda: cluster.vote(1, 2, 3, 4)
    with pytest.raises(ApiError, match="controller 4"):
        await cluster.update()
    cluster.says[4] = supported()
    assert await cluster.update() == (CHANGE,)


async def test_a_standby_refuses_changes_of_features(cluster: Cluster) -> None:
    cluster.quorum.elect(2)
    with pytest.raises(NotControllerError):
        await cluster.update()
    cluster.lead()
    cluster.meanwhile = lambda: cluster.quorum.elect(2)
    with pytest.raises(NotControllerError):
        await cluster.update()
