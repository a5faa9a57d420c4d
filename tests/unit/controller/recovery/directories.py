"""The directories of surviving controllers and a snapshot, from which a new quorum begins."""

from dataclasses import replace
from pathlib import Path
from uuid import UUID

from controller.quorum.control_records import (
    build_snapshot_footer,
    build_snapshot_header,
    encode_snapshot,
)
from controller.quorum.disk.known_voters import has_peers_check, no_peers
from controller.quorum.disk.store import LogStore
from controller.raft.effects import AppendRecords, AppendVoters, SaveQuorumState
from controller.raft.voters import Voter, VoterSet
from controller.recovery.epoch_bump import OFFSETS_PER_EPOCH, bump_epochs
from controller.recovery.inspection import Survivor, inspect
from klamm.common.ids import EPOCH_JUMP, NO_NODE, DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.directory import META_PROPERTIES, MetaProperties
from klamm.metadata.codec import to_proto
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.records import ConfigRecord, NoOpRecord, ResourceType
from klamm.metadata.snapshot_batches import image_batches
from klamm.storage.checkpoint import write_atomically
from klamm.storage.files import Files
from klamm.storage.log import LogConfig
from klamm.storage.records import NewRecord
from klamm.storage.snapshot import format_name
from tests.clock import FakeClock
from tests.sim.disk import SimFiles
from tests.unit.controller.quorum.flushes import flushed

HISTORY = UUID(int=77)
OFFSET_JUMP = EPOCH_JUMP * OFFSETS_PER_EPOCH
"""The smallest one: that of a clock before 2026, such as `FakeClock`."""

CLUSTER = "a-cluster"
NOTHING = to_proto(NoOpRecord()).SerializeToString()
ROOT = Path("/")
VOTERS = VoterSet(
    tuple(
        Voter(node_id=NodeId(node_id), directory_id=DirectoryId(UUID(int=node_id)))
        for node_id in (1, 2, 3)
    )
)
SNAPSHOT = OffsetAndEpoch(epoch=Epoch(1), offset=Offset(40))

ID = OffsetAndEpoch(epoch=Epoch(7), offset=Offset(40))
SOURCE = Path("/backup") / format_name(ID)
NEW = Path("/new")


def bumped(image: MetadataImage) -> MetadataImage:
    return bump_epochs(image, FakeClock().wall_ms(), HISTORY)


def path(node: int, root: Path = ROOT) -> Path:
    return root / f"node-{node}"


async def node(
    files: Files,
    id_: int,
    epochs: tuple[tuple[int, int], ...],
    cluster: str = CLUSTER,
    root: Path = ROOT,
    snapshot: OffsetAndEpoch | None = None,
) -> Survivor:
    """A directory whose log begins with Voters or a snapshot, and has this many records of each
    epoch."""
    where = path(id_, root)
    meta = MetaProperties(
        cluster_id=cluster, node_id=NodeId(id_), directory_id=DirectoryId(UUID(int=id_))
    )
    files.make_directory(where)
    write_atomically(files, where / META_PROPERTIES, meta.encode())
    if snapshot is not None:
        await _install(files, where, snapshot)
    peers = has_peers_check(NodeId(id_), configured=True)
    store = LogStore.open(files, where, FakeClock(), LogConfig(), has_peers=peers)
    first = Epoch(epochs[0][0])
    await store.save(SaveQuorumState(epoch=first, voted_for=None, leader=NO_NODE))
    end = Offset(0 if snapshot is None else snapshot.offset)
    if snapshot is None:
        store.append_control(AppendVoters(base_offset=end, epoch=first, voters=VOTERS))
        end = Offset(1)
    for epoch, count in epochs:
        saved = SaveQuorumState(epoch=Epoch(epoch), voted_for=None, leader=NO_NODE)
        await store.save(saved)
        for _ in range(count):
            records = (NewRecord(value=NOTHING),)
            effect = AppendRecords(base_offset=end, epoch=Epoch(epoch), records=records)
            store.append_records(effect)
            end = Offset(end + 1)
    await flushed(store)
    store.close()
    return inspect(files, where)


async def _install(files: Files, where: Path, end: OffsetAndEpoch) -> None:
    """A snapshot without a log. The next start begins a log at its end."""
    store = LogStore.open(files, where, FakeClock(), LogConfig(), has_peers=no_peers)
    await store.save(SaveQuorumState(epoch=end.epoch, voted_for=None, leader=NO_NODE))
    part = store.snapshots.create(end)
    image = replace(EMPTY, provenance=end)
    for data, _ in encode_snapshot(image, VOTERS, last_timestamp_ms=0, timestamp_ms=0):
        part.append(data)
    part.finish()
    store.close()


def prepare() -> tuple[SimFiles, bytes]:
    """A snapshot with some state, and a formatted directory."""
    files = SimFiles()
    delta = MetadataDelta(EMPTY)
    for at in range(30):
        record = ConfigRecord(
            resource_type=ResourceType.BROKER, resource_name="1", key=f"k{at}", value="v"
        )
        delta.replay(record, Offset(at))
    image = delta.apply(ID)
    voters = VoterSet((Voter(node_id=NodeId(1)), Voter(node_id=NodeId(2))))
    data = build_snapshot_header(voters, epoch=ID.epoch, last_timestamp_ms=5, timestamp_ms=6)
    end = 2
    for piece, behind in image_batches(image, base_offset=Offset(2), timestamp_ms=6):
        data = data + piece
        end = behind
    data += build_snapshot_footer(Offset(end), epoch=ID.epoch, timestamp_ms=6)
    files.make_directory(SOURCE.parent)
    write_atomically(files, SOURCE, data)
    meta = MetaProperties(cluster_id="c", node_id=NodeId(9), directory_id=DirectoryId(UUID(int=9)))
    files.make_directory(NEW)
    write_atomically(files, NEW / META_PROPERTIES, meta.encode())
    return files, data
