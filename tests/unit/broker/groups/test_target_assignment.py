"""An assignment from the thread is used only for the inputs that it was computed from."""

from dataclasses import replace
from uuid import UUID

from broker.groups.target_assignment import AssignmentInputs, Subscription, TargetAssignments

TOPIC_IDS = {f"topic-{number}": UUID(int=1 + number) for number in range(300)}
NAMES = tuple(TOPIC_IDS)
COSTLY = AssignmentInputs(
    assignor="range",
    subscribers={Subscription(NAMES[number:], None): {f"m{number}": None} for number in range(150)},
    matches={},
    topic_ids=TOPIC_IDS,
    partition_counts=dict.fromkeys(TOPIC_IDS.values(), 1),
    previous={},
)


def test_members_with_the_same_subscription_get_their_assignment_at_once() -> None:
    members = dict.fromkeys(f"m{number}" for number in range(2_000))
    inputs = replace(COSTLY, subscribers={Subscription(NAMES, None): members})
    targets = TargetAssignments().get(inputs)
    assert targets is not None
    assert sum(map(len, targets.values())) == len(NAMES)


async def test_an_outdated_assignment_is_computed_again() -> None:
    assignments = TargetAssignments()
    assert assignments.get(COSTLY) is None
    await assignments.compute_pending()

    grown = replace(COSTLY, partition_counts=dict.fromkeys(TOPIC_IDS.values(), 2))
    assert assignments.get(grown) is None
    assert assignments.needs_computation
    await assignments.compute_pending()
    targets = assignments.get(grown)
    assert targets is not None
    assert sum(map(len, targets.values())) == 2 * len(NAMES)
