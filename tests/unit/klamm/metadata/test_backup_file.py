"""A backup's file is refused if it is incomplete or if any bit has changed."""

import random
from pathlib import Path

import pytest

from klamm.common.ids import Epoch, NodeId, Offset, OffsetAndEpoch
from klamm.metadata.backup import Backup, Origin, read
from klamm.metadata.image import EMPTY, MetadataImage
from klamm.storage.snapshot import CorruptSnapshotError, format_name
from tests.sim.disk import SimFiles
from tests.unit.klamm.metadata.files import backup_of
from tests.unit.klamm.metadata.histories import history

FOLDER = Path("/backups")
PATH = FOLDER / "monday.klamm"


def read_bytes(data: bytes, path: Path = PATH) -> Backup:
    files = SimFiles()
    files.make_directory(FOLDER)
    files.replace_content(path, data)
    return read(files, path)


def small() -> MetadataImage:
    return history(random.Random(5), 8)[1]


@pytest.mark.parametrize("seed", range(10))
def test_a_backup_can_be_read(seed: int) -> None:
    _, image = history(random.Random(seed), 200)
    backup = read_bytes(backup_of(image))
    assert backup.image == image
    assert backup.end == image.provenance
    assert backup.origin == Origin(
        cluster_id="orders", end=image.provenance, taken_ms=9, taken_by=NodeId(2)
    )


def test_the_backup_of_an_empty_cluster() -> None:
    assert read_bytes(backup_of(EMPTY)).image == EMPTY


def test_an_incomplete_backup_is_refused() -> None:
    data = backup_of(small())
    for size in range(len(data)):
        with pytest.raises(CorruptSnapshotError, match=r"/backups/monday\.klamm"):
            read_bytes(data[:size])


def test_a_backup_with_any_changed_bit_is_refused() -> None:
    data = bytearray(backup_of(small()))
    for bit in range(8 * len(data)):
        data[bit // 8] ^= 1 << bit % 8
        with pytest.raises(CorruptSnapshotError, match=r"/backups/monday\.klamm"):
            read_bytes(bytes(data))
        data[bit // 8] ^= 1 << bit % 8
    read_bytes(bytes(data))


def test_a_backup_with_additional_data_is_refused() -> None:
    data = backup_of(small())
    for more in (b"\0", data[-80:], data):
        with pytest.raises(CorruptSnapshotError, match=r"/backups/monday\.klamm"):
            read_bytes(data + more)


def test_the_header_describes_the_backup() -> None:
    image = history(random.Random(1), 60)[1]
    with pytest.raises(CorruptSnapshotError, match="a different epoch"):
        read_bytes(backup_of(image, epoch=4))


def test_invalid_values_in_the_header_are_refused() -> None:
    """The epoch and the ids are used in names of files and in a configuration."""
    image = small()
    with pytest.raises(CorruptSnapshotError, match="invalid end of the log: offset -1"):
        read_bytes(backup_of(image, end_offset=-1))
    with pytest.raises(CorruptSnapshotError, match="epoch -1"):
        read_bytes(backup_of(image, epoch=-1))
    for cluster_id in ("", "a\nlog.dirs=/", "x" * 65, "../up"):
        with pytest.raises(CorruptSnapshotError, match="is not a valid cluster id"):
            read_bytes(backup_of(image, cluster_id=cluster_id))


def test_a_backup_with_the_name_of_another_snapshot_is_refused() -> None:
    image = history(random.Random(1), 60)[1]
    other = OffsetAndEpoch(epoch=Epoch(1), offset=Offset(61))
    with pytest.raises(CorruptSnapshotError, match="its name says offset 61, epoch 1, but"):
        read_bytes(backup_of(image), FOLDER / format_name(other))
    assert read_bytes(backup_of(image), FOLDER / format_name(image.provenance)).image == image


def test_a_snapshot_needs_its_original_name() -> None:
    image = small()
    data = backup_of(image, named=False)
    backup = read_bytes(data, FOLDER / format_name(image.provenance))
    assert backup.origin is None
    assert backup.image == image
    with pytest.raises(CorruptSnapshotError, match=r"its name is not OFFSET-EPOCH\.checkpoint"):
        read_bytes(data)


def test_a_missing_file_is_refused() -> None:
    files = SimFiles()
    files.make_directory(FOLDER)
    with pytest.raises(CorruptSnapshotError, match="does not exist"):
        read(files, PATH)
    assert files.list(FOLDER) == ()
