"""Manages a log's segment files: finds the segment for an offset, and adds and deletes segments.

    00000000000000000000.log   00000000000000000170.log   00000000000000000340.log
    └ base offset              └ find(offset 200)          └ the active one, for appends

A crash must never leave a gap in the log. Truncation therefore deletes the newest segment first,
and retention deletes the oldest first. Methods raise OSError, which `Log` handles. `Log` also holds
a lock while files are synced or removed.
"""

import threading
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from pathlib import Path

from klamm.common.ids import Offset
from klamm.storage.files import Files
from klamm.storage.segment import Segment
from klamm.storage.segment_file import FileState


class Segments:
    """All segments of a log, the oldest first. There is always one, to which batches are
    appended."""

    def __init__(self, files: Files, directory: Path, segments: list[Segment]) -> None:
        self._files = files
        self._directory = directory
        self._all = segments
        self._bases = [segment.base_offset for segment in segments]
        self.active = segments[-1]
        self.durable_end = self._bases[0]
        """Everything before this offset was synced by this process."""
        self._directory_unsynced = True
        self._replaced: list[Segment] = []
        """Compacted segments whose files still exist; see `replace`."""
        self._detached: list[Segment] = []
        """Expired segments whose files still exist, the oldest first."""
        self._removal_lock = threading.Lock()
        """Held while those files are deleted. Using the log's own lock would delay its flushes."""
        self.seal_closed()
        self.active.indexes.unload()

    def __iter__(self) -> Iterator[Segment]:
        """Iterate over the current segments. Another thread may add or remove some in the
        meantime."""
        return iter(tuple(self._all))

    def __len__(self) -> int:
        return len(self._all)

    @property
    def start_offset(self) -> Offset:
        return self._bases[0]

    def find(self, offset: Offset) -> Segment:
        """The segment that contains `offset`; at the end of the log, the active one."""
        if offset >= self.active.base_offset:
            return self.active
        return self._all[bisect_right(self._bases, offset) - 1]

    def begin(
        self, base_offset: Offset, index_interval_bytes: int, *, with_file: bool = True
    ) -> None:
        """Create a segment after the active one, which becomes the active one."""
        segment = Segment(
            self._files,
            self._directory,
            base_offset,
            index_interval_bytes,
            size_bytes=None if with_file else 0,
            open_segments=self.active.open_segments,
        )
        segment.indexes.begin()
        self._all.append(segment)
        self._bases.append(base_offset)
        self.active = segment
        self._directory_unsynced = True

    def seal_closed(self) -> None:
        """Let all segments but the active one release their files and indexes."""
        for segment in self._all[:-1]:
            segment.seal()

    def take_after(self, segment: Segment) -> list[Segment]:
        """Take out and return the segments after this one, which becomes the active one. Their
        files stay until `remove_files`."""
        taken = self._take(slice(self._all.index(segment) + 1, None))
        segment.file.unseal()
        self.active = segment
        return taken

    def take_all(self, base_offset: Offset, index_interval_bytes: int) -> list[Segment]:
        """Like `take_after`, but replace all segments by an empty one, for which the caller has to
        call `create_file` after `remove_files`."""
        self.begin(base_offset, index_interval_bytes, with_file=False)
        return self._take(slice(-1))

    def _take(self, part: slice) -> list[Segment]:
        taken = self._all[part]
        del self._all[part], self._bases[part]
        for segment in taken:
            segment.file.close()
        return taken

    def remove_files(self, taken: Sequence[Segment]) -> None:
        """Durably delete the files of segments that were taken out."""
        for segment in reversed(taken):
            segment.remove()
        if taken:
            self._files.sync_directory(self._directory)

    def create_file(self, segment: Segment) -> None:
        """Durably create the file of the segment that `take_all` has begun."""
        segment.file.create()
        self._files.sync_directory(self._directory)

    def before(self, offset: Offset) -> tuple[Segment, ...]:
        """Segments whose records are all before `offset`, except for the active one."""
        return tuple(self._all[: max(0, bisect_right(self._bases, offset) - 1)])

    def detach(self, expired: Sequence[Segment]) -> None:
        """Take the oldest segments out of the log. Their files stay until `remove_detached`."""
        del self._all[: len(expired)], self._bases[: len(expired)]
        self._detached += expired

    def remove_detached(self) -> None:
        """Delete the files of detached segments, the oldest first, so that a crash leaves the newer
        ones. May be called in any thread."""
        with self._removal_lock:
            while self._detached:
                self._detached[0].remove()
                del self._detached[0]

    def replace(self, old: Sequence[Segment], new: Segment) -> bool:
        """Replace consecutive segments by a durable one with the same offsets, and keep the files
        of the old ones until `remove_replaced`.

        Returns:
            False if nothing was done because the old segments have since changed or been deleted.
        """
        first = bisect_right(self._bases, new.base_offset) - 1
        end_index = first + len(old)
        if self._all[first:end_index] != [*old] or old[-1].end_offset != new.end_offset:
            return False
        new.swap_in()
        self._all[first:end_index] = [new]
        self._bases[first:end_index] = [new.base_offset]
        old[0].file.close()
        self.seal_closed()
        self._replaced += old[1:]
        self._directory_unsynced = True
        return True

    def remove_replaced(self) -> None:
        """Delete the files of replaced segments. This must happen before a truncation, or they
        would become the end of the log after a crash."""
        if self._replaced:
            self._files.sync_directory(self._directory)
        while self._replaced:
            self._replaced.pop().remove()

    def sync(self, end: Offset) -> None:
        """Make all batches before `end` durable, along with any rollback of an append."""
        if self._directory_unsynced:
            self._directory_unsynced = False  # A new segment may set it again during the sync.
            try:
                self._files.sync_directory(self._directory)
                self._files.sync_directory(self._directory.parent)
            except OSError:
                self._directory_unsynced = True
                raise
        for segment in tuple(self._detached):
            if segment.end_offset > self.durable_end and segment.file.state is not FileState.CLOSED:
                segment.file.sync()
        for segment in self:
            if segment.end_offset > self.durable_end or segment.file.end_unsynced:
                segment.file.sync()
        self.durable_end = end

    def sync_indexes(self) -> None:
        """Make the index entries written so far durable."""
        for segment in self:
            if segment.indexes.unsynced:
                segment.indexes.sync()

    def mark_synced(self, end: Offset) -> None:
        """An earlier process has synced everything before `end`."""
        self.durable_end = end
        self._directory_unsynced = False

    def close(self) -> None:
        for segment in (*self._all, *self._replaced):
            segment.file.close()
