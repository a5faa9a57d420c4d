"""`pytest --klamm-sweep` finds the bug of each service, and none in the repaired ones."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S

pytestmark = [pytest.mark.process, pytest.mark.long]

SERVICES = sorted(
    path for path in (Path(__file__).parent / "services").glob("*.py") if path.stem != "__init__"
)


@pytest.mark.parametrize("service", SERVICES, ids=lambda path: path.stem)
def test_the_sweep_finds_only_bugs(service: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--klamm-sweep", service],
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    told = done.stdout.partition("what breaks if Kafka fails")[2]
    broken, _, repaired = told.partition("[repaired]: ")
    if service.stem == "payments":  # Its own retry looks like that of KafkaJS.
        assert "[broken] fails if the response to the 1st Produce" in told, done.stdout
    else:
        assert "It breaks if" in broken, done.stdout
    assert repaired.startswith(("none of ", "no findings")), done.stdout
