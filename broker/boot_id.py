"""Detects a machine reboot, which may have lost data that was not yet flushed to disk."""

import subprocess
from pathlib import Path
from uuid import uuid4

LINUX_BOOT_ID_PATH = Path("/proc/sys/kernel/random/boot_id")
MACOS_BOOT_ID_COMMAND = ("/usr/sbin/sysctl", "-n", "kern.bootsessionuuid")


def boot_id() -> str:
    """Return the kernel's random id for the current boot.

    If the system has no such id, every call returns a new one. The broker then treats every start
    as a reboot, which is slower but safe.
    """
    try:
        return LINUX_BOOT_ID_PATH.read_text().strip()
    except OSError:
        pass
    try:
        output = subprocess.check_output(  # noqa: S603
            MACOS_BOOT_ID_COMMAND, stderr=subprocess.DEVNULL, text=True
        )
        return output.strip()
    except (OSError, subprocess.CalledProcessError):
        return str(uuid4())
