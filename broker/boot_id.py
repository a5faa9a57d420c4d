"""Detects a restart of the machine, after which data that was not synced may be lost."""

import subprocess
from pathlib import Path
from uuid import uuid4

LINUX = Path("/proc/sys/kernel/random/boot_id")
MACOS = ("/usr/sbin/sysctl", "-n", "kern.bootsessionuuid")


def boot_id() -> str:
    """The kernel's random id for this boot of the machine.

    On systems without it, a new id for each call: each start of a broker then counts as one after a
    restart of the machine, which costs time but no records.
    """
    try:
        return LINUX.read_text().strip()
    except OSError:
        pass
    try:
        found = subprocess.check_output(MACOS, stderr=subprocess.DEVNULL, text=True)  # noqa: S603
        return found.strip()
    except (OSError, subprocess.CalledProcessError):
        return str(uuid4())
