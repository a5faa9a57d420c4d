"""The verification of stored batches finds all damage, and says where it is."""

from dataclasses import replace

import pytest

from klamm.common.errors import CorruptLogError, StorageError
from klamm.common.ids import Offset
from klamm.storage.log import Log
from klamm.storage.segment import log_path
from tests.sim.disk import SimFiles
from tests.unit.klamm.storage.logs import DIRECTORY, REFUSE, open_log, sealed

CONFIG = replace(REFUSE, segment_bytes=300, epochs_checksummed=True)


def filled() -> tuple[SimFiles, Log, bytes]:
    files = SimFiles()
    log = open_log(files, CONFIG)
    batches = [sealed(number) for number in range(0, 12, 2)]
    for batch in batches:
        log.append(batch)
    return files, log, b"".join(batches)


def read_all(log: Log, max_bytes: int) -> bytes:
    data = b""
    at = Offset(0)
    while at < log.end_offset:
        found = log.read_verified(at, max_bytes)
        assert found
        data += found
        at = Offset(2 * (len(data) // len(sealed(0))))
    return data


@pytest.mark.slow
@pytest.mark.parametrize("max_bytes", [1, 10_000])
def test_a_changed_bit_under_an_open_log_is_found(max_bytes: int) -> None:
    files, log, whole = filled()
    assert read_all(log, max_bytes) == whole
    paths = [DIRECTORY / name for name in files.list(DIRECTORY) if name.endswith(".log")]
    assert len(paths) > 1
    for path in paths:
        for at in range(len(files.content(path))):
            for bit in range(8):
                files.damage(path, at, 1 << bit)
                with pytest.raises(StorageError):
                    read_all(log, max_bytes)
                files.damage(path, at, 1 << bit)
    assert read_all(log, max_bytes) == whole


def test_a_valid_batch_at_the_wrong_offset_is_found() -> None:
    """As after a misdirected write."""
    files, log, _ = filled()
    path = log_path(DIRECTORY, Offset(0))
    content = files.content(path)
    size = len(sealed(0))
    files.replace_content(path, content[size : 2 * size] + content[size:])
    with pytest.raises(CorruptLogError, match=r"offset 2, expected 0|no batch contains"):
        log.read_verified(Offset(0), 10_000)
    files.replace_content(path, content[:size] + content[:size] + content[2 * size :])
    with pytest.raises(CorruptLogError, match=r"offset 0, expected 2|no batch contains"):
        log.read_verified(Offset(0), 10_000)


def test_the_error_names_the_damaged_offset() -> None:
    files, log, _ = filled()
    path = log_path(DIRECTORY, Offset(0))
    size = len(sealed(0))
    files.damage(path, size + 70, 1)
    with pytest.raises(CorruptLogError) as caught:
        log.read_verified(Offset(0), 10_000)
    assert (caught.value.path, caught.value.position) == (str(path), size)


@pytest.mark.slow
def test_an_epoch_that_goes_back_is_found() -> None:
    files = SimFiles()
    log = open_log(files, CONFIG)
    log.append(sealed(0, epoch=3))
    log.append(sealed(2, epoch=4))
    path = log_path(DIRECTORY, Offset(0))
    files.replace_content(path, sealed(0, epoch=5) + sealed(2, epoch=4))
    with pytest.raises(CorruptLogError, match="epoch 5, expected 3"):
        log.read_verified(Offset(0), 10_000)
