"""The main function of controllers and brokers: signals, exit codes, and errors.

    arguments, environment ─▶ config ─▶ serve(config, stop) ─▶ 0    stopped in order
         │ usage: 2             │           │
         │                      └───────────┼── StartError, UnknownRecordError: message on stderr, 1
         │                                  │   MemoryError anywhere: message on stderr, at once, 1
         └ python -O: 1                     └── anything else: logged with its traceback, 1

SIGTERM, SIGHUP and SIGINT set `stop`. A second SIGINT (Ctrl-C) exits immediately, like a crash.
Repeated SIGTERMs are ignored, as they are by the JVM, because systemd and scripts often send
several.

With --end-with-stdin, the parent process can also set `stop`, by writing STOP_REQUEST to standard
input. End of input means that the parent died, so the node crashes with it.
"""

import asyncio
import faulthandler
import fcntl
import gc
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn, Protocol, TypeVar

from klamm.common import event_loop, gc_tuning
from klamm.common.errors import RAISE_LIMIT_ADVICE, StartError, UnknownRecordError, lacks_descriptor
from klamm.common.private_files import create_only_private_files
from klamm.config import security
from klamm.config.load import Arguments, parse_arguments
from klamm.config.settings import Settings
from klamm.net import descriptors
from klamm.storage import files
from klamm.telemetry import logs

STDIN = 0
STDERR = 2
STOP_REQUEST = b"\0"
NO_MEMORY = b"klamm: out of memory; the node exits at once.\n"

_log = logs.logger(__name__)
_shortage_log = logs.RateLimitedLogger(_log, lines=1, interval_s=10)


class NodeConfig(Protocol):
    """The settings that controllers and brokers have in common."""

    @property
    def node_id(self) -> int: ...

    @property
    def settings(self) -> Settings: ...

    @property
    def log_format(self) -> str: ...

    @property
    def log_level(self) -> str: ...


Config = TypeVar("Config", bound=NodeConfig)

Load = Callable[[Arguments, Mapping[str, str]], Config]
Serve = Callable[[Config, asyncio.Event], Awaitable[None]]


def main(role: str, argv: Sequence[str], load: Load[Config], serve: Serve[Config]) -> int:
    """Run a node until it is stopped. Returns the exit code of the process."""
    if not __debug__:
        # Assertions stop a node before it does harm.
        return _refuse(role, "requires assertions: run it without python -O.")
    if not faulthandler.is_enabled():
        faulthandler.enable(STDERR)  # Shows a traceback if the interpreter crashes.
    create_only_private_files()
    arguments = parse_arguments(argv)
    if arguments.end_with_stdin:
        _resume_on_stdin()
    descriptors.raise_limit()
    try:
        config = load(arguments, os.environ)
        logs.configure(
            log_format=config.log_format, level=config.log_level, node=f"{role}-{config.node_id}"
        )
        if ignored := config.settings.ineffective():
            _log.warning("some configuration keys have no effect", keys=", ".join(ignored))
        for sentence in security.warnings(config.settings):
            _log.warning(sentence)
        if files.skips_fsync():
            _log.info("skipping fsync, because this test cluster's directory is temporary")
        with asyncio.Runner(loop_factory=event_loop.new_event_loop) as runner:
            runner.run(_serve_until_stopped(config, serve, arguments))
    except StartError as error:
        return _refuse(role, str(error))
    except UnknownRecordError as error:
        _log.error("shutting down: this version cannot read the metadata log", reason=str(error))
        return _refuse(role, str(error))
    except MemoryError:
        _exit_out_of_memory()
    except KeyboardInterrupt:
        return 130
    except Exception as error:
        _log.exception("shutting down because of an unexpected error")
        return _refuse(role, f"stopped: {type(error).__name__}: {error}. See the log for details.")
    return 0


async def while_running(
    tasks: Sequence[asyncio.Task[None]], *until: Coroutine[object, object, object]
) -> None:
    """Wait until one of `until` is done. `tasks` normally never end, so if one does, raise its
    exception."""
    awaited = [asyncio.ensure_future(coroutine) for coroutine in until]
    try:
        done, _ = await asyncio.wait((*awaited, *tasks), return_when=asyncio.FIRST_COMPLETED)
        for task in tasks:
            if task in done:
                if not task.cancelled() and isinstance(task.exception(), MemoryError):
                    _exit_out_of_memory()
                task.result()
                raise AssertionError(f"{task.get_name()} ended unexpectedly")
        for awaited_task in awaited:
            if awaited_task in done:
                awaited_task.result()
    finally:
        for awaited_task in awaited:
            awaited_task.cancel()


async def cancel_and_wait(tasks: Collection[asyncio.Task[object]]) -> None:
    """Cancel tasks, and wait until they have ended."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def on_started() -> None:
    """Enable the garbage collector and its timer, and begin to measure the event loop's steps.

    Objects that exist now are not collected, since most live as long as the process. The collector
    does not even run once over them: that would take 20 ms, in which a leader could not respond.
    """
    gc.freeze()
    gc.enable()
    gc_tuning.collect_on_timer(asyncio.get_running_loop())
    event_loop.reset_longest_step()


def handle_signals(stop: Callable[[signal.Signals], None], abort: Callable[[], None]) -> None:
    """Call `stop` for SIGTERM, SIGHUP and the first SIGINT, and `abort` for any further SIGINT.
    Under `nohup`, SIGHUP stays ignored. Needs a running event loop."""
    loop = asyncio.get_running_loop()
    was_interrupted = False

    def on_interrupt() -> None:
        nonlocal was_interrupted
        if was_interrupted:
            abort()
        else:
            was_interrupted = True
            stop(signal.SIGINT)

    loop.add_signal_handler(signal.SIGTERM, stop, signal.SIGTERM)
    loop.add_signal_handler(signal.SIGINT, on_interrupt)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        loop.add_signal_handler(signal.SIGHUP, stop, signal.SIGHUP)


async def _serve_until_stopped(config: Config, serve: Serve[Config], arguments: Arguments) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(_on_loop_error)
    if arguments.signals_to_parent:
        handle_signals(partial(_signal_parent, os.getppid()), _exit_at_once)
    else:
        handle_signals(partial(_on_signal, stop), _exit_at_once)
    if arguments.end_with_stdin:
        loop.add_reader(STDIN, _on_stdin, stop)
    await serve(config, stop)


def _on_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Handle errors outside of any task. Running out of file descriptors is not a bug: new
    connections wait, and asyncio resumes accepting them after a second."""
    error = context.get("exception")
    if lacks_descriptor(error):
        _shortage_log.warning(
            f"too many open files: new connections must wait. {RAISE_LIMIT_ADVICE}"
        )
        return
    if isinstance(error, ValueError) and "._start_serving(" in context.get("message", ""):
        return  # asyncio does not cancel that retry if the listener is closed within the second.
    if isinstance(error, MemoryError):
        _exit_out_of_memory()
    loop.default_exception_handler(context)


def _exit_out_of_memory() -> NoReturn:
    """End the process like a crash, because continuing could leave a change half done. Allocates no
    memory."""
    os.write(STDERR, NO_MEMORY)
    os._exit(1)


def _on_signal(stop: asyncio.Event, number: signal.Signals) -> None:
    if not stop.is_set():
        _log.info("stopping", signal=number.name)
        stop.set()


def _signal_parent(parent: int, _: signal.Signals) -> None:
    """Ask the parent process to stop the whole node. It stops the broker before the controller,
    even if all processes are signalled at once, as systemd does by default."""
    if os.getppid() == parent:  # Otherwise it has ended, and standard input is closed.
        with suppress(ProcessLookupError, PermissionError):
            os.kill(parent, signal.SIGTERM)


def _exit_at_once() -> NoReturn:
    _log.warning("second SIGINT: exiting immediately")
    os._exit(1)


def _resume_on_stdin() -> None:
    """Ask the kernel for SIGCONT when standard input is written to or closed. Otherwise a node
    that is paused with SIGSTOP would never notice that. macOS cannot choose the signal."""
    if sys.platform == "linux":
        fcntl.fcntl(STDIN, fcntl.F_SETSIG, signal.SIGCONT)
        fcntl.fcntl(STDIN, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(STDIN, fcntl.F_SETFL, fcntl.fcntl(STDIN, fcntl.F_GETFL) | os.O_ASYNC)


def _on_stdin(stop: asyncio.Event) -> None:
    """Shut down gracefully if the parent process asks for it, and crash if the parent is gone.

    `docker kill` kills a container's first process, and the kernel kills the others a moment later.
    On a busy machine, that moment would be long enough for a controlled shutdown.
    """
    received = os.read(STDIN, 1)
    if not received:
        os._exit(1)
    if received == STOP_REQUEST:
        _log.info("shutting down: the parent process requested it")
        stop.set()


def _refuse(role: str, why: str) -> int:
    print(f"klamm {role}: {why}", file=sys.stderr)  # noqa: T201 - for the person who started it
    return 1
