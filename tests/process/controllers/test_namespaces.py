"""Controllers in network namespaces under faults: what clients saw was linearizable.

Faults: links that are cut, slow or lossy, a full disk, kill -9, SIGSTOP, wall clocks that are set
(where libfaketime is installed), and failover under load.
"""

import random
import re
from pathlib import Path

import pytest

from tests.process.namespaces import planted
from tests.process.namespaces.controllers import faketime
from tests.process.namespaces.nemesis import FORMER_LEADER, RESPONSES_LOST, STANDBYS_PAUSED
from tests.process.namespaces.network import Unavailable, network
from tests.process.namespaces.trial import Trial, WrongHistoryError

pytestmark = [pytest.mark.process, pytest.mark.system]

FAULT_S = 40.0
TRIALS_MAX = 20
"""Of a planted bug: whether a fault shows it depends on timing."""

REPEATED = "one write twice in the log|acknowledged, and its place in the log holds"
"""A repeated write whose value is set already adds no record, but returns a later offset."""


@pytest.fixture(autouse=True)
def namespaces_are_available() -> None:
    try:
        with network((1,)):
            pass
    except Unavailable as why:
        pytest.skip(str(why))


async def test_histories_under_faults_are_linearizable(tmp_path: Path) -> None:
    await Trial(tmp_path / "run", random.randrange(1 << 32), FAULT_S, faketime()).run()


@pytest.mark.long
@pytest.mark.parametrize(
    ("bug", "fault", "finding"),
    [
        (planted.sends_changes_again, RESPONSES_LOST, REPEATED),
        (planted.forgets_unknown_outcomes, STANDBYS_PAUSED, "refused, and in the log"),
        (planted.resumes_watches_too_late, "kill all", "a watch went from"),
        (planted.trusts_its_leadership, FORMER_LEADER, "not linearizable"),
        (planted.rounds_down_to_the_batch, "partition", "not at the offset of the write"),
    ],
)
async def test_a_planted_bug_is_found(
    tmp_path: Path, bug: planted.Bug, fault: str, finding: str
) -> None:
    async def run_trials() -> None:
        for seed in range(TRIALS_MAX):
            await Trial(tmp_path / f"run-{seed}", seed, 5.0, only=fault, bug=bug).run()

    with pytest.raises(WrongHistoryError) as found:
        await run_trials()
    assert re.search(finding, str(found.value))
