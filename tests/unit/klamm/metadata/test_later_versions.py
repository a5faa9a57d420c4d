"""Metadata from a later version: unknown fields are ignored, and anything else stops the node."""

import pytest

from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.errors import UnknownRecordError
from klamm.common.ids import Epoch, Offset, OffsetAndEpoch
from klamm.metadata.codec import encode, to_proto
from klamm.metadata.features import (
    MAX_LEVELS,
    METADATA_VERSION,
    METADATA_VERSION_MAX,
    METADATA_VERSION_MIN,
)
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.metadata.loader import MetadataLoader
from klamm.metadata.records import (
    Cause,
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    ResourceType,
)
from klamm.metadata.snapshot_batches import SnapshotReader
from klamm.storage.record_batch import build_batch
from klamm.storage.records import ControlType, NewRecord, control_key
from klamm.v1 import records_pb2 as pb

UNKNOWN_FIELD = b"\x98\x7d\x01"
"""Field 2,003 with the varint 1, which no message has."""

RAFT_OFFSETS_CONTROL = 99
CONFIG = ConfigRecord(resource_type=ResourceType.BROKER, resource_name="", key="a", value="1")


def batch(*records: NewRecord, control: bool = False) -> bytes:
    return build_batch(
        records, base_offset=Offset(0), leader_epoch=Epoch(1), timestamp_ms=1, control=control
    )


def loaded(data: bytes) -> MetadataImage:
    loader = MetadataLoader()
    loader.load(data, Offset(100))
    return loader.image


def written(*records: MetadataRecord) -> tuple[NewRecord, ...]:
    return encode(records, Cause(principal="User:a", request="x"))


def test_unknown_fields_and_headers_are_ignored() -> None:
    (plain,) = written(CONFIG)
    assert plain.value is not None
    message = pb.MetadataRecord(config=to_proto(CONFIG).config)
    inner = message.config.SerializeToString() + UNKNOWN_FIELD
    # An additional field in the record's message, and one beside the message.
    value = b"\x42" + bytes([len(inner)]) + inner + UNKNOWN_FIELD
    later = plain._replace(value=value, headers=(*plain.headers, ("later", b"1")))
    assert loaded(batch(later)) == loaded(batch(plain)) != EMPTY


def test_an_unknown_record_stops_the_node() -> None:
    with pytest.raises(
        UnknownRecordError, match="offset 1 cannot be read: this version does not recognize"
    ):
        loaded(batch(*written(CONFIG), NewRecord(UNKNOWN_FIELD)))


@pytest.mark.parametrize(
    ("name", "level", "said"),
    [
        (METADATA_VERSION, METADATA_VERSION_MAX + 1, f"to {METADATA_VERSION_MAX}: run"),
        (METADATA_VERSION, METADATA_VERSION_MIN - 1, f"from {METADATA_VERSION_MIN} to"),
        (FORMAT_KEY, FORMAT + 1, f"from {FORMAT} to {FORMAT}"),
        ("later.version", 1, "does not support the feature"),
    ],
)
def test_an_unknown_finalized_feature_stops_the_node(name: str, level: int, said: str) -> None:
    with pytest.raises(UnknownRecordError, match=f"{name}.*{said}"):
        loaded(batch(*written(FeatureLevelRecord(name=name, level=level))))


@pytest.mark.parametrize(
    ("name", "level"), [("later.version", 0), *((name, most) for name, most in MAX_LEVELS.items())]
)
def test_known_levels_and_removed_features_are_accepted(name: str, level: int) -> None:
    own_format = FeatureLevelRecord(name=FORMAT_KEY, level=FORMAT)
    image = loaded(batch(*written(own_format, FeatureLevelRecord(name=name, level=level))))
    assert image.features.get(name, 0) == level


def test_a_log_that_does_not_name_its_format_stops_the_node() -> None:
    first = FeatureLevelRecord(name=METADATA_VERSION, level=METADATA_VERSION_MAX)
    with pytest.raises(UnknownRecordError, match=f"has no {FORMAT_KEY}"):
        loaded(batch(*written(first)))


def test_an_unknown_control_record_stops_the_node() -> None:
    known = NewRecord(key=control_key(ControlType.LEADER_CHANGE), value=b"")
    key = control_key(ControlType.LEADER_CHANGE)[:2] + RAFT_OFFSETS_CONTROL.to_bytes(2)
    loaded(batch(known, control=True))
    with pytest.raises(UnknownRecordError, match="offset 1 has type 99"):
        loaded(batch(known, NewRecord(key=key, value=b""), control=True))


def header(version: int, *more: NewRecord) -> memoryview:
    value = pb.SnapshotHeaderRecord(version=version).SerializeToString() + UNKNOWN_FIELD
    first = NewRecord(key=control_key(ControlType.SNAPSHOT_HEADER), value=value)
    return memoryview(batch(first, *more, control=True))


def test_a_snapshot_of_a_later_format_does_not_count_as_damaged() -> None:
    """Otherwise, it would be set aside and fetched again forever."""
    snapshot_id = OffsetAndEpoch(Epoch(1), Offset(9))
    SnapshotReader(snapshot_id).add_batch(header(FORMAT))
    with pytest.raises(UnknownRecordError, match=f"data format {FORMAT + 1}"):
        SnapshotReader(snapshot_id).add_batch(header(FORMAT + 1))
    key = control_key(ControlType.LEADER_CHANGE)[:2] + RAFT_OFFSETS_CONTROL.to_bytes(2)
    with pytest.raises(UnknownRecordError, match="type 99"):
        SnapshotReader(snapshot_id).add_batch(header(FORMAT, NewRecord(key=key, value=b"")))
