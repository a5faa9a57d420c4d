"""The files that record how a log directory was last used, for the checks at startup.

- `broker-epoch` reveals whether this disk or the controllers' disks were rolled back. It is
  replaced after each registration.
- `<id>.incarnation` shows that a failed startup may have registered with this disk. It is removed
  when `broker-epoch` is written.
- `boot-id` reveals a reboot, which may have lost unflushed records. Its second line says that none
  of those were acknowledged. It is replaced once the controllers know about any loss.
- `active-brokers` lists the brokers that may still have lost records. It is also kept until the
  controllers know.
- `.kafka_cleanshutdown` shows that every record was flushed. It is removed before the first write
  to a log.

Startup can fail at any step, so a file is removed or replaced only when its evidence is no longer
needed or is stored in another file.

All methods block, and must be called in a thread.
"""

import json
import re
import threading
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from uuid import UUID

from klamm.common.ids import NO_BROKER_EPOCH, NodeId, Offset
from klamm.common.request_limits import INCARNATIONS_MAX
from klamm.storage import checkpoint
from klamm.storage.checkpoint import CLEAN_SHUTDOWN
from klamm.storage.checksummed_text import decode_lines, encode_lines
from klamm.storage.files import Files
from klamm.telemetry.logs import logger

_log = logger(__name__)

ACTIVE_BROKERS = "active-brokers"
BOOT_ID = "boot-id"
BROKER_EPOCH = "broker-epoch"
FLUSHES_FIRST = "flushes before it acknowledges"
"""The second line of `boot-id`. Brokers up to commit 6beb3b15 did not, and wrote only the first."""
INCARNATION_SUFFIX = ".incarnation"
_INCARNATION_FILE = re.compile(rf"(?P<id>[0-9a-f]{{32}}){re.escape(INCARNATION_SUFFIX)}")

DAMAGED_EPOCH = Offset(0)
"""The broker epoch of a corrupt file. It is older than any registration, so the controllers treat
the directory as an old copy."""


class LastUse:
    """These files for one log directory. The attributes are set by `load`."""

    def __init__(self, files: Files, directory: Path) -> None:
        self._files = files
        self._directory = directory
        self._boot_id = ""
        self._written_boot_id = ""
        self._is_flushes_first_written = False
        self._incarnation_ids: list[UUID] = []
        """The incarnation ids of the registrations since `broker-epoch` was written, oldest
        first."""
        self._write_lock = threading.Lock()
        self.clean_shutdown_epoch = NO_BROKER_EPOCH
        """The broker epoch that the last process wrote when it shut down gracefully."""
        self.broker_epoch = NO_BROKER_EPOCH
        """The last broker epoch in which the directory was used, before this process."""
        self.may_lack_writes = False
        """Whether the machine went down, or the directory was copied, while the broker was
        running."""
        self.has_lost_power = False
        """Whether the machine went down while the broker ran."""
        self.has_flushed_first = False
        """Whether the last process had this very directory, not a copy, and flushed every record
        before it acknowledged it. A power failure has then taken nothing that was acknowledged."""
        self.active_brokers: tuple[NodeId, ...] | None = None
        """The brokers that were active when the last process ended; None if that is unknown."""
        self.is_all_durable = False
        """Whether everything that the last process wrote is certain to be there."""
        self.is_epoch_unknown = False
        """Whether the controllers cannot compare the directory's broker epoch with their own."""

    def load(self, boot_id: str, entries: Iterable[str], *, has_logs: bool) -> None:
        """Read the files. Changes nothing.

        Args:
            boot_id: Identifies this boot of the machine and, after a slash, this copy of the
                directory.
            entries: The names in the directory.
            has_logs: Whether there are directories of partitions.

        Raises:
            OSError: A file cannot be read.
        """
        self._boot_id = boot_id
        first_line, _, rest = self._read(BOOT_ID).decode(errors="replace").partition("\n")
        self._written_boot_id = first_line.strip()
        self._is_flushes_first_written = rest.strip() == FLUSHES_FIRST
        self.clean_shutdown_epoch = self._read_epoch(CLEAN_SHUTDOWN, if_damaged=NO_BROKER_EPOCH)
        written_epoch = self._read_epoch(BROKER_EPOCH, if_damaged=DAMAGED_EPOCH)
        self.broker_epoch = max(written_epoch, self.clean_shutdown_epoch)
        self._incarnation_ids = self._read_incarnation_ids(entries)
        is_clean = self.clean_shutdown_epoch != NO_BROKER_EPOCH
        boot, _, copy = boot_id.partition("/")
        previous_boot, _, previous_copy = self._written_boot_id.partition("/")
        self.has_lost_power = not is_clean and previous_boot not in ("", boot)
        self.has_flushed_first = self._is_flushes_first_written and copy == previous_copy
        has_boot_id_changed = has_logs and not is_clean and boot_id != self._written_boot_id
        self.may_lack_writes = self.has_lost_power or has_boot_id_changed
        self.active_brokers = self._read_active_brokers()
        self.is_all_durable = is_clean or boot_id == self._written_boot_id != ""
        is_missing = self.broker_epoch == NO_BROKER_EPOCH and not self._incarnation_ids
        self.is_epoch_unknown = is_missing or self.broker_epoch == DAMAGED_EPOCH

    def active_among(self, broker_ids: Iterable[NodeId]) -> tuple[NodeId, ...]:
        """Return those of these brokers that may have been active when the last process exited."""
        active = self.active_brokers
        return tuple(broker_id for broker_id in broker_ids if active is None or broker_id in active)

    def remove_clean_shutdown_marker(self) -> None:
        """Durably remove the clean shutdown marker. Call this before writing to any log.

        Raises:
            OSError: The mark may still be there.
        """
        if not self.may_lack_writes and self._written_boot_id != self._boot_id:
            try:
                self.write_boot_id()  # From now on, this says that no record can be missing.
            except OSError as error:
                _log.warning("write failed, will retry", file=BOOT_ID, error=error)
        marker_path = self._directory / CLEAN_SHUTDOWN
        if self.clean_shutdown_epoch == self.broker_epoch != NO_BROKER_EPOCH:
            self._files.rename(
                marker_path, self._directory / BROKER_EPOCH
            )  # It has the same format.
        elif self._files.exists(marker_path):
            self._files.remove(marker_path)
        # Sync unconditionally, because the last startup may have been killed before this sync.
        self._files.sync_directory(self._directory)

    def note_registration(self, incarnation_id: UUID) -> tuple[UUID, ...]:
        """Durably note that this incarnation is about to register. If the disk fails, the next
        startup may be mistaken for one from an old copy.

        Returns:
            The other incarnations that may have registered since `broker-epoch` was written.
        """
        with self._write_lock:
            try:
                if incarnation_id not in self._incarnation_ids:
                    self._forget_incarnations(self._incarnation_ids[: 1 - INCARNATIONS_MAX])
                    self._files.open(self._incarnation_path(incarnation_id)).close()
                    self._files.sync_directory(self._directory)
                    self._incarnation_ids.append(incarnation_id)
            except OSError as error:
                _log.warning("failed to save the registration to disk", error=error)
            return tuple(other for other in self._incarnation_ids if other != incarnation_id)

    def write_broker_epoch(self, epoch: int) -> None:
        """Record the epoch of the broker's registration.

        Raises:
            OSError.
        """
        with self._write_lock:
            self._write(BROKER_EPOCH, _encode_epoch(epoch))
            self._forget_incarnations(self._incarnation_ids.copy())

    def write_boot_id(self) -> None:
        """Write the current boot id and FLUSHES_FIRST, unless the file already has them. Records
        that an earlier process has acknowledged from memory must have been flushed.

        Raises:
            OSError.
        """
        with self._write_lock:
            if self._written_boot_id != self._boot_id or not self._is_flushes_first_written:
                self._write(BOOT_ID, f"{self._boot_id}\n{FLUSHES_FIRST}\n".encode())
                self._written_boot_id = self._boot_id
                self._is_flushes_first_written = True

    def write_active_brokers(self, broker_ids: Iterable[NodeId]) -> None:
        """Record which brokers are active.

        Raises:
            OSError.
        """
        line = " ".join(map(str, broker_ids))
        with self._write_lock:
            self._write(ACTIVE_BROKERS, encode_lines(f"{line}\n".encode()))

    def write_clean_shutdown(self, epoch: int) -> None:
        """Record a clean shutdown in this broker epoch.

        Raises:
            OSError.
        """
        self._write(CLEAN_SHUTDOWN, _encode_epoch(epoch))

    def _read_epoch(self, name: str, *, if_damaged: Offset) -> Offset:
        path = self._directory / name
        if self._files.stat(path) is None:
            return NO_BROKER_EPOCH
        epoch = parse_epoch(self._read(name))
        if epoch != NO_BROKER_EPOCH:
            return epoch
        _log.warning("a file is damaged and will be replaced. Check the disk", file=path)
        return if_damaged

    def _read_active_brokers(self) -> tuple[NodeId, ...] | None:
        try:
            words = decode_lines(self._read(ACTIVE_BROKERS)).split()
            return tuple(NodeId(int(word)) for word in words)
        except ValueError:
            return None

    def _read_incarnation_ids(self, entries: Iterable[str]) -> list[UUID]:
        ids_with_times: list[tuple[int, UUID]] = []
        for entry in entries:
            if (match := _INCARNATION_FILE.fullmatch(entry)) is not None:
                _, modified_ns = self._files.stat(self._directory / entry) or (0, 0)
                ids_with_times.append((modified_ns, UUID(hex=match["id"])))
        return [incarnation_id for _, incarnation_id in sorted(ids_with_times)]

    def _forget_incarnations(self, incarnation_ids: Iterable[UUID]) -> None:
        for incarnation_id in incarnation_ids:
            self._incarnation_ids.remove(incarnation_id)
            with suppress(FileNotFoundError):
                self._files.remove(self._incarnation_path(incarnation_id))

    def _incarnation_path(self, incarnation_id: UUID) -> Path:
        return self._directory / f"{incarnation_id.hex}{INCARNATION_SUFFIX}"

    def _read(self, name: str) -> bytes:
        """The content of a file; empty if it is missing, or far too large."""
        try:
            return checkpoint.read_whole(self._files, self._directory / name) or b""
        except checkpoint.CorruptCheckpointError:
            return b""

    def _write(self, name: str, data: bytes) -> None:
        checkpoint.write_atomically(self._files, self._directory / name, data)


def _encode_epoch(broker_epoch: int) -> bytes:
    return json.dumps({"version": 0, "brokerEpoch": broker_epoch}).encode()


def parse_epoch(data: bytes) -> Offset:
    """Parse the broker epoch from a file in Kafka's `.kafka_cleanshutdown` format, or return -1."""
    try:
        epoch = json.loads(data)["brokerEpoch"]
    except (ValueError, KeyError, TypeError, RecursionError):
        return NO_BROKER_EPOCH
    return Offset(epoch) if type(epoch) is int and 0 <= epoch < 2**63 else NO_BROKER_EPOCH
