"""Runs the code under test as a process that tests and faults can kill."""

import asyncio
import os
import shlex
import signal
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Self

from klamm.common.errors import StartError
from klamm_tools.local_cluster.harness import Harness
from klamm_tools.local_cluster.processes.application import ApplicationProcess

SERVERS_VARIABLES = (
    "KAFKA_BOOTSTRAP_SERVERS",
    "BOOTSTRAP_SERVERS",
    "KAFKA_BROKERS",
    "SPRING_KAFKA_BOOTSTRAP_SERVERS",
)
"""Each variable is set to a broker's address, so that most programs find one that they recognize.
It is a single address, because many programs cannot parse a list."""

APPLICATIONS_MAX = 100
"""The limit for applications between two resets."""


class Program(NamedTuple):
    """How to start an application. It is described in the test's process, whose environment and
    working directory the application gets."""

    command: Sequence[str]
    inherited: Mapping[str, str]
    """The test's environment variables. The cluster's address replaces some of them."""
    added: Mapping[str, str]
    """The variables that the test has given for the application. They replace all others."""
    directory: str
    """An absolute path. It is a string because pyfakefs replaces the `Path` class."""

    @classmethod
    def of(
        cls,
        command: str | Sequence[str | Path],
        env: Mapping[str, str] | None = None,
        cwd: str | Path | None = None,
    ) -> Self:
        """The program for the arguments of `Cluster.application`.

        Raises:
            StartError: This process's working directory is needed, but was deleted.
            ValueError: The command is empty.
        """
        command = shlex.split(command) if isinstance(command, str) else [*map(str, command)]
        if not command:
            raise ValueError("command: must name a program")
        try:
            directory = os.path.abspath(cwd or "")
        except FileNotFoundError:
            raise StartError("The working directory was deleted: pass another as `cwd`.") from None
        return cls(command, dict(os.environ), dict(env or {}), directory)


def servers_variables(bootstrap_servers: str) -> dict[str, str]:
    """The environment variables that tell a program where the cluster is."""
    return dict.fromkeys(SERVERS_VARIABLES, bootstrap_servers.partition(",")[0])


async def start(
    harness: Harness, program: Program, *, outlives_reset: bool = False
) -> ApplicationProcess:
    """Start an application; see `Cluster.application`. With `outlives_reset`, a reset of the
    cluster starts it again.

    Raises:
        StartError: The program or the directory does not exist.
        ValueError: There are too many applications.
    """
    if len(harness.applications) >= APPLICATIONS_MAX:
        raise ValueError(f"at most {APPLICATIONS_MAX} applications can run between two resets")
    faults = harness.local.faults
    environment = {
        **program.inherited,
        "PYTHONUNBUFFERED": "1",
        **servers_variables(harness.local.bootstrap_servers),
        **program.added,
    }
    directory = Path(program.directory)
    process = ApplicationProcess(program.command, environment, directory, faults.end_sessions)
    process.outlives_reset = outlives_reset
    harness.applications.append(process)
    await faults.watch_sessions()
    await process.start()
    return process


async def close_all_but(harness: Harness, kept: Collection[object]) -> None:
    """Kill and forget all applications except some of `harness.applications`."""
    await asyncio.gather(
        *(process.close() for process in harness.applications if process not in kept)
    )
    harness.applications = [process for process in harness.applications if process in kept]


async def end_for_reset(harness: Harness) -> list[ApplicationProcess]:
    """Kill all applications. Returns those that outlive a reset, to be started again after it."""
    lasting = [process for process in harness.applications if process.outlives_reset]
    await close_all_but(harness, lasting)
    await asyncio.gather(*(process.end(signal.SIGKILL) for process in lasting))
    if not lasting and not any(fault.outlives_clear for fault in harness.faults):
        await harness.local.faults.watch_sessions(False)
    return lasting
