"""Checkpoint files have Kafka's format and are replaced atomically. Invalid ones are refused."""

from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from klamm.common.ids import Epoch, Offset, OffsetAndEpoch, TopicPartition
from klamm.storage import checkpoint
from klamm.storage.checkpoint import CorruptCheckpointError
from klamm.storage.checksummed_text import encode_lines
from tests.sim.disk import PowerCutError, SimFiles

DIRECTORY = Path("/data")
PATH = DIRECTORY / checkpoint.REPLICATION_OFFSET_CHECKPOINT


def files() -> SimFiles:
    made = SimFiles()
    made.make_directory(DIRECTORY)
    return made


def test_kafkas_format_with_a_checksum() -> None:
    disk = files()
    offsets = {TopicPartition("b", 0): Offset(7), TopicPartition("a", 10): Offset(1)}
    checkpoint.write_offsets(disk, PATH, offsets)
    assert disk.content(PATH) == encode_lines(b"0\n2\na 10 1\nb 0 7\n")
    assert checkpoint.read_offsets(disk, PATH) == offsets
    end = OffsetAndEpoch(Epoch(4), Offset(20))
    checkpoint.write_cleaner_checkpoint(disk, DIRECTORY, end)
    assert checkpoint.read_cleaner_checkpoint(disk, DIRECTORY) == end


def test_missing_files() -> None:
    assert checkpoint.read_offsets(files(), PATH) == {}
    assert checkpoint.read_cleaner_checkpoint(files(), DIRECTORY) is None


def test_every_flipped_bit_is_detected() -> None:
    disk = files()
    checkpoint.write_offsets(disk, PATH, {TopicPartition("a", 0): Offset(1)})
    for bit in range(8 * len(disk.content(PATH))):
        disk.damage(PATH, bit // 8, 1 << bit % 8)
        with pytest.raises(CorruptCheckpointError):
            checkpoint.read_offsets(disk, PATH)
        disk.damage(PATH, bit // 8, 1 << bit % 8)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"0\n",
        b"0\n1\n",
        b"1\n1\na 0 1\n",
        b"0\n2\na 0 1\n",
        b"0\n0\na 0 1\n",
        b"0\n1\na 0 1",
        b"0\n1\na 0\n",
        b"0\n1\na 0 1 2\n",
        b"0\n1\na  0 1\n",
        b"0\n1\na 0 -1\n",
        b"0\n1\na 0 1_0\n",
        b"0\nx\na 0 1\n",
        b"\xff\n1\na 0 1\n",
        "0\n1\na 0 \u0661\n".encode(),
    ],
)
def test_damage_is_an_error(data: bytes) -> None:
    disk = files()
    disk.replace_content(PATH, data)
    with pytest.raises(CorruptCheckpointError, match=str(PATH)):
        checkpoint.read_offsets(disk, PATH)


@given(st.binary(max_size=60))
def test_invalid_files_raise_only_the_documented_error(data: bytes) -> None:
    disk = files()
    disk.replace_content(PATH, data)
    try:
        checkpoint.read_offsets(disk, PATH)
    except CorruptCheckpointError:
        pass


@pytest.mark.parametrize("seed", range(60))
def test_a_crash_leaves_the_old_or_the_new_file(seed: int) -> None:
    rng = Random(seed)
    disk = files()
    checkpoint.write_atomically(disk, PATH, b"old")
    disk.crash_at_operation = disk.operations + seed % 9
    done = True
    try:
        checkpoint.write_atomically(disk, PATH, b"something new")
    except PowerCutError:
        done = False
    disk.crash(rng)
    assert checkpoint.read_whole(disk, PATH) in (
        [b"something new"] if done else [b"old", b"something new"]
    )
    # The temporary file of an interrupted write does no harm.
    checkpoint.write_atomically(disk, PATH, b"newer")
    disk.crash(rng)
    assert checkpoint.read_whole(disk, PATH) == b"newer"


@pytest.mark.parametrize(
    "text",
    [b"1\n1\na 0 7\n", b"0\n", b"0\n2\na 0 7\n", b"0\n1\na 7\n", b"0\n1\na 0 -7\n"],
    ids=["later version", "no count", "wrong count", "missing column", "negative offset"],
)
def test_an_invalid_file_with_the_right_checksum_is_refused(text: bytes) -> None:
    disk = files()
    disk.replace_content(PATH, encode_lines(text))
    with pytest.raises(CorruptCheckpointError):
        checkpoint.read_offsets(disk, PATH)
