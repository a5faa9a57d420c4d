"""Runs a controller's process for `klamm join`."""

import contextlib
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from klamm import run_node
from klamm.common.errors import StartError

STOP_S = 15.0


class OwnProcess:
    """A controller's process."""

    def __init__(self, process: "subprocess.Popen[bytes]", log_file: Path | None) -> None:
        """
        Args:
            process: The running process.
            log_file: The file with its output; None if it writes to this terminal.
        """
        self._process = process
        self._log_file = log_file

    @property
    def pid(self) -> int:
        return self._process.pid

    def check_runs(self) -> None:
        """
        Raises:
            StartError: The process has ended. The message has its last output, unless the terminal
                shows it.
        """
        from klamm.cluster.node_process import last_log_lines

        if (status := self._process.poll()) is None:
            return
        output = "see above" if self._log_file is None else f"\n{last_log_lines(self._log_file)}"
        raise StartError(
            f"The controller ended (status {status}) before it became a voter: {output}"
        )

    def wait(self) -> int:
        """Wait for the end of the process. Returns its exit status."""
        return self._process.wait()

    def end(self) -> None:
        """Stop the process with SIGTERM, or SIGKILL after a timeout."""
        self._process.terminate()
        try:
            self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()


@contextlib.contextmanager
def started(properties: Path, *, keep: bool) -> Iterator[OwnProcess]:
    """Run a controller's process during the block. With `keep`, it continues after the block,
    unless there was an error."""
    from klamm.cluster.node_process import node_environment

    log_file = properties.parent / "controller.log"
    with log_file.open("ab") as log:
        process = subprocess.Popen(  # noqa: S603 - this interpreter, this package
            run_node.command("controller", str(properties)),
            stdin=subprocess.DEVNULL,
            stdout=log if keep else None,
            stderr=log if keep else None,
            env=node_environment(),
            start_new_session=keep,
        )
    own = OwnProcess(process, log_file if keep else None)
    before = signal.signal(signal.SIGTERM, lambda *_: process.terminate())
    try:
        yield own
    except BaseException:
        keep = False
        raise
    finally:
        signal.signal(signal.SIGTERM, before)
        if not keep:
            own.end()
