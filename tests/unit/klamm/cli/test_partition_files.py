"""`klamm produce --from-log` reads what a read_committed consumer would get."""

from pathlib import Path

import pytest

from klamm.cli.partition_files import read_committed
from klamm.common.errors import CommandError
from klamm.common.ids import Epoch, Offset
from klamm.common.log.record_batch import build_batch
from klamm.common.log.records import ControlType, NewRecord, control_key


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


def write(directory: Path, *segments: bytes) -> Path:
    for number, segment in enumerate(segments):
        (directory / f"{number:020d}.log").write_bytes(segment)
    return directory


def test_aborted_and_open_transactions_and_a_torn_end_are_left_out(tmp_path: Path) -> None:
    first = data(0, b"plain") + data(1, b"aborted", 7) + data(2, b"committed", 8)
    second = marker(3, ControlType.ABORT, 7) + data(4, b"again", 7) + data(5, b"open", 9)
    third = marker(6, ControlType.COMMIT, 8) + marker(7, ControlType.COMMIT, 7) + data(8, b"torn")
    records = read_committed(write(tmp_path, first, b"", second, third[:-1]))
    assert [record.value for record in records] == [b"plain", b"committed", b"again"]


@pytest.mark.parametrize("damaged", [data(1, b"b")[:-1], data(1, b"b")[:-1] + b"?", b"x" * 100])
def test_damage_is_named_before_any_record_is_returned(tmp_path: Path, damaged: bytes) -> None:
    with pytest.raises(CommandError, match=r"0001\.log is corrupt"):
        read_committed(write(tmp_path, data(0, b"a"), damaged, data(2, b"c")))


def test_a_damaged_length_in_the_last_segment_is_not_taken_for_a_torn_end(tmp_path: Path) -> None:
    damaged = bytearray(data(1, b"b"))
    damaged[9] ^= 1  # The length grows by 64 KiB.
    with pytest.raises(CommandError, match=r"0000\.log is corrupt"):
        read_committed(write(tmp_path, data(0, b"a") + damaged + data(2, b"c")))


def test_a_directory_without_segments_is_refused(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="no log segments"):
        read_committed(tmp_path)
