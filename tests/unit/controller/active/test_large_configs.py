"""A request whose records are too large for one proposal is refused as a whole."""

import pytest

from controller.plan.configs import Alteration, AlterResource, Operation
from controller.plan.topics import NewTopic
from klamm.common.errors import ErrorCode
from klamm.metadata.records import ResourceType
from tests.unit.controller.active.world import CAUSE, ActiveWorld, refused

KEY = "leader.replication.throttled.replicas"


async def test_a_refused_large_request_has_no_effect_on_later_decisions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("controller.active.decisions.PROPOSAL_BYTES_MAX", 100_000)
    world = ActiveWorld()
    world.lead()
    await world.serving(1)
    value = ",".join(["0:1"] * 1_000)
    names = tuple(f"t{number}" for number in range(40))
    await world.committed(
        world.active.create_topics(tuple(NewTopic(name=name) for name in names), CAUSE, 1_000)
    )
    assert len(names) * len(value) > 100_000
    asked = tuple(
        AlterResource(ResourceType.TOPIC, name, (Alteration(KEY, Operation.SET, value),))
        for name in names
    )
    proposals = len(world.quorum.proposals)
    code = await refused(world.active.incremental_alter_configs(asked, CAUSE, 1_000))
    assert code is ErrorCode.POLICY_VIOLATION
    assert len(world.quorum.proposals) == proposals
    assert world.active.metadata.pending.image == world.active.metadata.image
    assert (await world.committed(world.create("a")))[0][0].error is ErrorCode.NONE
