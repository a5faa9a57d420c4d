"""Lets a Python on Linux lack what it lacks on macOS. Python imports this file at its start, if its
directory is in PYTHONPATH.

Static types cover the names that are missing: `make lint` checks them for macOS. They are missing
here too, because other packages look for them.
"""

import errno
import fcntl
import os
import resource
import sys

MISSING = (
    *("copy_file_range", "eventfd", "fdatasync", "memfd_create", "pidfd_open", "pipe2"),
    *("posix_fadvise", "posix_fallocate", "splice", "waitid"),
)
for name in MISSING:
    if hasattr(os, name):
        delattr(os, name)
del fcntl.F_OFD_SETLK  # It exists, but `struct flock` has another order.

open_files = (256, resource.RLIM_INFINITY)
getrlimit = resource.getrlimit
setrlimit = resource.setrlimit


def get_limit(which: int) -> tuple[int, int]:
    return open_files if which == resource.RLIMIT_NOFILE else getrlimit(which)


def set_limit(which: int, limits: tuple[int, int]) -> None:
    global open_files
    if which != resource.RLIMIT_NOFILE:
        setrlimit(which, limits)
    elif limits[0] == resource.RLIM_INFINITY:
        raise ValueError("current limit exceeds maximum limit")
    else:
        open_files = limits


def hide_proc(event: str, args: tuple[object, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir"} and str(args[0]).startswith("/proc"):
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), args[0])


setattr(resource, "getrlimit", get_limit)  # noqa: B010 - mypy refuses an assignment
setattr(resource, "setrlimit", set_limit)  # noqa: B010
sys.addaudithook(hide_proc)
