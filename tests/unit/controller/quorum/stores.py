"""A controller's log, vote and snapshots on a simulated disk."""

from pathlib import Path
from uuid import UUID

from controller.quorum.disk.bounds import EPOCH_STRIDE, QUORUM_BOUNDS
from controller.quorum.disk.known_voters import HasPeers, has_peers_check
from controller.quorum.disk.quorum_state import QUORUM_STATE, format_state
from controller.quorum.disk.startup_recovery import METADATA_LOG
from controller.quorum.disk.store import LogStore
from controller.quorum.state_machine import SnapshotPoint
from controller.raft.state import SavedState
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.clock import SystemClock
from klamm.common.ids import DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.storage.log import Log, LogConfig
from klamm.storage.record_batch import build_batch
from klamm.storage.records import NewRecord
from klamm.storage.snapshot import format_name
from tests.sim.disk import SimFiles
from tests.unit.controller.quorum.nodes import snapshot_bytes

ROOT = Path("/metadata")
DIRECTORY = ROOT / METADATA_LOG
BOUNDS = ROOT / QUORUM_BOUNDS
VOTE = DIRECTORY / QUORUM_STATE
SMALL = LogConfig(segment_bytes=250)
"""A segment has a few batches."""
VOTED = SavedState(epoch=Epoch(7), voted_for=ReplicaKey(node_id=NodeId(2)))
CEILING = Epoch(7 + EPOCH_STRIDE)
OTHERS = has_peers_check(NodeId(1), configured=True)

VOTERS = VoterSet(
    tuple(
        Voter(node_id=NodeId(node_id), directory_id=DirectoryId(UUID(int=node_id)))
        for node_id in (1, 2, 3)
    )
)


def batch(offset: int, epoch: int = 7) -> bytes:
    return build_batch(
        [NewRecord(value=b"record %d" % offset)],
        base_offset=Offset(offset),
        leader_epoch=Epoch(epoch),
        timestamp_ms=1_700_000_000_000,
        base_sequence=epoch,
    )


def records(log: Log) -> bytes:
    data = b""
    at = log.log_start_offset
    while at < log.end_offset:
        data += log.read(at, 1)
        at = Offset(at + 1)
    return data


def segments(files: SimFiles) -> list[Path]:
    return [DIRECTORY / name for name in files.list(DIRECTORY) if name.endswith(".log")]


def at(offset: int, epoch: int = 7) -> OffsetAndEpoch:
    return OffsetAndEpoch(epoch=Epoch(epoch), offset=Offset(offset))


def data_of(snapshot_id: OffsetAndEpoch) -> bytes:
    values = [b"value %d" % number for number in range(snapshot_id.offset)]
    return snapshot_bytes(SnapshotPoint(snapshot_id=snapshot_id, voters=VOTERS), values)


def opened(files: SimFiles, has_peers: HasPeers = OTHERS) -> LogStore:
    return LogStore.open(files, ROOT, SystemClock(), SMALL, has_peers=has_peers)


def disk(records: int = 10, epoch: int = 7) -> SimFiles:
    """A log with this many records, and a vote in epoch 9."""
    files = SimFiles()
    store = opened(files)
    for record in range(records):
        store.append_fetched(batch(record, epoch))
    store.close()
    files.replace_content(DIRECTORY / QUORUM_STATE, format_state(SavedState(epoch=Epoch(9))))
    return files


def put(files: SimFiles, *ids: OffsetAndEpoch) -> None:
    """Add snapshots, as an earlier process would have left them."""
    for position in ids:
        files.replace_content(DIRECTORY / format_name(position), data_of(position))
