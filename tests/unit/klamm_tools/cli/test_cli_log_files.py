"""`klamm metadata dump` reads the files of a metadata log."""

from pathlib import Path

import pytest

from klamm.common.errors import CommandError
from klamm.common.ids import Epoch, Offset
from klamm.storage.record_batch import build_batch
from klamm.storage.records import ControlType, NewRecord, control_key
from klamm.v1 import records_pb2 as records
from klamm_tools.cli.log_files import METADATA_LOG, read_metadata_log


def batch(base_offset: int, *values: bytes, key: bytes | None = None) -> bytes:
    headers = (("principal", b"User:me"), ("request", b"CreateTopics"), ("request-id", b"7"))
    return build_batch(
        [NewRecord(value=value, key=key, headers=headers) for value in values],
        base_offset=Offset(base_offset),
        leader_epoch=Epoch(3),
        timestamp_ms=1_000,
        control=key is not None,
    )


@pytest.fixture
def segment(tmp_path: Path) -> Path:
    folder = tmp_path / METADATA_LOG
    folder.mkdir()
    topic = records.MetadataRecord(topic=records.TopicRecord(name="orders"))
    change = records.LeaderChangeRecord(leader_id=2)
    begins = batch(0, change.SerializeToString(), key=control_key(ControlType.LEADER_CHANGE))
    path = folder / "00000000000000000000.log"
    path.write_bytes(begins + batch(1, topic.SerializeToString(), topic.SerializeToString()))
    return path


def test_all_records_are_shown(tmp_path: Path, segment: Path) -> None:
    events = list(read_metadata_log(tmp_path, 0))
    assert events[0]["leader_change"]["leader_id"] == 2
    assert [(event["offset"], event["epoch"]) for event in events] == [(0, 3), (1, 3), (2, 3)]
    assert events[1]["principal"] == "User:me"
    assert (events[1]["request"], events[1]["request_id"]) == ("CreateTopics", "7")
    assert events[1]["record"]["topic"]["name"] == "orders"
    assert [row["offset"] for row in read_metadata_log(segment.parent, 2)] == [2]


def test_an_incomplete_last_batch_is_skipped(tmp_path: Path, segment: Path) -> None:
    segment.write_bytes(segment.read_bytes() + batch(3, b"")[:-1])
    assert len(list(read_metadata_log(tmp_path, 0))) == 3


def test_damage_is_reported(tmp_path: Path, segment: Path) -> None:
    data = bytearray(segment.read_bytes())
    data[-1] ^= 1
    segment.write_bytes(data)
    with pytest.raises(
        CommandError, match="is corrupt: the batch at offset 1 has an invalid checksum"
    ):
        list(read_metadata_log(tmp_path, 0))


def test_the_log_of_another_topic_is_refused(tmp_path: Path, segment: Path) -> None:
    """It has valid batches with other content."""
    segment.write_bytes(batch(0, b"\xff\xff"))
    with pytest.raises(CommandError, match="is not a metadata log"):
        list(read_metadata_log(tmp_path, 0))
