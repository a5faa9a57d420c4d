"""Finds the latest voter set on a damaged disk, without modifying anything.

Startup recovery needs to know whether another voter could supply the lost records before it
truncates the log. The configuration may be out of date, because voters can be added and removed at
runtime.
"""

from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from controller.quorum.control_records import describe_batches
from controller.quorum.disk.installs import voters_of
from controller.raft.voters import ReplicaKey, VoterSet
from klamm.common.ids import LOG_START, NodeId, Offset
from klamm.storage.files import Files
from klamm.storage.record_batch import (
    HEADER_BYTES,
    MAGIC,
    is_epoch_intact,
    peek_header,
    verify_checksum,
)
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError, SnapshotFiles

HasPeers = Callable[[VoterSet | None], bool]
"""A function that returns whether another voter may have the records that this disk lost. It
receives the latest voter set found on the disk, or None if there is none."""

IsVoter = Callable[[VoterSet | None], bool]
"""A function that returns whether this disk belongs to a voter, given the voter set found on it."""

_LOG_SUFFIX = ".log"
_MAGIC = bytes([MAGIC])
_MAGIC_POSITION = 16
_CHECK_PASSES_MAX = 8
"""Limits how many bytes are checksummed, as a multiple of the file size. Corrupt batch lengths
could otherwise cause the same bytes to be checked over and over."""


def no_peers(known: VoterSet | None) -> bool:
    """A `HasPeers` that always returns False, so that damage raises instead of being truncated."""
    del known
    return False


def has_peers_check(me: NodeId, *, configured: bool) -> HasPeers:
    """Build a `HasPeers` that uses the voter set on disk, or else the configuration.

    Args:
        me: This node, which does not count as a peer.
        configured: Whether the configuration names other voters.
    """

    def has_peers(known: VoterSet | None) -> bool:
        return configured if known is None else any(node_id != me for node_id in known.ids)

    return has_peers


def always_voter(known: VoterSet | None) -> bool:
    """An `IsVoter` that always returns True, for offline tools."""
    del known
    return True


def is_voter_check(me: ReplicaKey, configured: VoterSet) -> IsVoter:
    """Build an `IsVoter` that uses the voter set on disk, or else the configured voters."""

    def is_voter(known: VoterSet | None) -> bool:
        return (configured if known is None else known).has_voter(me)

    return is_voter


def latest_voters(files: Files, directory: Path) -> VoterSet | None:
    """The latest intact Voters record in a snapshot or in the log; None if there is none.

    Raises:
        OSError: The disk failed.
    """
    if not files.exists(directory):
        return None
    end, found = _in_snapshots(files, directory)
    for offset, voters in _in_segments(files, directory):
        # Use the order in the file, since a batch's checksum does not cover its offset.
        if offset >= end:
            found = voters
    return found


def _in_snapshots(files: Files, directory: Path) -> tuple[Offset, VoterSet | None]:
    """End offset and voters of the latest intact snapshot."""
    snapshots = SnapshotFiles(files, directory)
    for snapshot_id in reversed(snapshots.list()):
        try:
            snapshots.verify(snapshot_id)
            return snapshot_id.offset, voters_of(partial(snapshots.read, snapshot_id))
        except (CorruptSnapshotError, CorruptBatchError, ValueError):
            continue
    return LOG_START, None


def _in_segments(files: Files, directory: Path) -> Iterator[tuple[Offset, VoterSet]]:
    for name in sorted(files.list(directory)):
        stem = name.removesuffix(_LOG_SUFFIX)
        if name == stem or not stem.isdecimal():
            continue
        file = files.open(directory / name)
        try:
            data = file.read_at(0, file.size)
        finally:
            file.close()
        for batch in _intact_control_batches(data):
            try:
                for described in describe_batches(batch):
                    yield from described.voters
            except (CorruptBatchError, ValueError):
                continue


def _intact_control_batches(data: bytes) -> Iterator[bytes]:
    """Yield the intact control batches, skipping over any damaged parts of the file."""
    start = 0
    budget_bytes = _CHECK_PASSES_MAX * len(data)
    while 0 <= start <= len(data) - HEADER_BYTES and budget_bytes > 0:
        try:
            header = peek_header(data, start)
        except CorruptBatchError:
            start = _next_magic(data, start)
            continue
        end = start + header.size_bytes
        complete = end <= len(data)
        budget_bytes -= header.size_bytes if complete else 0
        if not complete or not verify_checksum(data, start) or not is_epoch_intact(header):
            start = _next_magic(data, start)
            continue
        if header.is_control:
            yield data[start:end]
        start = end


def _next_magic(data: bytes, start: int) -> int:
    """Return the next position after `start` where a batch could begin, or a negative number."""
    return data.find(_MAGIC, start + 1 + _MAGIC_POSITION) - _MAGIC_POSITION
