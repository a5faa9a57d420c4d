"""`klamm console` stops quietly, even while a page is open."""

import signal
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from klamm_tools.testing import Cluster
from tests.deadline import PROCESSES_S

pytestmark = pytest.mark.process


def test_ctrl_c_prints_no_error(tmp_path: Path) -> None:
    command = [
        sys.executable,
        "-m",
        "klamm_tools.cli",
        "console",
        "--dir",
        str(tmp_path),
        "--port",
        "0",
    ]
    with (
        Cluster(controllers=1, brokers=1, directory=tmp_path),
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as console,
    ):
        try:
            assert console.stdout is not None
            url = console.stdout.readline().decode().split()[-1]
            with httpx.stream("GET", f"{url}events", timeout=PROCESSES_S) as events:
                events.raise_for_status()
                console.send_signal(signal.SIGINT)
                _, errors = console.communicate(timeout=PROCESSES_S)
        finally:
            console.kill()
    assert not errors, errors.decode()
