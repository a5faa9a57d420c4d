"""`pytest --klamm-sweep` finds the bug of each service, and none in the repaired ones.

To sweep each repaired service ten times, and to keep the machine busy with that:

    SWEEPS=10 pytest -n 5 tests/sweep/test_sweep.py
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.deadline import PROCESSES_S

pytestmark = [pytest.mark.process, pytest.mark.long]

SERVICES = sorted(
    path for path in (Path(__file__).parent / "services").glob("*.py") if path.stem != "__init__"
)


def swept(service: Path, variant: str, directory: Path, seconds: int) -> tuple[Any, str]:
    """The report about a variant of a service, and pytest's output."""
    file = directory / "report.json"
    options = ("-p", "no:cacheprovider", "-o", "klamm_controllers=1", "-k", variant)
    sweep = ("--klamm-sweep", f"--klamm-sweep-seconds={seconds}", f"--klamm-sweep-json={file}")
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *sweep, service],
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    [report] = json.loads(file.read_text())
    assert report["tried"], done.stdout
    return report, done.stdout


@pytest.mark.parametrize("service", SERVICES, ids=lambda path: path.stem)
def test_the_bug_is_a_finding(service: Path, tmp_path: Path) -> None:
    report, output = swept(service, "broken", tmp_path, 90)
    # Its own retry cannot be told from that of a client that is not idempotent.
    expected = "not idempotent" if service.stem == "payments" else "finding"
    assert expected in [finding["class"] for finding in report["findings"]], output


@pytest.mark.parametrize("service", SERVICES, ids=lambda path: path.stem)
@pytest.mark.parametrize("repetition", range(int(os.environ.get("SWEEPS", "1"))))
def test_nothing_is_found_after_the_repair(service: Path, repetition: int, tmp_path: Path) -> None:
    report, output = swept(service, "repaired", tmp_path, 60)
    assert report["findings"] == [], output
