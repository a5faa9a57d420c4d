"""Whether a replica has lost records, and what is reported: the tables of `loss_verdict`."""

import re
from itertools import product

import pytest

from broker.replica import loss_verdict
from broker.replica.directory_state import State
from broker.replica.disk.checkpoint_files import decode_saved, encode_saved
from broker.replica.loss_verdict import (
    Evidence,
    Leadership,
    LossReport,
    LossVerdict,
    ReplicaStatus,
    SavedLogState,
    is_end_damaged,
    judge,
    report_for,
)
from klamm.common.ids import LOG_START, NodeId, Offset

COMPLETE = LossVerdict.COMPLETE
PERHAPS_LOST = LossVerdict.PERHAPS_LOST
UNUSABLE = LossVerdict.UNUSABLE
LOST = LossVerdict.LOST
DAMAGED = LossVerdict.DAMAGED

SAVED = SavedLogState(Offset(10))
WHOLE = Evidence(State.LOADED, is_checked=False, end_offset=Offset(10), saved=SAVED)
SHORT = WHOLE._replace(end_offset=Offset(9))
NO_DIRECTORY = Evidence(State.ABSENT, is_checked=False)
EMPTY = NO_DIRECTORY._replace(state=State.LOADED)
IN_USE = Evidence(State.IN_USE, is_checked=True)

TABLE = [
    # The number of the row, the evidence, and the verdict.
    (1, NO_DIRECTORY._replace(saved=SAVED, is_loss_accepted=True), COMPLETE),
    (2, SHORT._replace(is_of_another_topic=True), PERHAPS_LOST),
    (2, SHORT._replace(is_of_another_topic=True, state=State.UNREADABLE), PERHAPS_LOST),
    (3, NO_DIRECTORY._replace(state=State.NO_SPACE_TO_OPEN, saved=SAVED), PERHAPS_LOST),
    (3, NO_DIRECTORY._replace(state=State.OPENING, is_disk_new=True), PERHAPS_LOST),
    (4, NO_DIRECTORY._replace(state=State.UNREADABLE), DAMAGED),
    (4, NO_DIRECTORY._replace(state=State.UNIDENTIFIED, is_loss_accepted=True), DAMAGED),
    (5, WHOLE._replace(saved=SAVED._replace(is_marked_lost=True)), DAMAGED),
    (6, NO_DIRECTORY._replace(is_disk_new=True), DAMAGED),
    (6, EMPTY._replace(is_disk_new=True), DAMAGED),
    (7, NO_DIRECTORY._replace(saved=SAVED, is_flushed_log_missing=True), DAMAGED),
    (8, SHORT, LOST),
    (8, SHORT._replace(may_lack_writes=True, has_flushed_first=True), LOST),
    (8, NO_DIRECTORY._replace(saved=SAVED), LOST),
    (9, NO_DIRECTORY, PERHAPS_LOST),
    (
        9,
        NO_DIRECTORY._replace(saved=SavedLogState(LOG_START), is_flushed_log_missing=True),
        PERHAPS_LOST,
    ),
    (10, WHOLE._replace(saved=SAVED._replace(is_marked_perhaps_lost=True)), PERHAPS_LOST),
    (11, WHOLE._replace(may_lack_writes=True), PERHAPS_LOST),
    (12, WHOLE, COMPLETE),
    (12, WHOLE._replace(may_lack_writes=True, has_flushed_first=True), COMPLETE),
    (12, WHOLE._replace(state=State.SUSPENDED, saved=None), COMPLETE),
    (12, WHOLE._replace(saved=None, is_disk_new=True), COMPLETE),  # Only the checkpoint is gone.
    (12, EMPTY._replace(is_disk_new=True, is_loss_accepted=True), COMPLETE),
    (12, WHOLE._replace(has_lost_power=True), COMPLETE),  # That was reported at an earlier check.
    (13, IN_USE._replace(state=State.UNREADABLE), UNUSABLE),
    (13, IN_USE._replace(state=State.NO_SPACE_TO_CREATE), UNUSABLE),
    (13, IN_USE._replace(has_failed=True, has_damaged_batch=True), UNUSABLE),
    (14, IN_USE._replace(state=State.LOADED), PERHAPS_LOST),
    (15, IN_USE._replace(has_missed_purge=True, has_damaged_batch=True), LOST),
    (16, IN_USE._replace(has_damaged_batch=True), DAMAGED),
    (17, IN_USE._replace(was_damaged=True), DAMAGED),
    (18, IN_USE, COMPLETE),
]
ROWS = [pytest.param(*row, id=f"row {row[0]}") for row in TABLE]

DOCUMENTED = {
    int(number): (LossVerdict[name], bool(power))
    for number, name, power in re.findall(
        r"^ +(\d+)  .*  ([A-Z_]+)( \(P\))?$", loss_verdict.__doc__ or "", re.MULTILINE
    )
}
"""For each row in the module's docstring: its verdict, and whether a power failure explains it."""

IN_SYNC = ReplicaStatus(Leadership.ANOTHER, is_complete=True, is_another_complete=True)
STANDINGS = {
    "leads": IN_SYNC._replace(leader=Leadership.THIS),
    "alone": IN_SYNC._replace(leader=Leadership.THIS, is_another_complete=False),
    "follows": IN_SYNC,
    "behind": IN_SYNC._replace(is_complete=False),
    "joining": IN_SYNC._replace(is_complete=False, may_join=True),
    "eligible": IN_SYNC._replace(leader=Leadership.NONE),
    "leaderless": IN_SYNC._replace(leader=Leadership.NONE, is_complete=False),
}
IF_COMPLETE = frozenset({"leads", "alone", "follows", "eligible"})
REPORTED = {
    **dict.fromkeys((1, 12, 17, 18), frozenset[str]()),
    **dict.fromkeys((2, 3, 9, 10, 11, 14, 15), IF_COMPLETE),
    **dict.fromkeys((4, 5, 6, 7, 8), IF_COMPLETE | {"leaderless"}),
    13: {"leads", "alone", "follows", "joining"},
    16: {"leads", "follows", "behind", "joining"},
}
"""For each row, the standings in which it is reported."""


def test_each_row_of_the_docstring_is_tested_with_its_verdict() -> None:
    documented = {(number, verdict) for number, (verdict, _) in DOCUMENTED.items()}
    assert {(number, verdict) for number, _, verdict in TABLE} == documented


@pytest.mark.parametrize(("number", "evidence", "verdict"), ROWS)
def test_the_verdict(number: int, evidence: Evidence, verdict: LossVerdict) -> None:
    assert judge(evidence) is verdict


@pytest.mark.parametrize(("number", "evidence", "verdict"), ROWS)
def test_a_power_failure_explains_only_the_loss_of_unflushed_records(
    number: int, evidence: Evidence, verdict: LossVerdict
) -> None:
    _, is_explained = DOCUMENTED[number]
    if number == 12 and not evidence.has_flushed_first:  # It becomes row 11.
        verdict = PERHAPS_LOST
        is_explained = True
    after_failure = evidence._replace(has_lost_power=True, may_lack_writes=True)
    expected = LossVerdict[f"{verdict.name}_BY_POWER_FAILURE"] if is_explained else verdict
    assert judge(after_failure) is expected


@pytest.mark.parametrize(("number", "evidence", "verdict"), ROWS)
def test_when_a_verdict_is_reported(number: int, evidence: Evidence, verdict: LossVerdict) -> None:
    expected = set(STANDINGS) if evidence.state is State.UNIDENTIFIED else REPORTED[number]
    report = LossReport(perhaps=verdict not in (LOST, DAMAGED), power_failure=None)
    assert {name: report_for(evidence, standing) for name, standing in STANDINGS.items()} == {
        name: report if name in expected else None for name in STANDINGS
    }


@pytest.mark.parametrize(("evidence", "perhaps"), [(WHOLE, True), (SHORT, False)])
def test_a_power_failure_is_reported_with_the_brokers_that_were_active(
    evidence: Evidence, perhaps: bool
) -> None:
    active = (NodeId(1), NodeId(3))
    after_failure = evidence._replace(has_lost_power=True, may_lack_writes=True)
    report = report_for(after_failure, IN_SYNC._replace(previously_active=active))
    assert report == LossReport(perhaps, active)


@pytest.mark.parametrize(("number", "evidence", "verdict"), ROWS[-8:])
def test_only_the_end_of_a_whole_log_or_of_one_without_room_is_not_damaged(
    number: int, evidence: Evidence, verdict: LossVerdict
) -> None:
    is_sound = number == 18 or evidence.state is State.NO_SPACE_TO_CREATE
    assert is_end_damaged(evidence) is not is_sound


def test_the_marks_keep_their_bits_in_the_file_of_high_watermarks() -> None:
    for is_lost, is_perhaps_lost in product((False, True), repeat=2):
        saved = SavedLogState(Offset(10), is_lost, is_perhaps_lost)
        entry = Offset(10 + is_lost * 2**62 + is_perhaps_lost * 2**61)
        assert (encode_saved(saved), decode_saved(entry)) == (entry, saved)
