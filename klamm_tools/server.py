"""The `kafka-server-start` command, which runs the roles listed in `process.roles`.

    kafka-server-start [-daemon] [server.properties] [--override key=value]…

`python -m klamm_tools.server` is equivalent. A node with a single role runs in this process. A
node with both roles runs each role in a child process, and the two start and stop together:

    LOG_DIR/broker, LOG_DIR/controller   the data directory of each role
    LOG_DIR/meta.properties              exists for scripts that look for it (see `combined_mode`)
    klamm.http.port                      the broker's health checks and metrics
    klamm.http.port + 1                  the controller's health checks and metrics

Sending SIGTERM to any of the processes stops the broker and then the controller. Killing the parent
with `kill -9` acts as a crash: both children exit immediately.

Both roles get the same configuration and ignore each other's listeners. A controller that is the
only voter creates a new cluster only if neither role has any data, because broker data without
controller data means that the controller lost its disk. If a node later drops one role, the
remaining role keeps using its directory.
"""

import asyncio
import os
import signal
import subprocess
import sys
from asyncio.subprocess import Process
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from klamm import run_node
from klamm.common.errors import StartError
from klamm.common.private_files import create_only_private_files
from klamm.config import combined_mode
from klamm.config.broker import BrokerConfig
from klamm.config.controller import ControllerConfig
from klamm.config.load import META_PROPERTIES, gather, parse_arguments
from klamm.config.node import data_directories, log_dirs, required_roles
from klamm.config.settings import Problems, resolve
from klamm.config.sources import ConfigEntry
from klamm.node import STOP_REQUEST, handle_signals, while_running

ROLES = ("controller", "broker")
"""The roles in startup order. They stop in reverse, so the broker can shut down cleanly."""

STOP_TIMEOUT_S = 30.0
"""A process that has not stopped after this time is killed."""

DAEMON = "-daemon"
"""The option to run in the background. As in Kafka, it must be the first argument."""


def main() -> int:
    """Run until SIGTERM, or until one of the processes ends. Returns the exit code."""
    argv = sys.argv[1:]
    is_daemon = argv[:1] == [DAEMON]
    if is_daemon:
        del argv[0]
    arguments = parse_arguments(argv)
    try:
        entries = gather(arguments, os.environ)
        if is_daemon:
            commands(entries, argv)  # Report an invalid configuration before detaching.
            start_in_background("klamm_tools.server", *argv)
            return 0
        roles = resolve(entries, Problems()).members("process.roles")
        if len(roles) == 1:
            os.execv(sys.executable, run_node.command(*roles, *argv))  # noqa: S606
        by_role = commands(entries, argv)
        config = BrokerConfig.from_sources(entries)
        create_only_private_files()
        with suppress(OSError):  # Only scripts need the file, and a full disk must not stop us.
            combined_mode.mark(config.settings, config.cluster_id, config.node_id)
    except StartError as error:
        print(f"kafka-server-start: {error}", file=sys.stderr)  # noqa: T201 - for who started it
        return 1

    async def serve() -> int:
        return await run(by_role, stop_on_signals(), os.environ)

    try:
        return asyncio.run(serve())
    except KeyboardInterrupt:
        return 1


def start_in_background(module: str, *argv: str) -> None:
    """Start a Python module in a new session, and return immediately.

    As in Kafka, the output goes to kafkaServer.out in $LOG_DIR, which defaults to the
    installation's `logs` directory.

    Raises:
        StartError: That file cannot be written.
    """
    path = Path(os.environ.get("LOG_DIR") or Path(sys.prefix, "logs"), "kafkaServer.out")
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        output = path.open("ab")
    except OSError as error:
        raise StartError(
            f"{DAEMON} cannot write {path}: {error.strerror}. Set the environment variable LOG_DIR "
            "to a directory for the node's output."
        ) from error
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # The node inherits this: Kafka uses `nohup`.
    with output:
        subprocess.Popen(  # noqa: S603 - this interpreter, this package
            (sys.executable, "-P", "-m", module, *argv),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )


def commands(entries: Sequence[ConfigEntry], argv: Sequence[str] = ()) -> dict[str, Sequence[str]]:
    """Return the command line for each role's process, in startup order.

    Args:
        entries: The settings from all configuration sources.
        argv: The command-line arguments to pass to each process.

    Raises:
        StartError: The configuration is invalid, or a directory has data of another format.
    """
    from klamm.directory import check_roles  # Slow to import, and often not needed.

    settings = resolve(entries, Problems())
    roles = required_roles(settings)
    overrides: dict[str, list[str]] = {role: [] for role in ROLES if role in roles}
    if "controller" in roles:
        ControllerConfig.from_sources(entries)
    check_roles(settings)
    if "broker" in roles:
        config = BrokerConfig.from_sources(entries)
        if "controller" in roles:
            overrides |= _overrides(config)
    return {
        role: run_node.command(
            role, *argv, "--end-with-stdin", "--signals-to-parent", *role_overrides
        )
        for role, role_overrides in overrides.items()
    }


def _overrides(config: BrokerConfig) -> dict[str, list[str]]:
    """Return the extra `--override` arguments for each role of a combined node.

    Raises:
        StartError: The data directory belongs to a node that had a single role.
    """
    directories = data_directories(config.settings)
    base = log_dirs(config.settings)[0]
    has_one_role = Path(base, META_PROPERTIES).exists() and not combined_mode.is_marked(Path(base))
    if has_one_role and Path(base) not in map(Path, directories.values()):
        raise StartError(
            f"{base} holds the data of a node with a single role. To run both roles, move all its "
            f"files into {base}/broker or {base}/controller, depending on the role it had."
        )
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
        role: [f"--override={key}={value}" for key, value in role_overrides.items()]
        for role, role_overrides in keys.items()
    }


def stop_on_signals() -> asyncio.Event:
    """Return an event that is set on SIGTERM, SIGHUP or SIGINT.

    Call this from a running event loop. A second SIGINT raises KeyboardInterrupt in the loop.
    """
    stop = asyncio.Event()

    def abort() -> None:
        raise KeyboardInterrupt

    handle_signals(lambda _: stop.set(), abort)
    return stop


async def run(
    by_role: Mapping[str, Sequence[str]],
    stop: asyncio.Event,
    environment: Mapping[str, str],
    before_broker: Callable[[], Coroutine[object, object, None]] | None = None,
) -> int:
    """Run processes until `stop` is set or one of them ends, and then stop all of them.

    Args:
        by_role: The result of `commands`.
        stop: Set this to request a shutdown.
        environment: The complete environment for the processes.
        before_broker: Awaited before the broker starts. Its exceptions propagate to the caller.

    Returns:
        0 if `stop` was set and every process shut down cleanly, and 1 otherwise.
    """
    processes: list[Process] = []

    async def until_one_ends(*others: Coroutine[object, object, None]) -> None:
        await while_running((), stop.wait(), *(process.wait() for process in processes), *others)

    try:
        for role, command in by_role.items():
            if role == "broker" and before_broker is not None:
                await until_one_ends(before_broker())
            if stop.is_set() or any(process.returncode is not None for process in processes):
                break
            # A session of its own, so that Ctrl-C reaches only this process, which stops the
            # others in order.
            process = await asyncio.create_subprocess_exec(
                *command, stdin=asyncio.subprocess.PIPE, env=environment, start_new_session=True
            )
            processes.append(process)
        await until_one_ends()
        for role, process in zip(by_role, processes, strict=False):
            if process.returncode is not None and not stop.is_set():
                _print_message(
                    f"the {role} {_describe_exit(process.returncode)}, so the node is stopping"
                )
    finally:
        codes = await _stop_all(processes)
    # Death by SIGTERM counts as clean: the process had not yet installed its handler or opened its
    # directory.
    return 0 if stop.is_set() and codes <= {0, -signal.SIGTERM} else 1


def _describe_exit(code: int) -> str:
    if code == -signal.SIGKILL:
        return "was killed by SIGKILL, possibly because the machine ran out of memory"
    if code < 0:
        return f"was killed by signal {-code} ({signal.strsignal(-code)})"
    return f"exited with status {code}"


def _print_message(message: str) -> None:
    with suppress(OSError):  # The terminal may be gone, as after SIGHUP.
        print(f"klamm: {message}", file=sys.stderr, flush=True)  # noqa: T201 - for the operator


async def _stop_all(processes: Sequence[Process]) -> set[int]:
    """Stop processes in reverse order, and return their exit codes. Kills them if cancelled."""
    try:
        return {await _stop(process) for process in reversed(processes)}
    except asyncio.CancelledError:
        for process in processes:
            if process.returncode is None:
                process.kill()
                await process.wait()
        raise


async def _stop(process: Process) -> int:
    """Ask a process to shut down, and kill it after a timeout. Returns its exit code."""
    if process.returncode is None:
        assert process.stdin is not None, "it was started with a pipe"
        process.stdin.write(STOP_REQUEST)  # Closing the pipe would crash it.
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await process.wait()
        except TimeoutError:
            process.kill()
    return await process.wait()


if __name__ == "__main__":
    sys.exit(main())
