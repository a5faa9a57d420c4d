"""The code under test as a process, for synchronous code."""

from typing import Self

from klamm.local_cluster.applications import AsyncApplication
from klamm.local_cluster.harness import Harness


class Application:
    """A running application. In a `with` statement, it is killed at the end of the block."""

    def __init__(self, harness: Harness, started: AsyncApplication) -> None:
        self._harness = harness
        self._started = started

    @property
    def is_running(self) -> bool:
        """Whether the process is running, or is about to be restarted."""
        return self._started.is_running

    @property
    def output(self) -> str:
        """The last megabyte of the application's standard output and standard error, across
        restarts."""
        return self._started.output

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit. It is not restarted."""
        self._harness.run(self._started.kill())

    def stop(self) -> None:
        """Send SIGTERM, and wait for the process to exit; after 10 s it is killed. It is not
        restarted."""
        self._harness.run(self._started.stop())

    def start(self) -> None:
        """Start the process again after `kill` or `stop`. Does nothing if it is running.

        Raises:
            StartError: The program no longer exists.
        """
        self._harness.run(self._started.start())

    def close(self) -> None:
        """Kill the process. It cannot be started again."""
        self._harness.run(self._started.close())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
