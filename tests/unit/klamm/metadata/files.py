"""The content of a snapshot and of a backup of an image."""

from controller.quorum.control_records import (
    build_snapshot_footer,
    build_snapshot_header,
    encode_snapshot,
)
from controller.raft.voters import Voter, VoterSet
from klamm.common.ids import NodeId, Offset
from klamm.metadata.image import MetadataImage
from klamm.metadata.snapshot_batches import image_batches
from klamm.v1 import records_pb2 as pb

SNAPSHOT_VOTERS = VoterSet((Voter(node_id=NodeId(1), directory_id=None, endpoint=None),))

BACKUP_VOTERS = VoterSet((Voter(node_id=NodeId(1)), Voter(node_id=NodeId(2))))


def snapshot_of(image: MetadataImage) -> bytes:
    """The content of a snapshot, from header to footer."""
    epoch = image.provenance.epoch
    parts = [
        build_snapshot_header(SNAPSHOT_VOTERS, epoch=epoch, last_timestamp_ms=77, timestamp_ms=2)
    ]
    end = Offset(2)
    for data, at in image_batches(image, base_offset=Offset(2), timestamp_ms=2):
        parts.append(data)
        end = at
    parts.append(build_snapshot_footer(end, epoch=epoch, timestamp_ms=2))
    return b"".join(parts)


def backup_of(
    image: MetadataImage,
    *,
    named: bool = True,
    cluster_id: str = "orders",
    voters: VoterSet = BACKUP_VOTERS,
    **other: int,
) -> bytes:
    """The content of a backup. With `other`, its header has another value."""
    end = image.provenance
    said = {"end_offset": end.offset, "epoch": end.epoch, **other}
    origin = pb.BackupOrigin(cluster_id=cluster_id, taken_timestamp_ms=9, taken_by=2, **said)
    pieces = encode_snapshot(
        image, voters, last_timestamp_ms=5, timestamp_ms=9, backup=origin if named else None
    )
    return b"".join(data for data, _ in pieces)
