"""Marks: empty files that tell the next startup that a partition is new or has lost records.

A mark lives in the partition's directory, and is named after the topic id plus a suffix. It needs
no data blocks, and it moves with the directory. It is kept until a checkpoint that includes the
partition has been written.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import NamedTuple
from uuid import UUID

from broker.replica.disk.in_parallel import in_parallel
from klamm.common.ids import TopicId, TopicPartition
from klamm.storage import checkpoint
from klamm.storage.files import Files

_RECREATED_NAME = re.compile(rf"(?P<id>[0-9a-f]{{32}}){re.escape(checkpoint.RECREATED_SUFFIX)}")


class Mark(Enum):
    """The kinds of marks. Each value is the suffix of the file."""

    RECREATED = checkpoint.RECREATED_SUFFIX
    """The checkpoints' entries for the partition's name belong to a former directory. The mark also
    stands in for `partition.metadata` until that is synced: it is the first name in the directory,
    so no segment reaches the disk without it."""
    LOST = ".lost"
    """Durable records are missing. Once recovery has truncated the log, nothing else shows that."""
    PERHAPS_LOST = ".perhaps-lost"
    """The log cannot prove that it is complete: it has a damaged batch, or recovery has cut off
    what looked like an unfinished write."""


class DirectoryMarks(NamedTuple):
    """The marks in the directory of one partition."""

    files: Files
    paths: tuple[Path, ...]


class Marks:
    """The marks that are known to be in one log directory."""

    def __init__(
        self, files: Files, directory: Path, files_in: Callable[[TopicPartition], Files]
    ) -> None:
        """`files_in` returns the `Files` through which a thread accesses a partition's
        directory."""
        self._files = files
        self._directory = directory
        self._files_in = files_in
        self._marks: dict[TopicPartition, DirectoryMarks] = {}

    def __contains__(self, name: TopicPartition) -> bool:
        """Whether a partition has any mark."""
        return name in self._marks

    def load(self, name: TopicPartition, topic_id: TopicId) -> None:
        """Look for marks that an earlier process left in a partition's directory.

        Raises:
            OSError.
        """
        for mark in Mark:
            if self._files.exists(self._path(name, topic_id, mark)):
                self._remember(name, self._path(name, topic_id, mark))

    def marks_of(self, name: TopicPartition, topic_id: TopicId) -> set[Mark]:
        """The marks of a partition."""
        paths = self._marks[name].paths if name in self._marks else ()
        return {mark for mark in Mark if self._path(name, topic_id, mark) in paths}

    def add(self, name: TopicPartition, topic_id: TopicId, mark: Mark) -> None:
        """Create the file that marks a partition.

        Raises:
            OSError.
        """
        path = self._path(name, topic_id, mark)
        self._files.open(path).close()
        if mark is not Mark.RECREATED:  # Recovery is about to remove the other evidence.
            self._files.sync_directory(path.parent)
        self._remember(name, path)

    def forget(self, name: TopicPartition) -> None:
        """Forget the marks of a partition whose directory is renamed or removed."""
        self._marks.pop(name, None)

    def for_partitions(
        self, names: Container[TopicPartition]
    ) -> dict[TopicPartition, DirectoryMarks]:
        """The present marks of these partitions, for `remove_files` and `on_removed`."""
        return {name: marks for name, marks in list(self._marks.items()) if name in names}

    def on_removed(self, removed: Mapping[TopicPartition, DirectoryMarks]) -> None:
        """Forget these marks, except in directories that have been marked again meanwhile."""
        for name, marks in removed.items():
            if self._marks.get(name) is marks:
                del self._marks[name]

    def _remember(self, name: TopicPartition, path: Path) -> None:
        known_paths = self._marks[name].paths if name in self._marks else ()
        if path not in known_paths:
            self._marks[name] = DirectoryMarks(self._files_in(name), (*known_paths, path))

    def _path(self, name: TopicPartition, topic_id: TopicId, mark: Mark) -> Path:
        return self._directory / str(name) / f"{topic_id.hex}{mark.value}"


def recreated_topic_ids(entries: Iterable[str]) -> list[TopicId]:
    """Return the topic ids of the `Mark.RECREATED` marks among a directory's file names."""
    matches = map(_RECREATED_NAME.fullmatch, entries)
    return [TopicId(UUID(hex=match["id"])) for match in matches if match is not None]


def remove_files(marks: Iterable[DirectoryMarks]) -> None:
    """Remove marks durably, except from directories that are gone. This function blocks.

    Raises:
        OSError.
    """
    in_parallel(_remove_from_directory, marks)


def _remove_from_directory(marks: DirectoryMarks) -> None:
    with suppress(FileNotFoundError):
        for path in marks.paths:
            if marks.files.exists(path):
                marks.files.remove(path)
        marks.files.sync_directory(marks.paths[0].parent)
