"""`python -m klamm.server [server.properties] [--override key=value]…`: runs the roles that
`process.roles` sets.

    controller, broker    runs in this process
    broker,controller     a process for each, which start and end together:
        LOG_DIR/broker, LOG_DIR/controller     their directories
        klamm.http.port, and the next one      health and metrics of the broker, of the controller

Both get the same configuration, and ignore each other's listeners. A controller that is the only
voter creates a new cluster only if neither role has data. If only the broker has data, the
controller has lost its disk.
"""

import asyncio
import os
import signal
import sys
from asyncio.subprocess import Process
from collections.abc import Sequence
from pathlib import Path

from klamm import run_node
from klamm.common.config.broker import BrokerConfig
from klamm.common.config.controller import ControllerConfig
from klamm.common.config.load import META_PROPERTIES, gather, parse_arguments
from klamm.common.config.node import data_directories
from klamm.common.config.settings import Problems, resolve
from klamm.common.errors import StartError

BOTH = ("controller", "broker")
"""In the order in which they start. They stop in reverse order, so that the broker can do a
controlled shutdown."""

STOP_TIMEOUT_S = 30.0
"""A process that has not stopped after this time is killed."""


def main(argv: Sequence[str]) -> int:
    """Run until SIGTERM, or until one of the processes ends. Returns the exit code."""
    arguments = parse_arguments(argv)
    try:
        given = gather(arguments, os.environ)
        roles = resolve(given, Problems()).members("process.roles")
        if len(roles) == 1:
            os.execv(sys.executable, run_node.command(*roles, *argv))  # noqa: S606
        if set(roles) != set(BOTH):
            raise StartError("process.roles must be broker, controller, or broker,controller.")
        ControllerConfig.from_sources(given)
        overrides = _overrides(BrokerConfig.from_sources(given))
    except StartError as error:
        print(f"klamm server: {error}", file=sys.stderr)  # noqa: T201 - for who started it
        return 1
    commands = [
        run_node.command(role, *argv, "--end-with-stdin", *overrides[role]) for role in BOTH
    ]
    return asyncio.run(_run(commands))


def _overrides(config: BrokerConfig) -> dict[str, list[str]]:
    """The additional configuration of each role."""
    directories = data_directories(config.settings)
    has_data = any(Path(path, META_PROPERTIES).exists() for path in directories.values())
    keys = {
        role: {"log.dirs": path, "cluster.id": config.cluster_id}
        for role, path in directories.items()
    }
    if config.http_port:
        keys["controller"]["klamm.http.port"] = str(config.http_port + 1)
    if not has_data:
        keys["controller"]["klamm.quorum.begin.alone"] = "true"
    return {
        role: [f"--override={key}={value}" for key, value in own.items()]
        for role, own in keys.items()
    }


async def _run(commands: Sequence[Sequence[str]]) -> int:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    # The processes get sessions of their own, so that Ctrl-C reaches only this one, which stops
    # them in order.
    processes = [
        await asyncio.create_subprocess_exec(
            *command, stdin=asyncio.subprocess.PIPE, start_new_session=True
        )
        for command in commands
    ]
    ends = [asyncio.create_task(process.wait()) for process in processes]
    stopped = asyncio.create_task(stop.wait())
    await asyncio.wait((stopped, *ends), return_when=asyncio.FIRST_COMPLETED)
    stopped.cancel()
    codes = [await _stop(process) for process in reversed(processes)]
    return 0 if stop.is_set() and not any(codes) else 1


async def _stop(process: Process) -> int:
    """Stop a process with SIGTERM, or SIGKILL after a timeout. Returns its exit code."""
    if process.returncode is None:
        process.terminate()
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await process.wait()
        except TimeoutError:
            process.kill()
    return await process.wait()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
