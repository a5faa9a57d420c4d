"""Describes the code and the machine that a table was measured with."""

import platform
import re
import subprocess
import sysconfig
from contextlib import suppress
from pathlib import Path

import loky


def describe_commit(checkout: Path) -> str:
    """Name the commit that is checked out in a directory, and say if the files differ from it."""

    def git(*arguments: str) -> str:
        command = ["git", *arguments]
        return subprocess.check_output(command, cwd=checkout, text=True, stderr=subprocess.DEVNULL)

    try:
        commit = git("rev-parse", "--short=8", "HEAD").strip()
        # Redirecting a benchmark's output into that directory does not change the measured code.
        changes = git("status", "--porcelain", "--", ":!benchmarks/recorded")
    except (OSError, subprocess.CalledProcessError):
        return "an unknown commit"
    return f"commit {commit} with uncommitted changes" if changes else f"commit {commit}"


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
