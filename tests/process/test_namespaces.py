"""Controllers in network namespaces under faults: what clients saw was linearizable.

Faults: links that are cut, slow or lossy, a full disk, kill -9, SIGSTOP, wall clocks that are set
(where libfaketime is installed), and failover under load.
"""

import random
from pathlib import Path

import pytest

from tests.process.namespaces.controllers import faketime
from tests.process.namespaces.network import Unavailable, network
from tests.process.namespaces.trial import Trial

pytestmark = [pytest.mark.process, pytest.mark.system]

FAULT_S = 25.0


async def test_histories_under_faults_are_linearizable(tmp_path: Path) -> None:
    try:
        with network((1,)):
            pass
    except Unavailable as why:
        pytest.skip(str(why))
    await Trial(tmp_path / "run", random.randrange(1 << 32), FAULT_S, faketime()).run()
