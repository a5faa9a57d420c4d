"""The sync and async handles for an application started with `Cluster.application`."""

import signal
from typing import Self

from klamm_tools.local_cluster.host.remote import Remote
from klamm_tools.local_cluster.processes.application import ApplicationProcess
from klamm_tools.testing import unentered


class _ApplicationProperties:
    """What `Application` and `AsyncApplication` have in common."""

    def __init__(self, process: Remote[ApplicationProcess]) -> None:
        self._process = process

    @property
    def is_running(self) -> bool:
        """Whether the process is running, or is about to be restarted."""
        return bool(self._process.read("is_running"))

    @property
    def output(self) -> str:
        """The last megabyte of the application's standard output and standard error, across
        restarts."""
        return str(self._process.read("output"))


class Application(_ApplicationProperties):
    """A running application. In a `with` statement, it is killed at the end of the block."""

    def kill(self) -> None:
        """Send SIGKILL, and wait for the process to exit. It is not restarted."""
        self._process.run(ApplicationProcess.end, signal.SIGKILL)

    def stop(self) -> None:
        """Send SIGTERM, and wait for the process to exit; after 10 s it is killed. It is not
        restarted."""
        self._process.run(ApplicationProcess.end, signal.SIGTERM)

    def start(self) -> None:
        """Start the process again after `kill` or `stop`. Does nothing if it is running.

        Raises:
            StartError: The program no longer exists.
        """
        self._process.run(ApplicationProcess.start)

    def close(self) -> None:
        """Kill the process. It cannot be started again."""
        self._process.run(ApplicationProcess.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncApplication(_ApplicationProperties):
    """`Application` for coroutines, with the same methods."""

    @unentered.must_be_awaited
    async def kill(self) -> None:
        await self._process.run_async(ApplicationProcess.end, signal.SIGKILL)

    @unentered.must_be_awaited
    async def stop(self) -> None:
        await self._process.run_async(ApplicationProcess.end, signal.SIGTERM)

    async def start(self) -> None:
        await self._process.run_async(ApplicationProcess.start)

    async def close(self) -> None:
        await self._process.run_async(ApplicationProcess.close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
