"""How the command of `klamm sweep` ends after a signal."""

import signal
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from klamm_tools.sweep.command import run_command


@pytest.fixture
def interrupted(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[BaseException]]:
    """SIGHUP arrives during each wait for a process. Returns what it has raised in there."""
    raised: list[BaseException] = []
    wait = subprocess.Popen.wait
    before = signal.getsignal(signal.SIGHUP)

    def wait_with_a_signal(process: Any, timeout: float | None = None) -> Any:
        try:
            signal.raise_signal(signal.SIGHUP)
        except KeyboardInterrupt as error:
            raised.append(error)
            raise
        return wait(process, timeout)

    monkeypatch.setattr(subprocess.Popen, "wait", wait_with_a_signal)
    yield raised
    signal.signal(signal.SIGHUP, before)


def test_an_interruption_is_not_raised_within_popen(interrupted: list[BaseException]) -> None:
    """It could keep a lock there, and the next wait for the process would never end."""
    signal.signal(signal.SIGHUP, signal.default_int_handler)
    with pytest.raises(KeyboardInterrupt):
        run_command(["sleep", "1000"], {"PATH": "/bin:/usr/bin"})
    assert interrupted == []


@pytest.mark.slow
@pytest.mark.usefixtures("interrupted")
def test_an_ignored_signal_does_not_end_the_command() -> None:
    """As with nohup."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    assert run_command(["sh", "-c", "sleep 0.1; exit 3"], {"PATH": "/bin:/usr/bin"}) == 3
