"""Reads and writes the directory of a controller in tests/golden/disk.

If this version writes other bytes, the format has changed, and `python -m
tests.unit.controller.quorum.test_golden_disk` writes the directory anew. The directories in
tests/golden/data must remain readable.
"""

import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from uuid import UUID

import pytest

from controller.quorum.control_records import build_control_batch, encode_snapshot
from controller.quorum.disk.bounds import QUORUM_BOUNDS, Bounds
from controller.quorum.disk.known_voters import has_peers_check
from controller.quorum.disk.quorum_state import QUORUM_STATE, format_state
from controller.quorum.disk.startup_recovery import METADATA_LOG
from controller.quorum.disk.store import LogStore
from controller.raft.effects import AppendControl
from controller.raft.state import SavedState
from controller.raft.voters import ReplicaKey, Voter, VoterSet
from klamm.common.clock import SystemClock
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset, OffsetAndEpoch, TopicId
from klamm.directory import META_PROPERTIES, DataDirectory, MetaProperties
from klamm.metadata.access import (
    AccessControlEntry,
    AclOperation,
    AclResourceType,
    PatternType,
    Permission,
    ScramCredential,
    ScramMechanism,
)
from klamm.metadata.codec import encode
from klamm.metadata.delta import MetadataDelta
from klamm.metadata.features import Supported, SupportedFeature
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.records import (
    AccessControlEntryRecord,
    AssignmentCount,
    AssignmentCountsRecord,
    BrokerRegistrationChangeRecord,
    Cause,
    ClientQuotaRecord,
    ClusterUidRecord,
    ConfigRecord,
    Endpoint,
    FeatureLevelRecord,
    MetadataRecord,
    NoOpRecord,
    PartitionChange,
    PartitionChangeRecord,
    PartitionImage,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    ResourceType,
    TopicRecord,
    TopicsAlteredRecord,
    UnregisterBrokerRecord,
    UserScramCredentialRecord,
)
from klamm.storage.files import SystemFiles
from klamm.storage.log import LogConfig
from klamm.storage.log_config import OnCorruption
from klamm.storage.record_batch import build_batch, iter_batches
from klamm.storage.snapshot import format_name

GOLDEN = Path(__file__).resolve().parents[3] / "golden" / "disk"
SEGMENT = f"{0:020}.log"

EPOCH = Epoch(3)
TIMESTAMP_MS = 1_700_000_000_000
CLUSTER = "5L6g3nShT-eMCtK--X86sw"
NODE = NodeId(2)
DISK = DirectoryId(UUID(int=0x0123456789ABCDEF0123456789ABCDEF))
CAUSE = Cause(principal="User:ada", request="CreateTopics", request_id="r-1")
KEPT, GONE = (TopicId(UUID(int=number)) for number in (0xA, 0xB))
VOTERS = VoterSet(
    (
        Voter(
            node_id=NODE,
            directory_id=DISK,
            endpoint=Endpoint(name="CONTROLLER", host="two.example", port=9_093),
        ),
        Voter(node_id=NodeId(3)),
    ),
    (ReplicaKey(node_id=NodeId(1), directory_id=DirectoryId(UUID(int=0xC))),),
)
SAVED = SavedState(epoch=EPOCH, voted_for=ReplicaKey(node_id=NODE, directory_id=DISK), leader=NODE)
BOUNDS = Bounds(end_offset=Offset(2), epoch=EPOCH, epoch_ceiling=Epoch(1_000))


def register(broker: int, features: Supported = ()) -> RegisterBrokerRecord:
    return RegisterBrokerRecord(
        broker_id=NodeId(broker),
        incarnation_id=UUID(int=broker),
        history_id=UUID(int=0),
        endpoints=(Endpoint(name="PLAINTEXT", host="h", port=9_092),),
        rack="r" if broker == 101 else None,
        log_dirs=(DISK,),
        features=features,
    )


def partitions(topic: TopicId) -> PartitionRecord:
    replicas = (NodeId(101), NodeId(102))
    new = PartitionImage(partition=0, replicas=replicas, isr=replicas, leader=NodeId(101))
    return PartitionRecord(topic_id=topic, partitions=(new,))


FIRST: tuple[MetadataRecord, ...] = (
    BrokerRegistrationChangeRecord(
        broker_id=NodeId(101), broker_epoch=Offset(4), fenced=False, in_controlled_shutdown=None
    ),
    TopicRecord(topic_id=KEPT, name="kept"),
    partitions(KEPT),
    TopicRecord(topic_id=GONE, name="gone"),
    partitions(GONE),
    ConfigRecord(
        resource_type=ResourceType.TOPIC, resource_name="kept", key="retention.ms", value="1"
    ),
    ClusterUidRecord(UUID(int=0xD)),
    AssignmentCountsRecord((AssignmentCount(0xE, 2), AssignmentCount(2**64 - 1, 1))),
)
SECOND: tuple[MetadataRecord, ...] = (
    PartitionChangeRecord(
        topic_id=KEPT,
        changes=(PartitionChange(partition=0, isr=(NodeId(102),), leader=NodeId(102)),),
    ),
    RemoveTopicRecord(topic_id=GONE),
    TopicsAlteredRecord(("kept",)),
    ConfigRecord(resource_type=ResourceType.BROKER, resource_name="", key="k", value=""),
    ProducerIdsRecord(broker_id=NodeId(101), broker_epoch=Offset(4), next_producer_id=1_000),
    UnregisterBrokerRecord(broker_id=NodeId(102), broker_epoch=Offset(5)),
    NoOpRecord(),
)
ELECTIONS = (
    PartitionChangeRecord(
        topic_id=KEPT,
        changes=(PartitionChange(partition=0, isr=(), leader=NO_NODE, elr=(NodeId(102),)),),
    ),
    PartitionChangeRecord(
        topic_id=KEPT,
        changes=(
            PartitionChange(
                partition=0,
                isr=(NodeId(101),),
                leader=NodeId(101),
                elr=(),
                unclean=True,
                lost=(NodeId(102),),
            ),
        ),
    ),
)
MOVES = (
    PartitionChangeRecord(
        topic_id=KEPT,
        changes=(
            PartitionChange(
                partition=0,
                replicas=(NodeId(103), NodeId(101), NodeId(102)),
                adding=(NodeId(103),),
                removing=(NodeId(101), NodeId(102)),
            ),
        ),
    ),
)
CREDENTIAL = ScramCredential(b"salt", b"stored", b"server", 4_096)
ALLOWED = AccessControlEntry(
    resource_type=AclResourceType.TOPIC,
    resource_name="kept",
    pattern_type=PatternType.LITERAL,
    principal="User:ada",
    host="*",
    operation=AclOperation.READ,
    permission=Permission.ALLOW,
)
QUOTAS_AND_ACLS = (
    ClientQuotaRecord((("client-id", "c"), ("user", "")), "producer_byte_rate", 1_000.5),
    ClientQuotaRecord((("ip", "::1"),), "connection_creation_rate", 2.0),
    ClientQuotaRecord((("ip", "::1"),), "connection_creation_rate", None),
    AccessControlEntryRecord(ALLOWED),
    AccessControlEntryRecord(ALLOWED._replace(host="::1")),
    AccessControlEntryRecord(ALLOWED, removed=True),
    UserScramCredentialRecord(("ada", ScramMechanism.SCRAM_SHA_256), CREDENTIAL),
    UserScramCredentialRecord(("bob", ScramMechanism.SCRAM_SHA_512), CREDENTIAL),
    UserScramCredentialRecord(("ada", ScramMechanism.SCRAM_SHA_256), None),
)


def replayed(image: MetadataImage, records: tuple[MetadataRecord, ...]) -> MetadataImage:
    """The image after these records."""
    delta = MetadataDelta(image)
    at = image.provenance.offset
    for record in records:
        delta.replay(record, at)
        at = Offset(at + 1)
    return delta.apply(OffsetAndEpoch(EPOCH, at))


@dataclass(frozen=True)
class History:
    """The records in the log after the voters, and the resulting state."""

    first: tuple[MetadataRecord, ...]
    second: tuple[MetadataRecord, ...]
    middle: MetadataImage
    end: MetadataImage


def history() -> History:
    begun = MetadataDelta(EMPTY).apply(OffsetAndEpoch(EPOCH, Offset(2)))
    supported = (SupportedFeature("metadata.version", 22, 24),)
    begins = FeatureLevelRecord(name="metadata.version", level=24)
    first = (
        FeatureLevelRecord(name=FORMAT_KEY, level=FORMAT),
        begins,
        register(101, supported),
        register(102),
        *FIRST,
    )
    middle = replayed(begun, first)
    second = (*SECOND, *ELECTIONS, *MOVES, *QUOTAS_AND_ACLS)
    return History(first, second, middle, replayed(middle, second))


def segment() -> Iterator[bytes]:
    voter_ids = tuple(voter.node_id for voter in VOTERS.voters)
    begin = AppendControl(
        base_offset=Offset(0),
        epoch=EPOCH,
        leader=NODE,
        voter_ids=voter_ids,
        granting_voters=(NODE,),
        voters=VOTERS,
    )
    yield build_control_batch(begin, TIMESTAMP_MS)
    at = Offset(2)
    written = history()
    for records in (written.first, written.second):
        yield build_batch(
            encode(records, CAUSE),
            base_offset=at,
            leader_epoch=EPOCH,
            timestamp_ms=TIMESTAMP_MS,
            base_sequence=EPOCH,
        )
        at = Offset(at + len(records))


def directory() -> dict[Path, bytes]:
    """A directory as this version writes it."""
    middle = history().middle
    pieces = encode_snapshot(
        middle, VOTERS, last_timestamp_ms=TIMESTAMP_MS, timestamp_ms=TIMESTAMP_MS
    )
    meta = MetaProperties(cluster_id=CLUSTER, node_id=NODE, directory_id=DISK)
    log = Path(METADATA_LOG)
    return {
        Path(META_PROPERTIES): meta.encode(),
        Path(QUORUM_BOUNDS): BOUNDS.encode(),
        log / QUORUM_STATE: format_state(SAVED),
        log / SEGMENT: b"".join(segment()),
        log / format_name(middle.provenance): b"".join(piece for piece, _ in pieces),
    }


@pytest.mark.parametrize("name", sorted(map(str, directory())))
def test_this_version_writes_the_same_format(name: str) -> None:
    assert directory()[Path(name)] == (GOLDEN / name).read_bytes()


async def test_the_directory_can_be_read(tmp_path: Path) -> None:
    """The vote, bounds and voters, and the log from its beginning and from the snapshot on."""
    disk = tmp_path / "disk"
    written = history()
    shutil.copytree(GOLDEN, disk)
    owner = DataDirectory.open(disk, CLUSTER, NODE)
    assert owner.directory_id == DISK
    owner.close()
    store = LogStore.open(
        SystemFiles(),
        disk,
        SystemClock(),
        LogConfig(on_corruption=OnCorruption.REFUSE),
        has_peers=has_peers_check(NODE, configured=True),
    )
    try:
        assert store.notices == ()
        found = store.load()
        assert (found.saved, found.log.end_offset, found.recovery_reason) == (
            SAVED,
            written.end.provenance.offset,
            None,
        )
        assert found.voters[-1][1] == VOTERS
        (held,) = found.snapshots
        assert held.snapshot_id == written.middle.provenance
        log = store.read(Offset(0), 1 << 20, written.end.provenance.offset)
        snapshot = store.read_chunk(held.snapshot_id, 0, held.size_bytes)
    finally:
        store.close()
    whole, tail = (MetadataLoader() for _ in range(2))
    whole.load(log, written.end.provenance.offset)
    await tail.load_snapshot(held.snapshot_id, (batch for _, batch in iter_batches(snapshot)))
    assert tail.image == written.middle
    tail.load(log, written.end.provenance.offset)
    assert whole.image == tail.image == written.end


if __name__ == "__main__":
    for where, content in directory().items():
        target = GOLDEN / where
        target.parent.mkdir(parents=True, exist_ok=True)
        target.write_bytes(content)
