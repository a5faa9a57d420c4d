"""Background tasks for a voter's disk: scrubbing, updating quorum-bounds, handling damage."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from controller.quorum.driver_interfaces import Store
from controller.quorum.step_logging import StepLogger
from klamm.common.errors import CorruptLogError, StorageError
from klamm.common.ids import Offset


class DiskWatch:
    """Stops the node when the disk fails or the log is damaged."""

    def __init__(self, store: Store, logger: StepLogger) -> None:
        self._store = store
        self._logger = logger
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()

    async def run(self, has_peers: Callable[[], bool]) -> None:
        """Run the background checks until cancelled.

        Args:
            has_peers: Returns whether there are other voters to refetch lost records from.

        Raises:
            StorageError: The disk failed, or the log is damaged. The next start recovers it.
        """
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._store.keep_bounds_updated())
                tasks.create_task(self._scrub(has_peers))
                tasks.create_task(self._store.scrub_snapshots(self._logger.log_damaged_snapshot))
                tasks.create_task(self._raise_on_failure())
        except BaseExceptionGroup as group:
            raise group.exceptions[0] from None

    def fail(self, error: BaseException) -> None:
        """Stop the node by making `run` raise this error."""
        if not self._failure.done():
            self._failure.set_result(error)

    def read(self, start: Offset, max_bytes: int, up_to: Offset) -> bytes:
        """Read whole batches of the log.

        Raises:
            StorageError: The batches are damaged or unreadable. This also stops the node.
        """
        with self._failing_on_storage_error():
            return self._store.read(start, max_bytes, up_to)

    def ends_batch(self, offset: Offset) -> bool:
        """Whether a batch of the log ends at `offset`.

        Raises:
            StorageError: The log is damaged or unreadable. This also stops the node.
        """
        with self._failing_on_storage_error():
            return self._store.ends_batch(offset)

    async def _scrub(self, has_peers: Callable[[], bool]) -> None:
        """Continuously reread the log to detect corruption.

        If there are other voters, corruption stops the node so that it refetches the records on
        restart. A single voter only logs the problem.
        """
        try:
            await self._store.scrub()
        except CorruptLogError as error:
            if has_peers():
                raise
            self._logger.log_damaged_log(error)

    @contextmanager
    def _failing_on_storage_error(self) -> Iterator[None]:
        try:
            yield
        except StorageError as error:
            self.fail(error)
            raise

    async def _raise_on_failure(self) -> None:
        raise await self._failure
