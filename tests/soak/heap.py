"""Measures how much memory this process has allocated and not freed. Needs glibc 2.33 or later.

The resident size also includes freed memory that `malloc` and Python keep for reuse. That grows
with peaks and fragmentation, so it can look like a leak for hours.
"""

import ctypes
import re
import tempfile

_LIBC = ctypes.CDLL(None)

_MALLINFO_FIELDS = (
    *("arena", "ordblks", "smblks", "hblks", "hblkhd"),
    *("usmblks", "fsmblks", "uordblks", "fordblks", "keepcost"),
)
_SMALL_OBJECTS = re.compile(rb"# bytes in allocated blocks\s*=\s*([\d,]+)")


class _Mallinfo(ctypes.Structure):
    """See mallinfo(3)."""

    _fields_ = tuple((name, ctypes.c_size_t) for name in _MALLINFO_FIELDS)


def is_measurable() -> bool:
    """Whether this system's C library reports its allocations."""
    return hasattr(_LIBC, "mallinfo2")


def bytes_in_use() -> int:
    """The bytes in Python's small objects and in the C heap, which holds everything else."""
    return _small_object_bytes() + _c_heap_bytes()


def _c_heap_bytes() -> int:
    _LIBC.mallinfo2.restype = _Mallinfo
    info = _LIBC.mallinfo2()
    return int(info.uordblks + info.hblkhd)


def _small_object_bytes() -> int:
    """Python maps the memory for these itself. It reports their size only as text, which
    `sys._debugmallocstats` would write to the node's log."""
    _LIBC.fopen.restype = ctypes.c_void_p
    with tempfile.NamedTemporaryFile() as file:
        stream = ctypes.c_void_p(_LIBC.fopen(file.name.encode(), b"w"))
        if not stream:
            raise OSError(f"cannot open {file.name}")
        ctypes.pythonapi._PyObject_DebugMallocStats(stream)
        _LIBC.fclose(stream)
        (count,) = _SMALL_OBJECTS.findall(file.read())
    return int(count.replace(b",", b""))
