"""What a voter logs about its state."""

import logging
from dataclasses import replace

import pytest

from controller.quorum.disk.startup_recovery import NEW_DISK
from controller.quorum.step_logging import StepLogger
from controller.raft.events import Moment
from controller.raft.state import SavedState, restore
from klamm.common.clock import SystemClock
from klamm.common.ids import Epoch
from klamm.common.log.epochs import EpochChain
from tests.unit.controller.raft.world import config

NOW = Moment(now_ms=0, draw=0.5)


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
