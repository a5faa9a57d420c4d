"""Whether a controller is ready, and which of its services can be used."""

import pytest

from controller.quorum.explanations import why_no_leader
from controller.server.readiness import ADMIN, CONTROLLER, METADATA, NODE, QUORUM, Readiness
from klamm.common.ids import NO_NODE, Epoch, NodeId, Offset
from klamm.common.not_ready import NotReady
from klamm.quorum_status import wording
from klamm.quorum_status.reasons import NoVote, NoVoteReason
from tests.unit.controller.fake_quorum import FakeQuorum
from tests.unit.controller.server.fakes import FakeMetadata, an_image


class Health:
    def __init__(self) -> None:
        self.said: dict[str, bool] = {}
        self.times = 0

    async def set_serving(self, service: str, *, serving: bool) -> None:
        self.said[service] = serving
        self.times += 1


async def test_each_service_is_healthy_when_it_can_be_used() -> None:
    quorum = FakeQuorum()
    data = FakeMetadata()
    health = Health()
    serving = Readiness(quorum, data, health)

    await serving._update()
    assert health.said == {
        NODE: False,
        QUORUM: True,
        METADATA: False,
        ADMIN: False,
        CONTROLLER: False,
    }
    assert len(serving.not_ready()) == 3

    # There is a leader, but this controller is behind.
    quorum.elect(2)
    quorum.high_watermark = Offset(10)
    await serving._update()
    assert not health.said[METADATA]
    assert serving.not_ready() == [NotReady("the metadata has not caught up: applied 0 of 10")]

    data.set_image(an_image(10))
    await serving._update()
    assert health.said == {
        NODE: True,
        QUORUM: True,
        METADATA: True,
        ADMIN: False,
        CONTROLLER: False,
    }
    assert serving.not_ready() == []

    # Only the leader accepts changes.
    quorum.elect(quorum.node_id)
    await serving._update()
    assert health.said == {NODE: True, QUORUM: True, METADATA: True, ADMIN: True, CONTROLLER: True}

    # Without a leader, reads succeed, but changes do not.
    quorum.leader = NO_NODE
    await serving._update()
    assert health.said == {
        NODE: False,
        QUORUM: True,
        METADATA: True,
        ADMIN: False,
        CONTROLLER: False,
    }
    assert serving.not_ready()[0].text == "no active controller is known in epoch 2"


async def test_without_a_majority_the_missing_voters_are_named() -> None:
    quorum = FakeQuorum()
    serving = Readiness(quorum, FakeMetadata(), Health())
    quorum.unreachable = quorum.peers[1:]
    why = "it cannot reach controller 2 at c2:9093, controller 3 at c3:9093"
    assert why in str(serving.not_ready())
    quorum.unreachable = quorum.peers[2:]
    assert "has not elected a leader yet" in str(serving.not_ready())
    quorum.silent = quorum.peers[1:2]
    assert why in str(serving.not_ready())
    quorum.elect(3)  # With a leader, missing voters are no reason any more.
    assert "are needed" not in str(serving.not_ready())


async def test_a_removed_voter_in_a_later_epoch_says_why_it_is_not_ready() -> None:
    """It does not know that it was removed, and has lost its vote file. Once, it waited without a
    message."""
    quorum = FakeQuorum()
    serving = Readiness(quorum, FakeMetadata(), Health())
    quorum.leader_in_lower_epoch = (NodeId(2), Epoch(7))
    why = "the others follow controller 2 in epoch 7, and do not accept controller 1 as a voter"
    assert any(reason.text.startswith(why) for reason in serving.not_ready())
    quorum.elect(3)
    assert not any(reason.text.startswith(why) for reason in serving.not_ready())


async def test_a_full_disk_explains_a_missing_leader_but_is_no_reason_by_itself() -> None:
    quorum = FakeQuorum()
    quorum.no_vote = NoVote(reason=NoVoteReason.DISK_FULL)
    serving = Readiness(quorum, FakeMetadata(), Health())
    assert "while its disk is full" in str(serving.not_ready())
    assert "recover" not in str(serving.not_ready())
    quorum.elect(3)
    assert "disk" not in str(serving.not_ready())


async def test_unchanged_health_is_not_reported_again() -> None:
    quorum = FakeQuorum()
    data = FakeMetadata()
    health = Health()
    serving = Readiness(quorum, data, health)
    await serving._update()
    said = health.times
    await serving._update()
    assert health.times == said


def test_a_controller_that_misses_a_voter_does_not_claim_that_none_leads() -> None:
    voters = FakeQuorum().peers
    why = wording.no_leader(1, why_no_leader(voters, voters[2:], None, has_log=True))
    assert why.startswith("controller 1 knows no leader, and cannot reach controller 3 at c3:9093")
    why = wording.no_leader(1, why_no_leader(voters, (), None, has_log=True))
    assert why.startswith("the quorum has not elected a leader yet")


@pytest.mark.parametrize(
    ("leader", "high_watermark", "applied"),
    [(NO_NODE, 10, 10), (2, 0, 0), (1, 10, 5)],
    ids=["only its own snapshot", "no high watermark yet", "a leader that is replaying its log"],
)
async def test_only_the_quorum_service_is_healthy_until_the_controller_has_caught_up(
    leader: int, high_watermark: int, applied: int
) -> None:
    quorum = FakeQuorum()
    quorum.elect(leader)
    quorum.high_watermark = Offset(high_watermark)
    data = FakeMetadata()
    data.set_image(an_image(applied))
    health = Health()
    await Readiness(quorum, data, health)._update()
    assert [service for service, is_serving in health.said.items() if is_serving] == [QUORUM]


def test_a_controller_without_a_vote_is_not_ready() -> None:
    """Otherwise a rolling restart would stop the next voter, and lose the majority."""
    quorum = FakeQuorum()
    quorum.no_vote = NoVote(reason=NoVoteReason.JOINING)
    reasons = Readiness(quorum, FakeMetadata(), Health()).not_ready()
    assert quorum.no_vote_reason in [reason.text for reason in reasons]
