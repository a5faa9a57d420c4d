"""Appends the path of each file that was synced to the file that the variable FSYNC_SPY names.
Python imports this module at its start, if its directory is in PYTHONPATH."""

import os

RECORD = os.environ["FSYNC_SPY"]
real_fsync = os.fsync


def fsync(fd: int) -> None:
    real_fsync(fd)
    with open(RECORD, "a") as record:
        record.write(os.readlink(f"/proc/self/fd/{fd}") + "\n")


setattr(os, "fsync", fsync)  # noqa: B010 - mypy refuses an assignment
