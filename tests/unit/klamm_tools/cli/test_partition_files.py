"""`klamm produce --from-log` reads what a read_committed consumer would get."""

from pathlib import Path

import pytest
from crc32c import crc32c

from klamm.common.errors import CommandError
from klamm.common.ids import NO_EPOCH, Epoch, Offset, OffsetAndEpoch, TopicPartition
from klamm.storage import checkpoint, epoch_checkpoint
from klamm.storage.damaged_batch import lost_batch, missing_batch
from klamm.storage.files import SystemFiles
from klamm.storage.record_batch import build_batch, changed_header
from klamm.storage.records import ControlType, NewRecord, control_key
from klamm_tools.cli.partition_files import PartitionFiles

ABORT = ControlType.ABORT
COMMIT = ControlType.COMMIT
ORDERS = TopicPartition("orders", 3)


def data(offset: int, value: bytes, producer_id: int = -1) -> bytes:
    return build_batch(
        [NewRecord(value=value)],
        base_offset=Offset(offset),
        leader_epoch=Epoch(0),
        timestamp_ms=5,
        producer_id=producer_id,
        transactional=producer_id >= 0,
    )


def marker(offset: int, kind: ControlType, producer_id: int) -> bytes:
    return build_batch(
        [NewRecord(key=control_key(kind), value=b"")],
        base_offset=Offset(offset),
        leader_epoch=Epoch(0),
        timestamp_ms=5,
        producer_id=producer_id,
        transactional=True,
        control=True,
    )


def flipped(batch: bytes, bit: int = -8) -> bytes:
    damaged = bytearray(batch)
    damaged[bit // 8] ^= 1 << bit % 8
    return bytes(damaged)


def write(directory: Path, segments: dict[int, bytes]) -> Path:
    directory.mkdir(exist_ok=True)
    for base_offset, segment in segments.items():
        (directory / f"{base_offset:020d}.log").write_bytes(segment)
    return directory


def write_start(directory: Path, offset: int) -> Path:
    path = directory / checkpoint.LOG_START_CHECKPOINT
    checkpoint.write_offsets(SystemFiles(), path, {ORDERS: Offset(offset)})
    return path


def read(directory: Path) -> tuple[list[bytes | None], list[tuple[int, int | None]]]:
    """The values, and the start and end of what was left out."""
    files = PartitionFiles(directory)
    values = [record.value for record in files.records()]
    return values, [(part.start, part.end) for part in files.skipped_ranges()]


def test_aborted_and_open_transactions_and_a_torn_end_are_left_out(tmp_path: Path) -> None:
    segments = {
        0: data(0, b"plain") + data(1, b"aborted", 7) + data(2, b"committed", 8),
        3: marker(3, ABORT, 7) + data(4, b"again", 7) + data(5, b"open", 9),
        6: marker(6, COMMIT, 8) + marker(7, COMMIT, 7) + data(8, b"torn")[:-1],
    }
    values, left_out = read(write(tmp_path, segments))
    assert values == [b"plain", b"committed", b"again"]
    assert left_out == [(5, 6), (8, None)]


GAPS = {
    "missing segment": {},
    "empty segment": {1: b""},
    "truncated": {1: marker(1, ABORT, 7)[:-1]},
    "flipped": {1: flipped(marker(1, ABORT, 7))},
    "garbage": {1: b"x" * 100},
    "replaced by recovery": {1: missing_batch(Offset(1), Offset(2), Epoch(0))},
    "lost on all replicas": {1: lost_batch(Offset(1), Offset(2), Epoch(0))},
}


@pytest.mark.parametrize("gap", GAPS)
def test_a_lost_abort_marker_brings_no_aborted_record_back(tmp_path: Path, gap: str) -> None:
    segments = {0: data(0, b"aborted", 7), 2: data(2, b"committed", 7) + marker(3, COMMIT, 7)}
    assert read(write(tmp_path, segments | GAPS[gap])) == ([b"committed"], [(0, 1), (1, 2)])


@pytest.mark.slow
@pytest.mark.parametrize("damaged", range(3))
def test_a_flipped_bit_costs_at_most_its_batch_and_is_named(tmp_path: Path, damaged: int) -> None:
    values = [b"a", b"b", b"c"]
    batches = [data(offset, value) for offset, value in enumerate(values)]
    path = tmp_path / f"{0:020d}.log"
    for bit in range(8 * len(batches[damaged])):
        content = flipped(b"".join(batches), 8 * damaged * len(batches[0]) + bit)
        path.write_bytes(content)
        found, left_out = read(tmp_path)
        if found != values or left_out:
            assert found == values[:damaged] + values[damaged + 1 :], bit
            assert [start for start, _ in left_out] == [damaged], bit
        assert path.read_bytes() == content


def test_invalid_records_with_a_valid_checksum_are_left_out(tmp_path: Path) -> None:
    invalid = bytearray(changed_header(data(0, b"a"), records_count=2))
    invalid[17:21] = crc32c(invalid[21:]).to_bytes(4)
    assert read(write(tmp_path, {0: bytes(invalid) + data(1, b"b")})) == ([b"b"], [(0, 1)])


def test_a_segment_that_compaction_has_replaced_is_not_read(tmp_path: Path) -> None:
    segments = {0: data(0, b"a") + data(1, b"b"), 1: data(1, b"old"), 2: data(2, b"c")}
    assert read(write(tmp_path, segments)) == ([b"a", b"b", b"c"], [])


def test_an_expired_segment_that_is_still_on_the_disk_is_left_out(tmp_path: Path) -> None:
    write(tmp_path, {0: data(0, b"expired"), 1: data(1, b"a")})
    path = tmp_path / epoch_checkpoint.LEADER_EPOCH_CHECKPOINT
    path.write_bytes(
        epoch_checkpoint.encode(OffsetAndEpoch(NO_EPOCH, Offset(1)), [(Epoch(0), Offset(1))])
    )
    assert read(tmp_path) == ([b"a"], [])


def test_a_missing_first_segment_is_told_from_an_expired_one(tmp_path: Path) -> None:
    epochs = write(tmp_path, {9: data(9, b"a")}) / epoch_checkpoint.LEADER_EPOCH_CHECKPOINT
    epochs.write_bytes(epoch_checkpoint.encode(OffsetAndEpoch(NO_EPOCH, Offset(4)), ()))
    assert read(tmp_path) == ([b"a"], [(4, 9)])


@pytest.mark.parametrize("name", ["orders-3", "orders-3.0-stray"])
def test_deleted_records_are_left_out(tmp_path: Path, name: str) -> None:
    records = [NewRecord(value=b"deleted"), NewRecord(value=b"kept")]
    batch = build_batch(records, base_offset=Offset(1), leader_epoch=Epoch(0), timestamp_ms=5)
    directory = write(tmp_path / name, {0: flipped(data(0, b"deleted")) + batch})
    write_start(directory if name.endswith("stray") else tmp_path, 2)
    assert read(directory) == ([b"kept"], [])


@pytest.mark.parametrize("name", ["orders-3", "orders-3.0-stray"])
def test_the_log_start_offset_of_a_namesake_does_not_count(tmp_path: Path, name: str) -> None:
    directory = write(tmp_path / name, {0: data(0, b"a")})
    if name == "orders-3":
        (directory / f"id{checkpoint.RECREATED_SUFFIX}").touch()
    write_start(tmp_path, 1)
    assert read(directory) == ([b"a"], [])


def test_a_damaged_log_start_offset_is_not_taken_for_none(tmp_path: Path) -> None:
    path = write_start(write(tmp_path, {0: data(0, b"deleted")}), 1)
    path.write_bytes(path.read_bytes().replace(b"3 1", b"3 0"))
    with pytest.raises(CommandError, match=r"log-start-offset-checkpoint is damaged.*copy the"):
        PartitionFiles(tmp_path)


def test_a_segment_that_cannot_be_read_is_named_before_any_record(tmp_path: Path) -> None:
    (write(tmp_path, {0: data(0, b"a")}) / f"{1:020d}.log").symlink_to("nowhere")
    with pytest.raises(CommandError, match=r"Cannot read .*0001\.log.*move it out"):
        PartitionFiles(tmp_path)


def test_a_directory_without_segments_is_refused(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="no log segments"):
        PartitionFiles(tmp_path)
