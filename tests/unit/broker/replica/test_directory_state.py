"""What happens to a replica's directory: a table of states, assignments and histories."""

from itertools import product
from uuid import UUID

import pytest

from broker.replica.directory_state import (
    NOT_CREATED,
    Action,
    Assignment,
    Directory,
    State,
    decide,
)
from klamm.common.ids import NO_EPOCH, NO_NODE, Epoch, Offset, TopicId
from tests.unit.broker.api.worlds import ME, TOPIC_ID, TWO, partition_image

OPEN = Action.OPEN
CREATE = Action.CREATE
WAIT = Action.WAIT
REPORT = Action.REPORT_LOSS
STRAY = Action.KEEP_AS_STRAY
DELETE = Action.DELETE
FORGET = Action.FORGET

IN_SYNC = partition_image(leader=TWO, leader_epoch=5)
BEHIND = IN_SYNC._replace(isr=(TWO,))
UNCLEAN = BEHIND._replace(unclean_epoch=Epoch(3))
LEADERLESS = UNCLEAN._replace(leader=NO_NODE, isr=())

PARTITIONS = {
    "in sync": IN_SYNC,
    "behind": BEHIND,
    "lost": BEHIND._replace(lost=(ME,)),
    "lost, no leader": BEHIND._replace(lost=(ME,), leader=NO_NODE, isr=()),
    "unclean": UNCLEAN,
    "unclean, leading": UNCLEAN._replace(leader=ME, isr=(ME,)),
    "unclean, eligible": UNCLEAN._replace(elr=(ME,)),
    "unclean, no leader": LEADERLESS,
    "unclean, another is eligible": LEADERLESS._replace(elr=(TWO,), last_known_leader=ME),
}
ASSIGNMENTS: dict[str, Assignment | None] = {
    "none": None,
    "another topic": Assignment(TopicId(UUID(int=1)), IN_SYNC),
    **{name: Assignment(TOPIC_ID, partition) for name, partition in PARTITIONS.items()},
}

TABLE = [
    # The state, the assignment, and the actions in the followed history and in another one.
    (State.ABSENT, "none", FORGET, FORGET),
    (State.ABSENT, "in sync", CREATE, CREATE),
    (State.NO_SPACE_TO_CREATE, "none", FORGET, FORGET),
    (State.NO_SPACE_TO_CREATE, "behind", CREATE, CREATE),
    (State.CREATION_FAILED, "none", FORGET, FORGET),
    (State.CREATION_FAILED, "behind", CREATE, CREATE),
    (State.LOADED, "none", DELETE, STRAY),
    (State.LOADED, "another topic", DELETE, STRAY),
    (State.LOADED, "in sync", OPEN, OPEN),
    (State.LOADED, "behind", OPEN, OPEN),
    (State.LOADED, "unclean", OPEN, STRAY),
    (State.LOADED, "unclean, leading", OPEN, OPEN),
    (State.LOADED, "unclean, eligible", OPEN, REPORT),
    (State.LOADED, "unclean, no leader", OPEN, WAIT),
    (State.LOADED, "unclean, another is eligible", OPEN, WAIT),
    (State.SUSPENDED, "none", DELETE, STRAY),
    (State.SUSPENDED, "behind", OPEN, OPEN),
    (State.SUSPENDED, "unclean", OPEN, STRAY),
    (State.SUSPENDED, "unclean, eligible", OPEN, REPORT),
    (State.SUSPENDED, "unclean, no leader", OPEN, WAIT),
    (State.IN_USE, "none", DELETE, STRAY),
    (State.IN_USE, "another topic", DELETE, STRAY),
    (State.IN_USE, "in sync", OPEN, OPEN),
    (State.IN_USE, "unclean", OPEN, OPEN),
    (State.NO_SPACE_TO_OPEN, "none", WAIT, STRAY),
    (State.NO_SPACE_TO_OPEN, "another topic", WAIT, STRAY),
    (State.NO_SPACE_TO_OPEN, "lost", WAIT, WAIT),
    (State.OPENING, "none", WAIT, WAIT),
    (State.OPENING, "behind", WAIT, WAIT),
    (State.RENAMED, "none", WAIT, WAIT),
    (State.RENAMED, "behind", WAIT, WAIT),
    (State.UNREADABLE, "none", STRAY, STRAY),
    (State.UNREADABLE, "another topic", STRAY, STRAY),
    (State.UNREADABLE, "lost", WAIT, WAIT),
    (State.UNIDENTIFIED, "none", STRAY, STRAY),
    (State.UNIDENTIFIED, "another topic", STRAY, STRAY),
    (State.UNIDENTIFIED, "behind", WAIT, WAIT),
    (State.UNIDENTIFIED, "lost, no leader", WAIT, WAIT),
    (State.UNIDENTIFIED, "lost", STRAY, STRAY),
]


def action(state: State, assignment: str, *, is_followed: bool, last_epoch: int = 2) -> Action:
    directory = Directory(state, TOPIC_ID, Offset(10), Epoch(last_epoch))
    return decide(
        directory,
        ASSIGNMENTS[assignment],
        ME,
        is_history_followed=is_followed,
        are_losses_reported=True,
    ).action


@pytest.mark.parametrize(("state", "assignment", "followed", "unfollowed"), TABLE)
def test_the_table(state: State, assignment: str, followed: Action, unfollowed: Action) -> None:
    assert action(state, assignment, is_followed=True) is followed
    assert action(state, assignment, is_followed=False) is unfollowed


def test_the_table_has_every_state() -> None:
    assert {state for state, *_ in TABLE} == set(State)


@pytest.mark.parametrize("last_epoch", [NO_EPOCH, 3, 4])
def test_a_log_that_is_empty_or_has_followed_the_unclean_leader_is_used(last_epoch: int) -> None:
    assert action(State.LOADED, "unclean", is_followed=False, last_epoch=last_epoch) is OPEN


def test_no_directory_is_created_before_the_losses_are_reported() -> None:
    for state in NOT_CREATED:
        verdict = decide(
            Directory(state),
            ASSIGNMENTS["in sync"],
            ME,
            is_history_followed=True,
            are_losses_reported=False,
        )
        assert verdict.action is WAIT


def test_only_the_followed_history_deletes_and_never_an_assigned_partition() -> None:
    for state, assignment, is_followed in product(State, ASSIGNMENTS, (True, False)):
        if action(state, assignment, is_followed=is_followed) is DELETE:
            assert is_followed
            assert assignment not in PARTITIONS


def test_an_assigned_partition_is_set_aside_only_if_it_does_not_count_as_complete() -> None:
    for state, assignment, is_followed in product(State, PARTITIONS, (True, False)):
        if action(state, assignment, is_followed=is_followed) is STRAY:
            partition = PARTITIONS[assignment]
            assert ME not in (*partition.isr, *partition.elr, partition.leader)
            assert partition.leader != NO_NODE, "it could be elected as the last known leader"
