"""After a failed write or fsync, a log refuses all calls until it is opened again.

A second fsync may report success although pages of the first one are lost ("fsyncgate"), so the
contents of the disk are unknown. Too many open files is not such a failure: nothing was written,
and the call can be repeated.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from klamm.common.errors import NoSpaceError, StorageError


class Failure:
    """The failure of one log, if any. `where` returns the file that is currently written."""

    def __init__(self, where: Callable[[], Path]) -> None:
        self.reason: str | None = None
        self._where = where

    def check(self) -> None:
        """Check that the disk can still be used.

        Raises:
            StorageError: The disk has failed before.
        """
        if self.reason is not None:
            raise StorageError(self.reason)

    def record(self, verb: str, error: OSError) -> StorageError:
        """Record a disk error, and return the exception for it."""
        self.reason = f"cannot {verb} {self._where()}: {error}"
        return StorageError(self.reason)

    @contextmanager
    def writing(self, verb: str, unless: Collection[int] = ()) -> Iterator[None]:
        """Treat an OSError in this context as a failure of the disk, except for error numbers in
        `unless`."""
        try:
            yield
        except OSError as error:
            if error.errno in unless:
                raise
            raise self.record(verb, error) from error

    @contextmanager
    def attempting(self, verb: str, full: Collection[int]) -> Iterator[None]:
        """As `writing`, for steps that can be repeated as a whole.

        Raises:
            NoSpaceError: An error number in `full`: there is no space, or too many files are open.
        """
        try:
            with self.writing(verb, unless=full):
                yield
        except OSError as error:
            raise NoSpaceError(str(self._where()), 0, error) from error
