"""Decides whether a partition that is no longer assigned is deleted or kept as a *stray*.

A partition can disappear from the metadata because it was deleted or moved, or because the
controllers were rolled back. The broker tells these cases apart with two files:

- `history-id` stores the random *history id* from the broker's registration. The controllers keep
  this id for as long as they remember the log directory. A restore or recovery changes it.
- The name of the empty `….assignments` file records how far the broker has followed that history.
  This detects an older copy of the controllers' disks, which has the same history id.

If both match the metadata, the broker deletes the partition. Otherwise it removes `history-id`,
renames the unassigned partitions to `…-stray`, and then writes the new id. The new id must be
written last. Otherwise, after a crash, the broker would find a matching id, and would delete the
partitions that it had not renamed yet.

Strays are only ever removed by hand. See docs/decisions/051-one-rule-for-deleting.md.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from pathlib import Path
from uuid import UUID

from klamm.common.ids import LOG_START, Offset, TopicPartition, format_uuid, parse_uuid
from klamm.metadata import assignment_counts
from klamm.metadata.records import AssignmentCount
from klamm.storage import checkpoint
from klamm.storage.checksummed_text import decode_lines, encode_lines
from klamm.storage.files import Files
from klamm.telemetry.logs import logger

_log = logger(__name__)

HISTORY_ID = "history-id"
ASSIGNMENTS_SUFFIX = ".assignments"
STRAY_SUFFIX = "-stray"

NO_ASSIGNMENTS = AssignmentCount(leadership_id=0, decisions=0)
"""The count for metadata that has never assigned a replica. It gets a file like any other count, so
that a missing file always means a lost one."""

ADVICE = "see 'Stray partitions' in docs/how-to/back-up-and-recover.md"


class FollowedHistory:
    """The history of the metadata that a log directory belongs to.

    For each image, call `compare`, then check the partitions, then call `adopt`. The disk is only
    synced when the history changes, which is rare.
    """

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._path = directory / HISTORY_ID
        self._id: UUID | None = None
        self._has_write_failed = False
        self._count_files: list[str] = []
        """The names that end with ASSIGNMENTS_SUFFIX: one, or none in a new directory."""
        self._last_counts: list[AssignmentCount] = []
        """The latest count of the last image; before the first image, the stored counts."""
        self._adopted_id: UUID | None = None
        """The history that this process has adopted last."""
        self._rolled_back_id: UUID | None = None
        """A history that was rolled back while this process followed it. The image may contain
        records from both branches, so only the next startup can check the partitions against it."""

    @property
    def is_followed(self) -> bool:
        """Whether the last image continues the history that this directory has followed, and so can
        prove deletions."""
        return self._id is not None

    def load(self, entries: Iterable[str]) -> None:
        """Read the files among these names in the log directory. If `history-id` or the count is
        missing or damaged, no deletion is proven.

        Raises:
            OSError.
        """
        self._count_files = [name for name in entries if name.endswith(ASSIGNMENTS_SUFFIX)]
        with suppress(ValueError):
            self._last_counts = [_parse_count_file(name) for name in self._count_files]
        try:
            data = checkpoint.read_whole(self._files, self._path)
            if data is not None:
                self._id = parse_uuid(decode_lines(data).decode().strip())
        except (checkpoint.CorruptCheckpointError, ValueError) as error:
            _log.warning(
                "a file cannot be read and will be replaced; no partition is deleted during this "
                "startup",
                file=self._path,
                error=error,
            )

    def compare(self, history_id: UUID, counts: tuple[AssignmentCount, ...]) -> None:
        """Stop following the history, unless an image continues it. Call this before the image's
        new partitions are created.

        Args:
            history_id: The id in the broker's registration.
            counts: The image's `assignment_counts`.
        """
        previous_counts = self._last_counts
        self._last_counts = [counts[-1] if counts else NO_ASSIGNMENTS]
        if self._id is None:
            return
        if not previous_counts:
            _log.warning(
                "a file is missing or damaged and will be replaced; no partition is deleted during "
                "this startup",
                file=self._path.with_name(f"*{ASSIGNMENTS_SUFFIX}"),
            )
            self._try_to_forget()
            return
        includes_previous = all(
            assignment_counts.includes(counts, assignment_count)
            for assignment_count in previous_counts
        )
        if self._id == history_id and includes_previous:
            try:
                self._store_count()
            except OSError:  # `adopt` tries again, and logs the error.
                self._try_to_forget()
                self._id = history_id
                self._has_write_failed = True
            return
        if history_id == self._adopted_id:
            self._rolled_back_id = history_id
        _log.warning(
            "the controllers' log does not continue the metadata this broker has followed. "
            "Partitions that are no longer assigned to it are kept as strays"
        )
        self._try_to_forget()

    def _store_count(self) -> None:
        """Make sure that only the latest count has a file. The name needs no separate sync, because
        it becomes durable together with any new partition beside it."""
        directory = self._path.parent
        latest_files = [_count_file(assignment_count) for assignment_count in self._last_counts]
        stale_files = [name for name in self._count_files if name not in latest_files]
        if latest_files[0] not in self._count_files:
            if stale_files and self._files.exists(directory / stale_files[-1]):
                self._files.rename(directory / stale_files.pop(), directory / latest_files[0])
            else:
                self._files.open(directory / latest_files[0]).close()
        self._count_files = stale_files + latest_files
        for name in stale_files:
            if self._files.exists(directory / name):
                self._files.remove(directory / name)
        self._count_files = latest_files

    def _try_to_forget(self) -> None:
        try:
            self.forget()
        except OSError as error:
            _log.warning("failed to delete", path=self._path, error=error)

    def forget(self) -> None:
        """Stop following the history, durably.

        Raises:
            OSError: The file may still be there.
        """
        self._id = None
        if self._files.exists(self._path):
            self._files.remove(self._path)
            self._files.sync_directory(self._path.parent)

    def adopt(self, history_id: UUID) -> None:
        """Follow this history. It must assign all partitions in the directory to this broker. If
        the file cannot be written, the next call tries again."""
        if history_id == self._rolled_back_id:
            return
        self._adopted_id = history_id
        if self._id == history_id and not self._has_write_failed:
            return
        self._id = history_id
        data = encode_lines(f"{format_uuid(history_id)}\n".encode())
        try:
            self._store_count()
            # After a power failure, a stray must not reappear under its old name beside the new id.
            self._files.sync_directory(self._path.parent)
            checkpoint.write_atomically(self._files, self._path, data)
        except OSError as error:
            if not self._has_write_failed:
                _log.warning("write failed, will retry", path=self._path, error=error)
            self._has_write_failed = True
        else:
            self._has_write_failed = False


def _count_file(count: AssignmentCount) -> str:
    """The name of the file that stores a count."""
    return f"{count.leadership_id:016x}.{count.decisions}{ASSIGNMENTS_SUFFIX}"


def _parse_count_file(name: str) -> AssignmentCount:
    """The reverse of `_count_file`.

    Raises:
        ValueError: The name has no count.
    """
    leadership_id, _, decisions = name.removesuffix(ASSIGNMENTS_SUFFIX).partition(".")
    return AssignmentCount(int(leadership_id, 16), int(decisions))


class Strays:
    """The directories that were set aside for an operator to inspect."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._directory = directory
        self._paths: list[Path] = []

    def load(self, entries: Iterable[str]) -> None:
        """Find the strays among the names in the log directory, and log a warning for them."""
        self._paths = [self._directory / name for name in entries if name.endswith(STRAY_SUFFIX)]
        if self._paths:
            _log.warning(
                f"stray partitions are kept until you remove them: {ADVICE}",
                count=len(self._paths),
                paths=self._directory / f"*{STRAY_SUFFIX}",
            )

    def save_log_start_offset(
        self, source: Path, partition: TopicPartition, log_start_offset: Offset
    ) -> str:
        """Durably write the log start offset into a directory that is about to become a stray, so
        that nobody restores its deleted records.

        Returns:
            The label for `add`. If the disk is full or the directory is unusable, the label holds
            the offset instead, because a rename needs no space and the partition's name must be
            freed.
        """
        if log_start_offset == LOG_START:
            return ""
        path = source / checkpoint.LOG_START_CHECKPOINT
        try:
            checkpoint.write_offsets(self._files, path, {partition: log_start_offset})
        except OSError:
            return f"{checkpoint.LOG_START_LABEL}{log_start_offset}"
        return ""

    def add(self, source: Path, name: str, reason: str, label: str = "") -> None:
        """Rename a partition's directory to NAME.NUMBER[LABEL]-stray, and log a warning.

        Raises:
            OSError: The directory still has its former name.
        """
        paths = (self._directory / f"{name}.{number}{label}{STRAY_SUFFIX}" for number in count())
        target = next(path for path in paths if not self._files.exists(path))
        self._files.rename(source, target)
        self._paths.append(target)
        _log.warning(f"partition kept as a stray: {ADVICE}", path=target, reason=reason)

    def count(self) -> int:
        """The number of strays that nobody has removed yet."""
        return sum(map(self._files.exists, set(self._paths)))
