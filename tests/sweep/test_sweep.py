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

pytestmark = [pytest.mark.process, pytest.mark.long, pytest.mark.timeout(0)]

SERVICES = sorted(
    path for path in (Path(__file__).parent / "services").glob("*.py") if path.stem != "__init__"
)

OPTIONS = {
    "export": ("--klamm-sweep-all",),
    "ledger": ("--klamm-sweep-all", "--klamm-sweep-strict"),
    "payments": ("--klamm-sweep-exactly-once",),
    "shipping": ("--klamm-sweep-strict",),
    "tenants": ("--klamm-sweep-all", "--klamm-sweep-strict"),
}
"""What it takes to find the bug of a service. The repaired one is swept with the same options."""


def swept(service: Path, variant: str, directory: Path) -> tuple[Any, str]:
    """The report about a variant of a service, and pytest's output."""
    file = directory / "report.json"
    options = ("-p", "no:cacheprovider", "-o", "klamm_controllers=1", "-k", variant)
    sweep = ("--klamm-sweep", f"--klamm-sweep-json={file}", *OPTIONS.get(service.stem, ()))
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, *sweep, service],
        capture_output=True,
        text=True,
        timeout=10 * PROCESSES_S,
        check=False,
    )
    [report] = json.loads(file.read_text())
    assert (report["unfinished"], report["unsuitable"]) == ("", ""), done.stdout
    assert done.returncode == bool(report["findings"]), done.stdout
    return report, done.stdout


@pytest.mark.parametrize("service", SERVICES, ids=lambda path: path.stem)
def test_the_bug_is_a_finding(service: Path, tmp_path: Path) -> None:
    report, output = swept(service, "broken", tmp_path)
    assert report["findings"], output


@pytest.mark.parametrize("service", SERVICES, ids=lambda path: path.stem)
@pytest.mark.parametrize("repetition", range(int(os.environ.get("SWEEPS", "1"))))
def test_nothing_is_found_after_the_repair(service: Path, repetition: int, tmp_path: Path) -> None:
    report, output = swept(service, "repaired", tmp_path)
    assert report["findings"] == [], output
