"""Makes a log reject all calls after a failed write or fsync, until it is reopened.

A second fsync may report success although pages of the first one are lost ("fsyncgate"), so the
contents of the disk are unknown. Too many open files is not such a failure: nothing was written,
and the call can be repeated.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from klamm.common.errors import StorageError, StorageFailedError
from klamm.storage.disk_errors import Operation, classify, is_resource_shortage


class Failure:
    """Remembers whether a log has failed. `current_path` returns the file that is currently being
    written."""

    def __init__(self, current_path: Callable[[], Path]) -> None:
        self.reason: str | None = None
        self._current_path = current_path

    def check(self) -> None:
        """Check that the disk can still be used.

        Raises:
            StorageFailedError: The disk has failed before.
        """
        if self.reason is not None:
            raise StorageFailedError(self.reason)

    def record(self, verb: str, error: OSError) -> StorageError:
        """Record that the disk has failed, and return the exception for that."""
        failure = classify(error, Operation.OTHER, verb, self._current_path())
        self.reason = str(failure)
        return failure

    @contextmanager
    def writing(self, verb: str, operation: Operation = Operation.OTHER) -> Iterator[None]:
        """Treat an OSError in this context as a failure of the disk, unless the operation only
        lacks disk space or a file descriptor.

        Raises:
            OSError: The operation lacks disk space or a file descriptor.
            StorageFailedError: The disk has failed.
        """
        try:
            yield
        except OSError as error:
            if is_resource_shortage(error, operation):
                raise
            raise self.record(verb, error) from error

    @contextmanager
    def attempting(self, verb: str, operation: Operation) -> Iterator[None]:
        """As `writing`, for steps that can be repeated as a whole.

        Raises:
            ResourceShortageError: The operation lacks disk space or a file descriptor.
            StorageFailedError: The disk has failed.
        """
        try:
            with self.writing(verb, operation):
                yield
        except OSError as error:
            raise classify(error, operation, verb, self._current_path()) from error
