"""Linearizable reads at a leader that was just elected, or that is removing itself."""

from controller.raft.effects import AcceptRead, Effects
from controller.raft.events import ReadRequested
from controller.raft.step import step
from controller.raft.voters import RemoveVoter
from tests.unit.controller.raft.voter import NOW, ask, at, fetch, key, leader
from tests.unit.controller.raft.voter_changes import change, leading


def read_indexes(effects: Effects) -> list[int]:
    return [effect.index for effect in effects if isinstance(effect, AcceptRead)]


def test_a_new_leader_answers_reads_only_after_its_first_commit() -> None:
    """Until then, its high watermark may be below what the former leader committed."""
    state, _ = step(leader(committed=3), ReadRequested(1), NOW)
    state, effects = ask(state, 2, fetch(at(5, 3), read_round=1))
    assert read_indexes(effects) == []
    state, _ = ask(state, 2, fetch(at(6, 5)))
    _, effects = ask(state, 2, fetch(at(6, 5), high_watermark=6, read_round=1))
    assert read_indexes(effects) == [6]


def test_a_leader_that_is_removing_itself_does_not_count_toward_the_majority() -> None:
    state, _ = change(leading(1, 2, 3), RemoveVoter(key=key(1)))
    assert state.voters.ids == (2, 3)
    state, _ = step(state, ReadRequested(2), NOW)
    confirmation = fetch(at(6, 5), high_watermark=6, read_round=1)
    state, effects = ask(state, 2, confirmation)
    assert read_indexes(effects) == []
    _, effects = ask(state, 3, confirmation)
    assert read_indexes(effects) == [6]
