"""The metadata count the decisions that assign replicas, for each leadership."""

from klamm.metadata import assignment_counts
from klamm.metadata.delta import MetadataDelta
from tests.unit.controller.active.world import ActiveWorld


async def serving_world() -> ActiveWorld:
    world = ActiveWorld()
    world.lead()
    await world.serving(1)
    return world


def decisions(world: ActiveWorld) -> list[int]:
    return [count.decisions for count in world.active.metadata.image.assignment_counts]


async def test_an_assignment_is_counted_in_its_own_batch_and_a_refusal_is_not() -> None:
    world = await serving_world()
    proposals = len(world.quorum.proposals)
    for name in ("a", "b", "a"):
        await world.committed(world.create(name))
    assert decisions(world) == [2]
    assert len(world.quorum.proposals) == proposals + 2


async def test_each_leadership_has_a_count_of_its_own() -> None:
    world = await serving_world()
    await world.committed(world.create("a"))
    world.quorum.elect(2)
    world.lead()
    await world.committed(world.create("b"))
    assert decisions(world) == [1, 1]


async def test_a_record_of_controllers_that_have_gone_back_shows_what_they_have_lost() -> None:
    """A running broker replays it on an image that has the lost assignment."""
    world = await serving_world()
    old_copy = world.active.metadata.image
    await world.committed(world.create("a"))
    image = world.active.metadata.image
    (seen,) = image.assignment_counts

    delta = MetadataDelta(image)
    record = assignment_counts.next_record(old_copy.assignment_counts, seen.leadership_id + 1)
    delta.replay(record, image.provenance.offset)

    assert not assignment_counts.includes(delta.apply(image.provenance).assignment_counts, seen)
