"""Runs `klamm verify` in its own process while a test breaks the cluster."""

import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from tests.deadline import PROCESSES_S, until

STATUS = {"passed": 0, "failed": 4, "inconclusive": 5}


@dataclass(frozen=True)
class Verifier:
    process: "subprocess.Popen[str]"
    stderr: Path

    @property
    def topic(self) -> str:
        return self.wait_for(r"Created topic (\S+):")[1]

    def wait_for(self, pattern: str, *, start: int = 0) -> re.Match[str]:
        """Wait until standard error matches `pattern`, ignoring the first `start` characters."""

        def search() -> re.Match[str] | None:
            return re.search(pattern, self.stderr.read_text()[start:])

        until(lambda: search() or self.process.poll() is not None, pattern)
        match = search()
        assert match is not None, f"it exited without printing {pattern!r}"
        return match

    def wait_for_traffic(self) -> None:
        """Wait until more records have been consumed than had been acknowledged before."""

        def next_progress() -> list[int]:
            start = len(self.stderr.read_text())
            match = self.wait_for(r"([\d,]+) acknowledged, ([\d,]+) consumed", start=start)
            return [int(count.replace(",", "")) for count in match.groups()]

        acknowledged, _ = next_progress()
        until(lambda: next_progress()[1] > acknowledged, "more records")

    def wait_for_changes(self, count: int) -> None:
        """Wait until `count` more metadata changes have been acknowledged."""

        def acknowledged() -> int:
            start = len(self.stderr.read_text())
            return int(self.wait_for(r"(\d+) metadata change", start=start)[1])

        wanted = acknowledged() + count
        until(lambda: acknowledged() >= wanted, "more metadata changes")

    def press_ctrl_c(self) -> None:
        self.process.send_signal(signal.SIGINT)

    def report(self, verdict: str) -> Any:
        """Wait for the JSON report, and check its verdict and the exit status."""
        stdout, _ = self.process.communicate(timeout=PROCESSES_S)
        assert "Traceback" not in self.stderr.read_text()
        report = json.loads(stdout)
        assert (report["verdict"], self.process.returncode) == (verdict, STATUS[verdict]), stdout
        return report


@contextmanager
def verifying(*options: str) -> Iterator[Verifier]:
    """Start `klamm verify OPTIONS`, and wait until records are flowing."""
    command = [sys.executable, "-m", "klamm_tools.cli", "verify", "-o", "json", "--timeout", "60"]
    with TemporaryDirectory() as directory:
        path = Path(directory) / "stderr"
        with path.open("w") as stderr:
            process = subprocess.Popen(
                [*command, *options], stdout=subprocess.PIPE, stderr=stderr, text=True
            )
        with process:
            try:
                verifier = Verifier(process, path)
                verifier.wait_for("Records are flowing")
                yield verifier
            finally:
                process.kill()
                print(path.read_text())  # Shown if the test fails.
