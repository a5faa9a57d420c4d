"""Classifies a disk error as lack of space, damaged data or a failed device.

Each category is a subclass of `StorageError`. The code that verifies data raises `CorruptLogError`
for damage. The meaning of an OSError depends on the operation that failed:

    operation   disk full           too many open files   any other error
    READ        StorageFailedError  NoSpaceError          StorageFailedError
    WRITE       NoSpaceError        NoSpaceError          StorageFailedError
    SYNC        StorageFailedError  UnflushedError        StorageFailedError
    CHECKPOINT  UnflushedError      UnflushedError        StorageFailedError
    OTHER       StorageFailedError  StorageFailedError    StorageFailedError

`NoSpaceError` and `UnflushedError` are the two kinds of `ResourceShortageError`: the files are
intact, and the operation can be repeated. A sync that finds the disk full cannot be repeated,
because the kernel may have dropped the pages that it could not write.
"""

import errno
from enum import Enum, auto

from klamm.common.errors import (
    NO_DESCRIPTOR,
    NoSpaceError,
    ResourceShortageError,
    StorageError,
    StorageFailedError,
    UnflushedError,
)

NO_SPACE = frozenset({errno.ENOSPC, errno.EDQUOT})
"""The disk is full, or the user's quota is used up."""


class Operation(Enum):
    """What was being done to the disk when an error occurred."""

    READ = auto()
    """A read. It may need a descriptor, because files are opened when they are first used."""
    WRITE = auto()
    """A write that has no effect if it fails, or that its caller rolls back."""
    SYNC = auto()
    """An fsync of what was written before."""
    CHECKPOINT = auto()
    """A write of the files that describe what was written before, such as indexes."""
    OTHER = auto()
    """An operation that may have stopped halfway, and cannot be repeated."""


_SHORTAGE_ERRNOS: dict[Operation, frozenset[int]] = {
    Operation.READ: NO_DESCRIPTOR,
    Operation.WRITE: NO_DESCRIPTOR | NO_SPACE,
    Operation.SYNC: NO_DESCRIPTOR,
    Operation.CHECKPOINT: NO_DESCRIPTOR | NO_SPACE,
    Operation.OTHER: frozenset(),
}


def is_resource_shortage(error: OSError | StorageError, operation: Operation) -> bool:
    """Whether the operation has failed only for lack of disk space or file descriptors."""
    if isinstance(error, OSError):
        return error.errno in _SHORTAGE_ERRNOS[operation]
    return isinstance(error, ResourceShortageError)


def classify(
    error: OSError | StorageError,
    operation: Operation,
    verb: str,
    path: object,
    needed_bytes: int = 0,
) -> StorageError:
    """Convert a disk error to one of Klamm's errors. A `StorageError` needs no conversion.

    Args:
        error: What the operation has raised.
        operation: The row of the table above.
        verb: Completes the message "cannot … `path`".
        path: The file, the directory or the partition.
        needed_bytes: The size of the write; 0 if it is unknown.
    """
    if isinstance(error, StorageError):
        return error
    if not is_resource_shortage(error, operation):
        return StorageFailedError(f"cannot {verb} {path}: {error}")
    is_after_write = operation in (Operation.SYNC, Operation.CHECKPOINT)
    return (UnflushedError if is_after_write else NoSpaceError)(str(path), needed_bytes, error)
