"""Runs the code under test as a process that tests and faults can kill."""

import asyncio
import os
import shlex
import signal
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Self

from klamm.local_cluster.harness import Harness
from klamm.local_cluster.processes.application import ApplicationProcess

SERVERS_VARIABLES = (
    "KAFKA_BOOTSTRAP_SERVERS",
    "BOOTSTRAP_SERVERS",
    "KAFKA_BROKERS",
    "SPRING_KAFKA_BOOTSTRAP_SERVERS",
)
"""Each has the address of a broker, so that most programs find one that they know. It is only one
address, because many take all of the text for a single one."""

APPLICATIONS_MAX = 100
"""The limit for applications between two resets."""


class AsyncApplication:
    """A running application, for coroutines in any event loop. `klamm.testing.application`
    describes the methods."""

    def __init__(self, harness: Harness, process: ApplicationProcess) -> None:
        self._harness = harness
        self.process = process

    @property
    def is_running(self) -> bool:
        return self.process.is_running

    @property
    def output(self) -> str:
        return self.process.output()

    async def kill(self) -> None:
        await self._harness.call(self.process.end(signal.SIGKILL))

    async def stop(self) -> None:
        await self._harness.call(self.process.end(signal.SIGTERM))

    async def start(self) -> None:
        await self._harness.call(self.process.start())

    async def close(self) -> None:
        await self._harness.call(self.process.close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def servers_variables(harness: Harness) -> dict[str, str]:
    """The environment variables that tell a program where the cluster is."""
    return dict.fromkeys(SERVERS_VARIABLES, harness.local.bootstrap_servers.partition(",")[0])


async def application(
    harness: Harness,
    command: str | Sequence[str | Path],
    *,
    env: Mapping[str, str] | None = None,
    cwd: str | Path | None = None,
) -> AsyncApplication:
    """Run the code under test as a process, which the test, a fault or a sweep can kill. Returns
    the application immediately; it is killed after the test, or at the end of a `with` block.

    The process gets a broker's address in the environment variables KAFKA_BOOTSTRAP_SERVERS,
    BOOTSTRAP_SERVERS, KAFKA_BROKERS and SPRING_KAFKA_BOOTSTRAP_SERVERS. As in production, it is
    restarted if a fault kills or stops it, and up to three times if it fails on its own. When the
    process exits, its consumers leave their groups immediately and its open transactions are
    aborted, as if they had timed out.

    Args:
        command: The program and its arguments, as a list or as a shell-style string without
            variables or pipes: `"python -m bakery"`.
        env: Additional environment variables.
        cwd: The working directory.

    Raises:
        StartError: The program or the directory does not exist.
        ValueError: The command is empty, or there are more than 100 applications.
    """
    words = shlex.split(command) if isinstance(command, str) else [*map(str, command)]
    if not words:
        raise ValueError("command: must name a program")
    if len(harness.applications) >= APPLICATIONS_MAX:
        raise ValueError(f"at most {APPLICATIONS_MAX} applications can run between two resets")
    faults = harness.local.faults
    environment = {
        **os.environ,
        "PYTHONUNBUFFERED": "1",
        **servers_variables(harness),
        **(env or {}),
    }
    directory = None if cwd is None else Path(cwd)
    process = ApplicationProcess(words, environment, directory, faults.end_sessions)
    harness.applications.append(process)
    await faults.watch_sessions()
    await process.start()
    return AsyncApplication(harness, process)


async def close_all_but(harness: Harness, kept: Collection[object]) -> None:
    """Kill and forget all applications except some of `harness.applications`."""
    await asyncio.gather(*(one.close() for one in harness.applications if one not in kept))
    harness.applications = [one for one in harness.applications if one in kept]


async def end_for_reset(harness: Harness) -> list[ApplicationProcess]:
    """Kill all applications. Returns those that outlive a reset, to be started again after it."""
    lasting = [process for process in harness.applications if process.outlives_reset]
    await close_all_but(harness, lasting)
    await asyncio.gather(*(process.end(signal.SIGKILL) for process in lasting))
    if not lasting and not any(fault.outlives_clear for fault in harness.faults):
        await harness.local.faults.watch_sessions(False)
    return lasting
