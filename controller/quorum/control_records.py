"""Builds and parses control records: LeaderChange, Voters, and snapshot headers and footers.

A leader's first batch is a control batch that contains a LeaderChange record, plus a Voters record
if the voter set changed. The record values are defined in `proto/klamm/v1/records.proto`.
"""

from collections.abc import Iterator
from uuid import UUID

from google.protobuf.message import DecodeError

from controller.raft.effects import AppendControl, AppendVoters
from controller.raft.messages import FetchedBatch
from controller.raft.voters import REMOVED_MAX, ReplicaKey, Voter, VoterHistory, VoterSet
from klamm.common.data_format import FORMAT
from klamm.common.ids import NO_NODE, DirectoryId, Epoch, NodeId, Offset
from klamm.config.listeners import ENDPOINT_CHARACTERS_MAX, is_host
from klamm.metadata.image import MetadataImage
from klamm.metadata.records import Endpoint
from klamm.metadata.snapshot_batches import image_batches
from klamm.quorum_status.event_codec import loss_to_wire
from klamm.quorum_status.events import ElectionCause, LossReason
from klamm.storage.record_batch import build_batch, iter_batches, read_records
from klamm.storage.records import ControlType, NewRecord, control_key, control_type
from klamm.v1 import records_pb2 as pb

PORT_MAX = 65_535

HEADER_RECORDS = Offset(2)
"""The number of records in a snapshot's first batch, and so the offset at which its data starts."""


def build_control_batch(effect: AppendControl | AppendVoters, timestamp_ms: int) -> bytes:
    """Build the batch that begins an epoch, or changes the voters."""
    records = []
    if isinstance(effect, AppendControl):
        change = _leader_change(effect)
        records.append(_record(ControlType.LEADER_CHANGE, change.SerializeToString()))
    if effect.voters is not None:
        body = voters_to_wire(effect.voters).SerializeToString()
        records.append(_record(ControlType.VOTERS, body))
    return _control_batch(records, effect.base_offset, effect.epoch, timestamp_ms)


def _leader_change(effect: AppendControl) -> pb.LeaderChangeRecord:
    cause = effect.cause or ElectionCause(reason=LossReason.UNSPECIFIED)
    return pb.LeaderChangeRecord(
        leader_id=effect.leader,
        voters=effect.voter_ids,
        granting_voters=effect.granting_voters,
        cause=loss_to_wire(cause.reason),
        previous_leader_id=None if cause.previous_leader == NO_NODE else cause.previous_leader,
        last_heard_ms_ago=cause.last_heard_ms_ago,
    )


def build_snapshot_header(
    voters: VoterSet,
    *,
    epoch: Epoch,
    last_timestamp_ms: int,
    timestamp_ms: int,
    backup: pb.BackupOrigin | None = None,
) -> bytes:
    """Build the first batch of a snapshot, at offset 0: header and voters.

    Args:
        voters: The voters at the snapshot's end.
        epoch: The epoch of the snapshot's id.
        last_timestamp_ms: Timestamp of the last record that the snapshot includes.
        timestamp_ms: The current time.
        backup: For a backup, the cluster and offset that it was taken from.
    """
    header = pb.SnapshotHeaderRecord(
        version=FORMAT, last_contained_log_timestamp_ms=last_timestamp_ms, backup=backup
    )
    records = [
        _record(ControlType.SNAPSHOT_HEADER, header.SerializeToString()),
        _record(ControlType.VOTERS, voters_to_wire(voters).SerializeToString()),
    ]
    return _control_batch(records, Offset(0), epoch, timestamp_ms)


def build_snapshot_footer(base_offset: Offset, *, epoch: Epoch, timestamp_ms: int) -> bytes:
    """Build the last batch of a snapshot, at the given offset in the snapshot."""
    footer = _record(ControlType.SNAPSHOT_FOOTER, pb.SnapshotFooterRecord().SerializeToString())
    return _control_batch([footer], base_offset, epoch, timestamp_ms)


def encode_snapshot(
    image: MetadataImage,
    voters: VoterSet,
    *,
    last_timestamp_ms: int,
    timestamp_ms: int,
    backup: pb.BackupOrigin | None = None,
) -> Iterator[tuple[bytes, Offset]]:
    """Yield each batch of a snapshot file together with its end offset.

    Empty byte strings are yielded too, to give the caller a chance to pause. See
    `build_snapshot_header` for the arguments.
    """
    epoch = image.provenance.epoch
    end = HEADER_RECORDS
    header = build_snapshot_header(
        voters,
        epoch=epoch,
        last_timestamp_ms=last_timestamp_ms,
        timestamp_ms=timestamp_ms,
        backup=backup,
    )
    yield header, end
    for data, end_offset in image_batches(image, base_offset=end, timestamp_ms=timestamp_ms):
        yield data, end_offset
        end = end_offset
    yield build_snapshot_footer(end, epoch=epoch, timestamp_ms=timestamp_ms), Offset(end + 1)


def describe_batches(data: bytes | memoryview) -> tuple[FetchedBatch, ...]:
    """Return the offsets, epoch and Voters records of each batch, parsing only control batches.

    Raises:
        CorruptBatchError: `data` is not a valid sequence of batches.
        ValueError: A Voters record is invalid.
    """
    return tuple(
        FetchedBatch(
            base_offset=Offset(header.base_offset),
            epoch=Epoch(header.leader_epoch),
            count=header.last_offset_delta + 1,
            voters=_voters_in(batch) if header.is_control else (),
        )
        for header, batch in iter_batches(data)
    )


def voters_to_wire(voters: VoterSet) -> pb.VotersRecord:
    return pb.VotersRecord(
        voters=[voter_to_wire(voter) for voter in voters.voters],
        removed=[_key_to_wire(replica) for replica in voters.removed],
    )


def _key_to_wire(key: ReplicaKey) -> pb.RemovedVoter:
    assert key.directory_id is not None, "a removed voter needs a directory id"
    return pb.RemovedVoter(voter_id=key.node_id, directory_id=key.directory_id.bytes)


def voter_to_wire(voter: Voter) -> pb.Voter:
    wire = pb.Voter(voter_id=voter.node_id)
    if voter.directory_id is not None:
        wire.directory_id = voter.directory_id.bytes
    if voter.endpoint is not None:
        wire.endpoint.CopyFrom(endpoint_to_wire(voter.endpoint))
    return wire


def endpoint_to_wire(endpoint: Endpoint) -> pb.Endpoint:
    return pb.Endpoint(
        name=endpoint.name,
        host=endpoint.host,
        port=endpoint.port,
        security_protocol=endpoint.security_protocol,
    )


def _voters_in(batch: memoryview) -> VoterHistory:
    return tuple(
        (record.offset, _voters_from_wire(record.value or b""))
        for record in read_records(batch, limit=len(batch))  # Control batches are not compressed.
        if control_type(record.key) == ControlType.VOTERS
    )


def _voters_from_wire(value: bytes) -> VoterSet:
    try:
        wire = pb.VotersRecord.FromString(value)
        voters = sorted(map(voter_from_wire, wire.voters), key=lambda voter: voter.node_id)
        removed = tuple(map(_key_from_wire, wire.removed))
    except (DecodeError, ValueError) as error:
        raise ValueError(f"invalid Voters record: {error}") from error
    ids = [voter.node_id for voter in voters]
    if not ids or ids[0] < 0 or len(set(ids)) < len(ids):
        raise ValueError(f"a Voters record has invalid ids: {ids}")
    if len(removed) > REMOVED_MAX:
        raise ValueError(f"a Voters record has {len(removed)} removed voters")
    return VoterSet(tuple(voters), removed)


def _key_from_wire(wire: pb.RemovedVoter) -> ReplicaKey:
    return ReplicaKey(
        node_id=NodeId(wire.voter_id), directory_id=DirectoryId(UUID(bytes=wire.directory_id))
    )


def endpoint_from_wire(endpoint: pb.Endpoint) -> Endpoint:
    """Parse and validate an endpoint received from a peer.

    Raises:
        ValueError: The endpoint's host, name or port is invalid.
    """
    is_too_long = max(len(endpoint.name), len(endpoint.host)) > ENDPOINT_CHARACTERS_MAX
    if is_too_long or not is_host(endpoint.host) or endpoint.port > PORT_MAX:
        raise ValueError(
            f"invalid endpoint: host {endpoint.host[:ENDPOINT_CHARACTERS_MAX]!r}, "
            f"port {endpoint.port}"
        )
    return Endpoint(
        name=endpoint.name,
        host=endpoint.host,
        port=endpoint.port,
        security_protocol=endpoint.security_protocol,
    )


def reported_endpoint(endpoint: pb.Endpoint) -> Endpoint:
    """Parse and validate the endpoint that a controller reports for itself.

    The leader may write it to the log, so its security protocol has a limit. `endpoint_from_wire`
    cannot enforce that limit, because it also reads the logs that were written without one.

    Raises:
        ValueError: The endpoint is invalid.
    """
    if len(endpoint.security_protocol) > ENDPOINT_CHARACTERS_MAX:
        raise ValueError(
            f"invalid endpoint: security_protocol must be at most {ENDPOINT_CHARACTERS_MAX} "
            f"characters, got {len(endpoint.security_protocol)}"
        )
    return endpoint_from_wire(endpoint)


def voter_from_wire(wire: pb.Voter) -> Voter:
    """Parse and validate a voter received from a peer.

    Raises:
        ValueError: The voter's directory id or endpoint is invalid.
    """
    endpoint = None
    if wire.HasField("endpoint"):
        endpoint = endpoint_from_wire(wire.endpoint)
    directory_id = DirectoryId(UUID(bytes=wire.directory_id)) if wire.directory_id else None
    return Voter(node_id=NodeId(wire.voter_id), directory_id=directory_id, endpoint=endpoint)


def _record(kind: ControlType, value: bytes) -> NewRecord:
    return NewRecord(key=control_key(kind), value=value)


def _control_batch(
    records: list[NewRecord], base_offset: Offset, epoch: Epoch, timestamp_ms: int
) -> bytes:
    return build_batch(
        records,
        base_offset=base_offset,
        leader_epoch=epoch,
        timestamp_ms=timestamp_ms,
        base_sequence=epoch,
        control=True,
    )
