"""What a voter logs about its state."""

import logging
from dataclasses import replace

import pytest

from controller.quorum.disk.startup_recovery import NEW_DISK
from controller.quorum.step_logging import StepLogger
from controller.raft.events import Moment
from controller.raft.state import SavedState, restore
from controller.raft.voters import VoterSet
from klamm.common.clock import SystemClock
from klamm.common.ids import Epoch, Offset
from klamm.storage.epochs import EpochChain
from tests.unit.controller.raft.voter import at, fetched, following
from tests.unit.controller.raft.world import config

NOW = Moment(now_ms=0, random=0.5)


@pytest.mark.parametrize(
    ("epoch", "levels"),
    [(0, {"INFO"}), (1, {"INFO", "ERROR", "WARNING"})],
    ids=["new disk", "damaged log"],
)
def test_a_first_start_logs_no_warning_but_lost_records_do(
    epoch: int, levels: set[str], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    told = StepLogger(SystemClock())
    saved = SavedState(epoch=Epoch(epoch))
    state = restore(config(1), saved, EpochChain(), (), NOW, recovery_reason=NEW_DISK)
    told.log_start(state)
    told.log_step(state, replace(state, recovering=None))
    assert {record.levelname for record in caplog.records} == levels


@pytest.mark.parametrize(
    ("listed", "is_static", "advice"),
    [
        ((1, 2, 3), True, "run `klamm quorum add --id 2`, then `klamm quorum add --id 3`;"),
        ((2,), True, "run `klamm quorum add --id 2`, then `klamm quorum remove --id 1`;"),
        ((1,), True, None),
        ((1, 2, 3), False, None),
    ],
)
def test_a_list_of_voters_that_differs_from_the_quorum_is_warned_of(
    listed: tuple[int, ...], is_static: bool, advice: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    def voters(*node_ids: int) -> VoterSet:
        return VoterSet(tuple(it for it in config(1).voters.voters if it.node_id in node_ids))

    own = replace(config(1), voters=voters(*listed))
    new = restore(own, SavedState(), EpochChain(), (), NOW)
    known = restore(own, SavedState(), EpochChain(), ((Offset(0), voters(1)),), NOW)
    logger = StepLogger(SystemClock(), has_static_voters=is_static)
    logger.log_start(known)
    logger.log_step(new, known)
    warnings = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert len(warnings) == (0 if advice is None else 2)
    assert all(str(advice) in warning for warning in warnings)


def test_a_refused_truncation_names_the_leader(caplog: pytest.LogCaptureFixture) -> None:
    before, _ = fetched(following(), high_watermark=5)
    after, _ = fetched(before, diverging=at(3, 1))
    StepLogger(SystemClock()).log_step(before, after)
    assert vars(caplog.records[0])["fields"]["leader"] == before.leader
