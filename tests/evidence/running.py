"""Runs one row within its time limit."""

import os
import platform
import re
import signal
import statistics
import subprocess
import sys
import sysconfig
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import loky

from klamm.telemetry.build import digest_of
from tests.evidence.results import OUTPUTS, Load, Outcome, Result
from tests.evidence.rows import Need, Row

LOGS = Path("build/evidence")

LOAD_INTERVAL_S = 10
CHECK_S_MAX = 30
CLEAN_UP_S_MAX = 30
"""How long an interrupted command may take to stop its nodes, before it is killed."""
SUMMARY_CHARACTERS_MAX = 200
ALL_SKIPPED = re.compile(r"\d+ skipped")
"""How pytest's last line starts if no test has passed or failed. Its exit status is still 0."""
COLOUR = re.compile(r"\x1b\[[\d;]*m")
"""Maven prints these escape sequences even in batch mode."""


def run(row: Row, root: Path, commit: str) -> Result:
    """Run a row in the repository at `root`, with its output in a log under `LOGS`."""
    build = digest_of(root / "klamm")
    began_s = time.monotonic()
    load = None
    if missing := [need.what for need in row.needs if not _is_available(need, root)]:
        outcome = Outcome.SKIPPED
        summary = f"needs {', and '.join(missing)}"
    else:
        loads = [os.getloadavg()[0]]
        outcome, summary = _execute(row, root, loads)
        load = Load(before=round(loads[0], 1), mean=round(statistics.mean(loads), 1))
    return Result(
        outcome=outcome,
        command=row.command,
        commit=commit,
        build=build,
        date=time.strftime("%Y-%m-%d"),
        machine=describe_machine(),
        seconds=round(time.monotonic() - began_s),
        summary=summary,
        load=load,
    )


def _is_available(need: Need, root: Path) -> bool:
    try:
        subprocess.run(
            need.check, shell=True, cwd=root, capture_output=True, timeout=CHECK_S_MAX, check=True
        )
    except subprocess.SubprocessError:
        return False
    return True


def _execute(row: Row, root: Path, loads: list[float]) -> tuple[Outcome, str]:
    """Run the command, and add samples of the load average to `loads`."""
    log = root / LOGS / f"{row.name}.log"
    output = log.with_suffix(".out") if row.keeps_output else log
    log.parent.mkdir(parents=True, exist_ok=True)
    log.write_text("")
    output.write_text("")
    with log.open("a") as stderr, output.open("a") as stdout:
        process = subprocess.Popen(
            row.command,
            shell=True,
            cwd=root,
            env=_environment(),
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
    try:
        status = _wait(process, 60 * row.minutes_max, loads)
    except subprocess.TimeoutExpired:
        return Outcome.TIMED_OUT, f"stopped at its limit of {row.minutes_max:g} minutes"
    finally:
        _stop(process)
    if row.keeps_output:
        (root / OUTPUTS).mkdir(parents=True, exist_ok=True)
        (root / OUTPUTS / f"{row.name}.txt").write_text(_read(output, root))
    lines = [line.strip("= ") for path in (output, log) for line in _read(path, root).splitlines()]
    own_lines = [line for line in lines if line and not re.match(r"make(\[\d+\])?: ", line)]
    summary = own_lines[-1][:SUMMARY_CHARACTERS_MAX] if own_lines else f"exit status {status}"
    if status:
        return Outcome.FAILED, summary
    return Outcome.SKIPPED if ALL_SKIPPED.match(summary) else Outcome.PASSED, summary


def _wait(process: subprocess.Popen[bytes], timeout_s: float, loads: list[float]) -> int:
    """Like `process.wait`, but sample the load average in the meantime."""
    deadline_s = time.monotonic() + timeout_s
    while (left_s := deadline_s - time.monotonic()) > LOAD_INTERVAL_S:
        with suppress(subprocess.TimeoutExpired):
            return process.wait(LOAD_INTERVAL_S)
        loads.append(os.getloadavg()[0])
    return process.wait(left_s)


def _environment() -> dict[str, str]:
    """Activate the virtual environment, and keep the variables of `make evidence` from the row."""
    of_make = ("MAKEFLAGS", "MAKELEVEL", "MAKEOVERRIDES", "ARGS", "ROWS")
    inherited = {name: value for name, value in os.environ.items() if name not in of_make}
    return inherited | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Interrupt the command as Ctrl-C would, and then kill whatever is left of it."""
    with suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, signal.SIGINT)
        process.wait(CLEAN_UP_S_MAX)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def _read(path: Path, root: Path) -> str:
    """Read a log without colours and this machine's paths, which should not be committed."""
    text = COLOUR.sub("", path.read_text(errors="replace")).replace(f"{root}/", "")
    return text.replace(f"{tempfile.gettempdir()}/", "$TMPDIR/")


def describe_machine() -> str:
    """Describe this machine's processor, operating system and Python in one line."""
    models = []
    with suppress(OSError):
        models = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    is_optimized = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    return (
        f"{loky.cpu_count()} cores of {models[0] if models else platform.machine()}, "
        f"{platform.system()}, Python {platform.python_version()}"
        f"{' (optimized build)' if is_optimized else ''}"
    )
