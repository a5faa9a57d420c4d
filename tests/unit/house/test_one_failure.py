"""A unit test that fails does not make other tests fail."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.deadline import PROCESSES_S

ROOT = Path(__file__).parents[3]

TESTS = """
import gc, socket

def test_fails_before_it_closes_a_socket():
    connection = socket.socket()
    assert False
    connection.close()

def test_next():
    gc.collect()
"""


@pytest.mark.slow
def test_what_a_failed_test_leaves_open_does_not_fail_the_next(tmp_path: Path) -> None:
    shutil.copy(ROOT / "tests/unit/conftest.py", tmp_path)
    (tmp_path / "test_two.py").write_text(TESTS)
    result = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", str(tmp_path)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=PROCESSES_S,
        check=False,
    )
    assert "1 failed, 1 passed in" in result.stdout, result.stdout + result.stderr
