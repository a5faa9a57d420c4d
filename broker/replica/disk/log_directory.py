"""The files of a broker's log directory.

    <log.dir>/
      orders-3/                        the log of one partition
        partition.metadata             the topic's id, and the number of the partition
        <topic id>.younger             marks a partition that was created after the last checkpoint;
                                       entries there for its name belong to a deleted topic, and
                                       partition.metadata may not be on the disk yet
        <topic id>.lost                marks a log that has lost records, or `.perhaps-lost`, until
                                       the controllers know of the loss; see `marks`
        producers.snapshot             the producer state, and the log end offset that it belongs to
        cleaner-offset-checkpoint      the offset up to which the log was compacted
      orders-3.<topic id>-delete/      a deleted partition, removed soon or at the next start
      orders-3.<number>-stray/         kept until a person removes it; see `strays`
        log-start-offset-checkpoint    its log start offset, if earlier records are in its segments
      replication-offset-checkpoint    the high watermarks; see `checkpoint_files`
      recovery-point-offset-checkpoint the offsets before which a log needs no check after a crash
      log-start-offset-checkpoint      the log start offsets, if earlier records are on the disk
      history-id                       identifies the metadata history that the broker last followed
      <id>.<count>.assignments         how far the broker followed that history; see `strays`
      flushed-logs                     the state of each log at its last flush
      boot-id, broker-epoch and others the last use of the directory; see `last_use`

All methods block, and `load` and the removals must be called in a thread. Crash safety depends on
the order in which these files are written (see
docs/decisions/057-nothing-durable-depends-on-memory.md).

Source: Kafka's LogManager.
"""

import re
import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

from broker.replica.disk import flushed_logs
from broker.replica.disk.checkpoint_files import CheckpointFiles, report_damaged_checkpoint
from broker.replica.disk.directory_files import DirectoryFiles
from broker.replica.disk.flushed_logs import FlushedPartition
from broker.replica.disk.in_parallel import in_parallel
from broker.replica.disk.last_use import LastUse
from broker.replica.disk.marks import Mark, Marks, recreated_topic_ids
from broker.replica.disk.strays import FollowedHistory, Strays
from broker.replica.partition_log import log_config
from broker.replica.producer_state_manager import ProducerStateManager
from klamm.common.clock import Clock
from klamm.common.errors import CorruptLogError, StorageError, StorageFailedError, lacks_descriptor
from klamm.common.ids import (
    LOG_START,
    Offset,
    TopicId,
    TopicPartition,
    format_uuid,
    parse_uuid,
)
from klamm.config.keys import LONG_MAX
from klamm.config.topic import TopicConfig
from klamm.storage import checkpoint
from klamm.storage.checksummed_text import decode_lines, encode_lines
from klamm.storage.disk_errors import Operation, classify, is_resource_shortage
from klamm.storage.files import Files, rewrite_whole, unless_disk_is_full
from klamm.storage.log import Log, LogConfig
from klamm.storage.recovery import RecoveryTruncation
from klamm.storage.truncation import Truncation
from klamm.telemetry import metrics
from klamm.telemetry.logs import logger

_log = logger(__name__)

PARTITION_METADATA = "partition.metadata"
PRODUCERS_SNAPSHOT = "producers.snapshot"
FLUSHED_LOGS = "flushed-logs"
DELETE_SUFFIX = "-delete"

TOPIC_CHARACTERS_KEPT = 200
"""How much of a topic's name is kept in directory names with a suffix. File systems allow 255
bytes."""

_UNREADABLE_HELP = "'A partition whose files cannot be read' in docs/how-to/manage-partitions.md"

_PARTITION_DIRECTORY = re.compile(r"(?P<topic>[a-zA-Z0-9._-]{1,249})-(?P<number>0|[1-9][0-9]{0,8})")
_DELETED_DIRECTORY = re.compile(rf"(?P<name>.+-[0-9]+)\.[0-9a-f]{{32}}{DELETE_SUFFIX}")
"""Names that match neither are not the broker's, and are left alone."""

_OWN_FILE = re.compile(
    r"([0-9]{20}\.(log|index|timeindex)|[0-9a-f]{32}\.[a-z-]+|[a-z-]+-checkpoint"
    r"|partition\.metadata|producers\.snapshot)(\.tmp)?"
)
"""The names of the files that a broker writes into a partition's directory."""


@dataclass(slots=True)
class OpenedPartition:
    """One partition that was opened from the disk."""

    topic_id: TopicId
    log: Log
    producers: ProducerStateManager
    marks: frozenset[Mark] = frozenset()
    """The marks that the partition had after it was opened."""


class FailedPartition(NamedTuple):
    """A partition whose log could not be opened. Its directory is unchanged."""

    topic_id: TopicId | None
    """None if the topic id could not be read."""
    error: OSError | StorageError


class UnknownTopicIdError(StorageFailedError):
    """A directory has records, but its topic id cannot be read."""


class LogDirectory:
    """The partitions in one log directory."""

    def __init__(self, files: Files, directory: Path, clock: Clock) -> None:
        self._files = files
        self._directory = directory
        self._clock = clock
        self._files_by_partition: dict[TopicPartition, DirectoryFiles] = {}
        """Logs and threads access each partition's directory through these objects."""
        self._revoked: list[tuple[TopicPartition, DirectoryFiles]] = []
        """The same objects for renamed directories, for as long as a call may be in progress."""
        self._unsynced: list[Path] = []
        self._has_sync_failed = False
        """Whether the last attempt to sync the directories in `_unsynced` has failed."""
        self._write_lock = threading.Lock()
        """This lock is held while new directories are synced, and while checkpoint files are
        written. When the broker stops, the thread of a cancelled task may still be writing."""
        self._marks = Marks(files, directory, self._files_in)
        self.checkpoint_files = CheckpointFiles(files, directory, self._marks, self._write_lock)
        self._flushed_lines: dict[str, bytes] = {}
        """The lines of `flushed-logs`, by directory."""
        self._written_flushed_lines: tuple[bytes, ...] | None = ()
        """The lines on disk, or None if they are unknown. A startup that fails before reading the
        file has nothing to write."""
        self.missing_logs: frozenset[TopicPartition] = frozenset()
        """The logs that had flushed records, but whose directories `load` did not find."""
        self._load_progress: tuple[int, int] | None = None
        """While `load` runs: how many directories it has opened, and how many there are."""
        self._checked_bytes = 0
        self.last_use = LastUse(files, directory)
        self.history = FollowedHistory(files, directory)
        self.strays = Strays(files, directory)

    @property
    def progress(self) -> str:
        """Describe the progress of `load` for people. Empty before and after it."""
        if (progress := self._load_progress) is None:
            return ""
        opened, total = progress
        checked_mib = self._checked_bytes >> 20
        return f"{opened} of {total} directories opened, {checked_mib} MiB checked after a crash"

    def disk_space(self) -> tuple[int, int]:
        """Free bytes and total bytes of the disk.

        Raises:
            OSError.
        """
        return self._files.disk_space(self._directory)

    def load(
        self,
        config: TopicConfig,
        boot_id: str = "",
        on_open_failed: Callable[[TopicPartition, FailedPartition], None] = lambda name, unopened: (
            None
        ),
    ) -> dict[TopicPartition, OpenedPartition]:
        """Open all partitions. After a crash, incomplete batches at the end of logs are cut off.

        `boot_id` identifies this boot of the machine. If the last process had the same boot id,
        none of the records that it wrote can be missing.

        Partitions that were being deleted are removed. `on_open_failed` is called for each
        directory whose log cannot be opened.

        Raises:
            OSError, ResourceShortageError: The directory cannot be read, or too many files are
                open.
        """
        entries = self._files.list(self._directory)
        self._load_last_use(boot_id, entries)
        self.checkpoint_files.load()
        partitions: dict[TopicPartition, OpenedPartition] = {}
        self.strays.load(entries)
        flushed = self._read_flushed()
        default_log_config = log_config(config)
        self._written_flushed_lines = None
        self._forget_absent(entries)
        for index, entry in enumerate(entries):
            self._load_progress = (index, len(entries))
            path = self._directory / entry
            if _DELETED_DIRECTORY.fullmatch(entry):
                self._remove_leftover(path)
                continue
            match = _PARTITION_DIRECTORY.fullmatch(entry)
            if match is None:
                continue
            name = TopicPartition(match["topic"], int(match["number"]))
            if entry in flushed:
                flushed_partition, line = flushed[entry]
                reopened = self._reopen(name, flushed_partition, default_log_config)
                if reopened is not None:
                    partitions[name] = reopened
                    self._flushed_lines[entry] = line
                    continue
            opened = self.open(name, config)
            if isinstance(opened, FailedPartition):
                error = opened.error
                if lacks_descriptor(error):
                    raise error  # With some logs missing, the broker would report them as lost.
                _log.error("failed to open log", partition=name, error=error, help=_UNREADABLE_HELP)
                on_open_failed(name, opened)
            elif opened is None:
                self.checkpoint_files.forget_recovery_point(name)
            else:
                partitions[name] = opened
        in_parallel(_flush_recovered, [opened.log for opened in partitions.values()])
        self._load_progress = None
        return partitions

    def _forget_absent(self, entries: Sequence[str]) -> None:
        """Drop the recovery points of logs without a directory, and note which are
        `missing_logs`."""
        present = set(entries)
        deleted = {match["name"] for match in map(_DELETED_DIRECTORY.fullmatch, entries) if match}
        absent = [
            name for name in self.checkpoint_files.recovery_points if str(name) not in present
        ]
        self.missing_logs = frozenset(
            name
            for name in absent
            if self.checkpoint_files.recovery_point(name) > LOG_START
            and _short_name(name) not in deleted
        )
        for name in absent:
            self.checkpoint_files.forget_recovery_point(name)

    def _load_last_use(self, boot_id: str, entries: Sequence[str]) -> None:
        has_logs = any(map(_PARTITION_DIRECTORY.fullmatch, entries))
        self.last_use.load(boot_id, entries, has_logs=has_logs)
        self.history.load(entries)
        if self.last_use.is_epoch_unknown:
            self.history.forget()  # The controllers would not notice that they are out of date.
        self.last_use.remove_clean_shutdown_marker()

    def open(
        self, name: TopicPartition, config: TopicConfig
    ) -> OpenedPartition | FailedPartition | None:
        """Open and check the log of one partition. Returns None if the directory has neither a
        topic id nor records, as after a crash while it was created."""
        topic_id = None
        try:
            topic_id = self._identify(name)
            return None if topic_id is None else self._recover_log(name, topic_id, config)
        except (OSError, StorageError) as error:
            return FailedPartition(topic_id, error)

    def _remove_leftover(self, path: Path) -> None:
        """Delete what the last process left behind of a deleted partition."""
        try:
            self.remove(path)
        except OSError as error:  # The next start tries it again.
            _log.warning("failed to delete", path=path, error=error)

    def _identify(self, name: TopicPartition) -> TopicId | None:
        """The topic id of a directory; None if it has neither that nor records.

        Raises:
            UnknownTopicIdError, OSError.
        """
        path = self._path(name)
        topic_id = self._read_topic_id(name) or self._restore_topic_id(name)
        if topic_id is None and self._has_records(path):
            raise UnknownTopicIdError(
                f"{path / PARTITION_METADATA} is missing, damaged or in an unknown format, so the "
                "topic of the records next to it is unknown. The records are kept"
            )
        return topic_id

    def _restore_topic_id(self, name: TopicPartition) -> TopicId | None:
        """Rewrite `partition.metadata` if it was lost before it was synced. Returns the
        topic id, or None if the file is missing or corrupt for another reason.

        Raises:
            OSError.
        """
        path = self._path(name)
        # Without a reboot, a remount can still have left the file empty beside flushed records.
        if self.last_use.is_all_durable and not self._is_empty_beside_records(path):
            return None
        topic_ids = recreated_topic_ids(self._files.list(path))
        if len(topic_ids) != 1 or _intact_copy(self._read(path, PARTITION_METADATA) or b""):
            return None
        self._write(path, PARTITION_METADATA, _encode_partition_metadata(name, topic_ids[0]))
        return topic_ids[0]

    def _is_empty_beside_records(self, path: Path) -> bool:
        content = self._read(path, PARTITION_METADATA)
        return content is not None and not content.strip(b"\0") and self._has_records(path)

    def _recover_log(
        self, name: TopicPartition, topic_id: TopicId, config: TopicConfig
    ) -> OpenedPartition:
        path = self._path(name)
        self._marks.load(name, topic_id)
        if Mark.RECREATED in self._marks.marks_of(name, topic_id):
            self.checkpoint_files.forget_recovery_point(name)
        self._unsynced.append(path)  # The last process may have ended before it synced it.
        opened = self._open(name, topic_id, config)
        try:
            self._lower_offsets_to_end(name, opened)
            if self.last_use.clean_shutdown_epoch < 0:
                self._rewrite_unflushed(name, opened)
        except (OSError, StorageError):
            opened.log.abandon()
            raise
        marks = self._marks.marks_of(name, topic_id)
        if (loss := _loss_mark_of(opened.log)) is not None:
            marks.add(loss)
            with suppress(OSError):  # The next start will probably find the same damage.
                self._marks.add(name, topic_id, loss)
        opened.marks = frozenset(marks)
        return opened

    def _rewrite_unflushed(self, name: TopicPartition, opened: OpenedPartition) -> None:
        """Rewrite whatever the last process is not known to have flushed. If its fsync failed, the
        page cache still has that data, but no later fsync would write it.

        Raises:
            OSError, StorageError.
        """
        if Mark.RECREATED in self._marks.marks_of(name, opened.topic_id):
            rewrite_whole(self._files_in(name), self._path(name) / PARTITION_METADATA)
        opened.log.rewrite_unflushed(self.checkpoint_files.recovery_point(name))
        if not self.last_use.has_flushed_first and not opened.log.is_flushed:
            opened.log.flush()  # The last process may have acknowledged these records from memory.

    def _lower_offsets_to_end(self, name: TopicPartition, opened: OpenedPartition) -> None:
        """Lower any saved offsets that are past the end of a newly opened log. Otherwise they would
        apply to the new records that get those offsets.

        Raises:
            OSError.
        """
        end_offset = opened.log.end_offset
        if end_offset < self.checkpoint_files.recovery_point(name):  # No crash explains that.
            self._marks.add(name, opened.topic_id, Mark.LOST)
            with unless_disk_is_full():  # Then the next start finds the same loss.
                self.checkpoint_files.lower_recovery_point(name, end_offset)
        if end_offset < self.checkpoint_files.log_start(name):
            with unless_disk_is_full():
                self.checkpoint_files.lower_log_start(name, end_offset)
        checkpoint.invalidate_cleaner_checkpoint(self._files_in(name), self._path(name), end_offset)

    def _on_truncation(self, name: TopicPartition, truncation: Truncation) -> Callable[[], None]:
        """See `OnTruncation`."""
        write_offsets = self.checkpoint_files.on_truncation(name, truncation)
        files = self._files_in(name)  # By the time of the flush, the topic may be recreated.
        path = self._path(name)

        def invalidate() -> None:
            try:
                write_offsets()
                checkpoint.invalidate_cleaner_checkpoint(files, path, truncation.kept_up_to)
            except OSError as error:
                operation = Operation.CHECKPOINT
                if is_resource_shortage(error, operation):
                    raise classify(error, operation, "write to", self._directory) from error
                raise

        return invalidate

    def _mark_truncated(
        self, name: TopicPartition, topic_id: TopicId, truncation: RecoveryTruncation
    ) -> None:
        """Mark a log that recovery is about to truncate, because nothing else would show afterwards
        that the data was there. What a power failure has left unwritten was never acknowledged."""
        is_harmless = truncation.is_unwritten and self.last_use.has_flushed_first
        if truncation.bytes_removed and not is_harmless:
            self._marks.add(
                name, topic_id, Mark.PERHAPS_LOST if truncation.unfinished else Mark.LOST
            )

    def _has_records(self, path: Path) -> bool:
        segments = (path / entry for entry in self._files.list(path) if entry.endswith(".log"))
        return any(stat is not None and stat[0] > 0 for stat in map(self._files.stat, segments))

    def _read_flushed(self) -> dict[str, tuple[FlushedPartition, bytes]]:
        """Returns the entries of `flushed-logs` with their lines, by directory."""
        try:
            data = self._read(self._directory, FLUSHED_LOGS)
            return {} if data is None else flushed_logs.decode(data)
        except ValueError as error:
            report_damaged_checkpoint(file=FLUSHED_LOGS, error=error)
            return {}

    def _reopen(
        self, name: TopicPartition, flushed: FlushedPartition, config: LogConfig
    ) -> OpenedPartition | None:
        """Open a log by its entry in `flushed-logs`. Returns None if it has to be checked
        instead."""
        path = self._path(name)
        try:
            log = Log.reopen(self._files_in(name), path, config, flushed.log)
            if log is None:
                return None
            log.on_truncation = partial(self._on_truncation, name)
            producers = ProducerStateManager()
            if flushed.has_producers:
                producers = self._load_producers(path, log)
            else:
                producers.begin_at(log.end_offset)
            return OpenedPartition(flushed.topic_id, log, producers)
        except (OSError, StorageError):
            return None

    def create(
        self, name: TopicPartition, topic_id: TopicId, config: TopicConfig
    ) -> OpenedPartition:
        """Create an empty partition.

        Nothing is flushed here, because syncing a few hundred partitions would block the event loop
        for seconds. `sync_new` does that later, in a thread. Until then, `Mark.RECREATED` holds the
        topic id.

        Raises:
            OSError, StorageError: The disk failed or is full. What was created is removed if
                possible. Or the file system ignores case, and another topic's name differs only in
                case.
        """
        path = self._path(name)
        if self._files.exists(path):
            if path.name not in self._files.list(self._directory):
                raise StorageFailedError(
                    f"{self._directory} is case-insensitive, and another topic's name differs "
                    "only in case"
                )
            if self._is_leftover(name):
                self._remove_tree(path)
            else:
                self.strays.add(path, _short_name(name), "a new partition requires a name")
        try:
            self._files.make_directory(path)
            # This comes first, so that no other file survives without it.
            self._marks.add(name, topic_id, Mark.RECREATED)
            file = self._files.open(path / PARTITION_METADATA)
            try:
                file.append(_encode_partition_metadata(name, topic_id))
            finally:
                file.close()
            created = self._open(name, topic_id, config)
        except (OSError, StorageError):
            self._revoke(name)
            with suppress(OSError):
                self._remove_tree(path)
            raise
        self._unsynced.append(path)
        return created

    def _is_leftover(self, name: TopicPartition) -> bool:
        """Whether a directory contains only the debris of a crash during its creation or removal:
        no topic id, no records, and no foreign files. An unreadable directory does not count."""
        try:
            has_only_own_files = all(map(_OWN_FILE.fullmatch, self._files.list(self._path(name))))
            return has_only_own_files and self._identify(name) is None
        except (OSError, StorageError):
            return False

    def sync_new(self) -> None:
        """Flush the directories and topic ids of new partitions.

        Raises:
            OSError: The disk failed. The next call flushes the same directories again.
        """
        with self._write_lock:
            new_paths = self._unsynced
            self._unsynced = []
            try:
                in_parallel(self._sync_new, new_paths)
                if new_paths:
                    self._files.sync_directory(self._directory)
            except OSError:
                self._unsynced += (
                    new_paths  # For the next attempt: there may be too many open files.
                )
                self._has_sync_failed = True
                raise
            self._has_sync_failed = False

    def _sync_new(self, path: Path) -> None:
        try:
            if (file := self._files.open_existing(path / PARTITION_METADATA)) is not None:
                with closing(file):
                    # A failed sync may have dropped the unwritten pages. But without
                    # `Mark.RECREATED` the file is already durable, and rewriting it would risk its
                    # only copy.
                    if self._has_sync_failed and recreated_topic_ids(self._files.list(path)):
                        file.rewrite(0, file.size)
                    file.sync()
                self._files.sync_directory(path)
        except FileNotFoundError:
            pass  # The partition was deleted meanwhile, on the event loop.

    def rename_for_deletion(self, name: TopicPartition, opened: OpenedPartition) -> Path:
        """Rename a partition's directory so that it no longer counts. Returns the new path, which
        the caller passes to `remove` later.

        Nothing is flushed, for the reason given in `create`.
        """
        opened.log.abandon()
        self._revoke(name)
        deleted_path = self._directory / f"{_short_name(name)}.{opened.topic_id.hex}{DELETE_SUFFIX}"
        if self._files.exists(deleted_path):
            self._remove_tree(deleted_path)
        self._files.rename(self._path(name), deleted_path)
        self.checkpoint_files.forget_recovery_point(name)
        return deleted_path

    def keep_as_stray(self, name: TopicPartition, reason: str, log_start_offset: Offset) -> None:
        """Rename a partition's directory so that it no longer counts, and is never removed. Its log
        must not be open. `log_start_offset` is LOG_START unless its segments have deleted records.

        Raises:
            OSError.
        """
        self._revoke(name)
        if self._files.exists(self._path(name)):
            label = self.strays.save_log_start_offset(self._path(name), name, log_start_offset)
            self.strays.add(self._path(name), _short_name(name), reason, label)
        self.checkpoint_files.forget_recovery_point(name)

    def is_name_free(self, name: TopicPartition) -> bool:
        """Whether a new directory can have this name: no thread still uses the path of a renamed
        directory that had it."""
        self._revoked = [(former, files) for former, files in self._revoked if not files.is_idle]
        return all(former != name for former, _ in self._revoked)

    def _files_in(self, name: TopicPartition) -> DirectoryFiles:
        if name not in self._files_by_partition:
            self._files_by_partition[name] = DirectoryFiles(self._files, self._path(name))
        return self._files_by_partition[name]

    def _revoke(self, name: TopicPartition) -> None:
        self._flushed_lines.pop(str(name), None)
        self._marks.forget(name)
        files = self._files_by_partition.pop(name, None)
        if files is not None:
            files.revoke()
            if not files.is_idle:
                self._revoked.append((name, files))

    def remove(self, path: Path) -> None:
        """Remove a directory that was set aside.

        Raises:
            OSError.
        """
        with unless_disk_is_full():
            # A recovery point without a directory would make a later topic's log look lost.
            self.checkpoint_files.write_recovery_points()
        self._remove_tree(path)

    def is_recorded_as_flushed(self, name: TopicPartition, log: Log) -> bool:
        """Whether the whole log is on the disk, and `write_flushed_logs` will record that."""
        return log.is_saved and str(name) in self._flushed_lines

    def record_flushed(self, name: TopicPartition, opened: OpenedPartition) -> None:
        """Note that all of a partition's state is on disk, for `write_flushed_logs`. The caller
        must make sure that no other thread is using the partition's log.

        Raises:
            OSError.
        """
        opened.log.note_saved()
        self._flushed_lines.pop(str(name), None)
        state = opened.log.describe_flushed()
        # The next startup has to rediscover any damage or marks.
        if state is not None and opened.log.damaged_from is None and name not in self._marks:
            flushed_partition = FlushedPartition(opened.topic_id, opened.producers.has_state, state)
            self._flushed_lines[str(name)] = flushed_logs.encode_line(str(name), flushed_partition)

    def write_flushed_logs(self) -> None:
        """Write `flushed-logs` if it has changed."""
        # Copy it in one step, because the event loop may change it.
        lines = tuple(self._flushed_lines.values())
        self.sync_new()
        with self._write_lock:
            if lines != self._written_flushed_lines:
                self._write(self._directory, FLUSHED_LOGS, flushed_logs.encode(lines))
                self._written_flushed_lines = lines

    def close(
        self,
        partitions: Iterable[tuple[TopicPartition, OpenedPartition]],
        broker_epoch: int,
        *,
        is_clean: bool = True,
    ) -> None:
        """Flush and close all logs, and write the files that mark a clean shutdown. The shutdown
        is not marked as clean if a log could not be closed, or if `is_clean` is False, because the
        next start then has to check the logs. Disk errors are logged."""
        partitions = tuple(partitions)
        close_results = in_parallel(lambda partition: self._close(*partition), partitions)
        try:
            self.sync_new()
            for (name, partition), is_closed in zip(partitions, close_results, strict=True):
                if is_closed and not self.is_recorded_as_flushed(name, partition.log):
                    self.record_flushed(name, partition)
            self.write_flushed_logs()
            if is_clean and all(close_results):
                self.last_use.write_clean_shutdown(broker_epoch)
        except OSError as error:
            _log.error("unclean shutdown: logs will be checked at the next start", error=error)

    def _close(self, name: TopicPartition, opened: OpenedPartition) -> bool:
        log = opened.log
        try:
            log.undo_failed_append()
            if log.end_offset > log.log_start_offset or log.has_failed or log.is_truncating:
                log.flush()  # First, because the disk may be too full for the other files.
            # Without a whole snapshot, the next start would read the log's tail.
            has_snapshot = not opened.producers.has_state or log.has_snapshot_up_to(log.end_offset)
            if log.is_saved and has_snapshot:
                log.abandon()
                return True
            has_content = log.end_offset > log.log_start_offset or opened.producers.table
            if has_content and log.damaged_from is None:  # See `write_producers`.
                write_producers(
                    log,
                    opened.producers.snapshot(log.epochs),
                    durably=opened.producers.has_state,
                )
            log.close(durably=not log.are_derived_files_recent)
        except (OSError, StorageError) as error:
            _log.error("failed to close log", partition=name, error=error)
            return False
        return True

    def _open(
        self, name: TopicPartition, topic_id: TopicId, config: TopicConfig
    ) -> OpenedPartition:
        is_clean = self.last_use.clean_shutdown_epoch >= 0
        try:
            return self._open_as(name, topic_id, config, clean_shutdown=is_clean)
        except CorruptLogError:
            if not is_clean:
                raise
            # After a clean shutdown, only the ends of segments are checked. Now check everything.
            return self._open_as(name, topic_id, config, clean_shutdown=False)

    def _on_checked(self, size_bytes: int) -> None:
        self._checked_bytes += size_bytes

    def _open_as(
        self, name: TopicPartition, topic_id: TopicId, config: TopicConfig, *, clean_shutdown: bool
    ) -> OpenedPartition:
        path = self._path(name)
        recovery_point = self.checkpoint_files.recovery_point(name)
        log = Log.open(
            self._files_in(name),
            path,
            log_config(config),
            clean_shutdown=clean_shutdown,
            recovery_point=recovery_point,
            known_durable=Offset(LONG_MAX) if self.last_use.is_all_durable else recovery_point,
            on_checked=self._on_checked,
            before_recovery_truncation=partial(self._mark_truncated, name, topic_id),
        )
        log.on_truncation = partial(self._on_truncation, name)
        if (
            log.end_offset == self.checkpoint_files.recovery_points.get(name)
            and not log.recovery.truncations
        ):
            log.note_saved()
        for truncation in log.recovery.truncations:
            _log.warning(
                "log truncated during recovery",
                path=truncation.path,
                position=truncation.position,
                bytes_cut=truncation.bytes_removed,
                reason=truncation.reason,
            )
        for damage in log.recovery.damaged:
            metrics.BROKER_LOG_DAMAGE.inc()
            _log.error("the log is damaged", partition=name, error=damage)
        try:
            producers = self._load_producers(path, log)
        except CorruptLogError:
            log.abandon()
            raise
        return OpenedPartition(topic_id, log, producers)

    def _load_producers(self, path: Path, log: Log) -> ProducerStateManager:
        producers = ProducerStateManager()
        now_ms = self._clock.monotonic_ms()
        # It lists every aborted transaction, in fewer bytes than the transaction has in the log.
        snapshot = self._read(path, PRODUCERS_SNAPSHOT, extra_bytes=log.size_bytes)
        start = log.log_start_offset
        if snapshot is not None:
            start = producers.restore(snapshot, log.epochs, now_ms)
        log.note_snapshot(start)
        producers.replay(log, start, now_ms)
        return producers

    def _read_topic_id(self, name: TopicPartition) -> TopicId | None:
        """The topic id in a partition's directory; None if there is none, or if the directory
        belongs to another partition."""
        data = self._read(self._path(name), PARTITION_METADATA) or b""
        text = _intact_copy(data).decode(errors="replace")
        lines = (line.partition(":") for line in text.splitlines())
        values = {key.strip(): value.strip() for key, _, value in lines}
        if values.get("partition") != str(name.partition):
            return None
        try:
            return TopicId(parse_uuid(values.get("topic_id", "")))
        except ValueError:
            return None

    def _remove_tree(self, directory: Path) -> None:
        for entry in self._files.list(directory):
            self._files.remove(directory / entry)
        self._files.remove_directory(directory)

    def _path(self, name: TopicPartition) -> Path:
        return self._directory / str(name)

    def _read(self, directory: Path, name: str, extra_bytes: int = 0) -> bytes | None:
        """The content of a small file; None if it is missing, or far too large."""
        try:
            return checkpoint.read_whole(self._files, directory / name, extra_bytes)
        except checkpoint.CorruptCheckpointError as error:
            metrics.BROKER_LOG_DAMAGE.inc()
            _log.warning("a file is damaged. Check the disk", error=error)
            return None

    def _write(self, directory: Path, name: str, data: bytes) -> None:
        checkpoint.write_atomically(self._files, directory / name, data)


def write_producers(log: Log, snapshot: bytes, *, durably: bool = True) -> None:
    """Write a snapshot of the producer state beside a log; see `ProducerStateManager.snapshot`.

    Do not call this for a damaged log. Its producer state may lack a transaction marker, and the
    snapshot would appear to match the log again once the log is repaired.
    """
    path = log.directory / PRODUCERS_SNAPSHOT
    checkpoint.write_atomically(log.files, path, snapshot, durably=durably)


def producers_saver(log: Log, producers: ProducerStateManager) -> Callable[[], Offset]:
    """Capture the current producer state, and return a function to run in a thread. That function
    flushes the log and writes the snapshot. It returns and raises like `Log.checkpoint`, and can
    also raise OSError."""
    encode = producers.snapshot_encoder(log.epochs)
    end_offset = log.end_offset
    token = log.validity_token
    is_undamaged = log.damaged_from is None

    def save() -> Offset:
        durable_offset = log.checkpoint()
        if is_undamaged:
            log.save_snapshot(token, end_offset, partial(write_producers, log, encode()))
        return durable_offset

    return save


def _flush_recovered(log: Log) -> None:
    """Flush what a killed process may have left in the page cache. A replica can neither fetch nor
    commit before that, and once the broker is running, writes would queue behind these flushes."""
    if not log.is_flushed:
        with suppress(OSError, StorageError):  # The replica's own flush handles the error.
            log.flush()


def _loss_mark_of(log: Log) -> Mark | None:
    """Return the mark for a newly opened log, or None if it is intact."""
    if log.recovery.lost_something:
        return Mark.LOST
    return None if log.damaged_from is None else Mark.PERHAPS_LOST


def _short_name(name: TopicPartition) -> str:
    return f"{name.topic[:TOPIC_CHARACTERS_KEPT]}-{name.partition}"


def _encode_partition_metadata(name: TopicPartition, topic_id: TopicId) -> bytes:
    """Return the contents of `partition.metadata`: Kafka's two lines, the partition number, and a
    checksum. The file holds two copies, because nothing else says which topic the log belongs
    to."""
    text = f"version: 0\ntopic_id: {format_uuid(topic_id)}\npartition: {name.partition}\n"
    return 2 * encode_lines(text.encode())


def _intact_copy(data: bytes) -> bytes:
    """The lines of `partition.metadata` that have the right checksum; empty if none have."""
    for copy in (data[: len(data) // 2], data[len(data) // 2 :]):
        with suppress(ValueError):
            return decode_lines(copy)
    return b""
