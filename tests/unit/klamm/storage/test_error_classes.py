"""The table of `disk_errors`: which error of the disk has which class."""

import errno
import os

import pytest

from klamm.common.errors import (
    DISK_FULL,
    TOO_MANY_OPEN_FILES,
    CorruptLogError,
    DefiniteError,
    IndefiniteError,
    LostRecordsError,
    NoSpaceError,
    ResourceShortageError,
    StorageError,
    StorageFailedError,
    UnflushedError,
)
from klamm.storage.disk_errors import Operation, classify, is_resource_shortage

COLUMNS = (
    (errno.ENOSPC, errno.EDQUOT),
    (errno.EMFILE, errno.ENFILE),
    (errno.EIO, errno.EROFS, errno.EACCES, errno.ENOENT),
)
TABLE: dict[Operation, tuple[type[StorageError], ...]] = {
    Operation.READ: (StorageFailedError, NoSpaceError, StorageFailedError),
    Operation.WRITE: (NoSpaceError, NoSpaceError, StorageFailedError),
    Operation.SYNC: (StorageFailedError, UnflushedError, StorageFailedError),
    Operation.CHECKPOINT: (UnflushedError, UnflushedError, StorageFailedError),
    Operation.OTHER: (StorageFailedError, StorageFailedError, StorageFailedError),
}
CLASSIFIED = (
    NoSpaceError("a.log"),
    UnflushedError("a.log"),
    CorruptLogError("a.log", 0, "a bit has flipped"),
    LostRecordsError("a.log", 0, "a bit has flipped"),
    StorageFailedError("cannot write a.log"),
)


def os_error(code: int) -> OSError:
    return OSError(code, os.strerror(code))


@pytest.mark.parametrize("operation", Operation)
def test_the_class_follows_from_the_operation_and_the_error_number(operation: Operation) -> None:
    for codes, expected in zip(COLUMNS, TABLE[operation], strict=True):
        for error in map(os_error, codes):
            assert type(classify(error, operation, "use", "a.log")) is expected, error
            assert is_resource_shortage(error, operation) is issubclass(
                expected, ResourceShortageError
            ), error


@pytest.mark.parametrize("operation", Operation)
def test_an_error_is_classified_only_once(operation: Operation) -> None:
    for error in CLASSIFIED:
        assert classify(error, operation, "use", "b.log") is error
        assert is_resource_shortage(error, operation) is isinstance(error, ResourceShortageError)


@pytest.mark.parametrize("error", CLASSIFIED, ids=lambda error: type(error).__name__)
def test_only_a_lack_of_room_before_a_write_is_definite(error: StorageError) -> None:
    is_before_write = type(error) is NoSpaceError
    assert isinstance(error, DefiniteError) is is_before_write
    assert isinstance(error, IndefiniteError) is not is_before_write


@pytest.mark.parametrize(
    ("code", "needed_bytes", "reason", "message"),
    [
        (errno.ENOSPC, 70, DISK_FULL, "no space left for a.log: 70 bytes needed"),
        (errno.ENOSPC, 0, DISK_FULL, "no space left for a.log"),
        (errno.EMFILE, 70, TOO_MANY_OPEN_FILES, "too many open files, so a.log cannot be opened"),
    ],
)
def test_the_message_has_a_size_only_if_it_is_known(
    code: int, needed_bytes: int, reason: str, message: str
) -> None:
    error = classify(os_error(code), Operation.WRITE, "append to", "a.log", needed_bytes)
    assert isinstance(error, ResourceShortageError)
    assert error.reason == reason
    assert str(error).partition(". ")[0] == message
