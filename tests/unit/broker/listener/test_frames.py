"""Frames are found in the received bytes, however these are divided."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.listener import frames
from broker.listener.frames import FIRST_BUFFER_BYTES, FrameReader, FrameSizeError, Scratch

LIMIT = 1_000_000


def sized(frame: bytes) -> bytes:
    return struct.pack(">i", len(frame)) + frame


def feed(reader: FrameReader, data: bytes, pieces: list[int]) -> list[bytes]:
    """Write `data` into the reader's buffers, with at most the next of `pieces` at a time."""
    frames: list[bytes] = []
    position = turn = 0
    while position < len(data):
        buffer = reader.buffer()
        count = min(len(buffer), len(data) - position, pieces[turn % len(pieces)])
        buffer[:count] = data[position : position + count]
        frames += map(bytes, reader.on_received(count))
        position += count
        turn += 1
    return frames


@pytest.mark.parametrize("cut", range(1, 31))
def test_frames_can_be_divided_anywhere(cut: int) -> None:
    data = sized(b"first") + sized(b"") + sized(b"third one")
    assert feed(FrameReader(Scratch(), LIMIT), data, [cut, len(data)]) == [
        b"first",
        b"",
        b"third one",
    ]


@given(
    frames=st.lists(st.binary(max_size=300), max_size=10),
    pieces=st.lists(st.integers(1, 500), min_size=1, max_size=10),
)
def test_random_frames_in_random_pieces(frames: list[bytes], pieces: list[int]) -> None:
    reader = FrameReader(Scratch(), LIMIT)
    assert feed(reader, b"".join(map(sized, frames)), pieces) == frames
    assert feed(reader, sized(b"next"), pieces) == [b"next"]


@pytest.mark.parametrize("size", [60_000, 65_532, 65_533, 200_000, LIMIT])
def test_frames_larger_than_the_scratch_buffer(size: int) -> None:
    frame = bytes(range(256)) * (size // 256 + 1)
    data = sized(frame[:size]) + sized(b"after")
    assert feed(FrameReader(Scratch(), LIMIT), data, [70_000]) == [frame[:size], b"after"]


def test_memory_is_taken_for_received_bytes_and_not_for_announced_ones() -> None:
    reader = FrameReader(Scratch(), 2**31 - 1)
    feed(reader, struct.pack(">i", 2**31 - 1) + bytes(60_000), [100_000])
    assert len(reader.buffer()) <= FIRST_BUFFER_BYTES


def test_each_frame_has_its_own_writable_buffer() -> None:
    scratch = Scratch()
    one = FrameReader(scratch, LIMIT)
    two = FrameReader(scratch, LIMIT)
    data = sized(b"12345678")
    one.buffer()[: len(data)] = data
    (frame,) = one.on_received(len(data))
    feed(two, sized(b"xxxxxxxx"), [100])
    memoryview(frame)[0:1] = b"!"
    assert frame == b"!2345678"


@pytest.mark.parametrize("size", [-1, -(2**31), LIMIT + 1, 2**31 - 1])
def test_invalid_sizes_are_refused(size: int) -> None:
    reader = FrameReader(Scratch(), LIMIT)
    data = sized(b"good") + struct.pack(">i", size)
    reader.buffer()[: len(data)] = data
    with pytest.raises(FrameSizeError, match=str(size)) as raised:
        reader.on_received(len(data))
    assert raised.value.frames == [b"good"]


def test_an_announced_size_takes_no_memory_before_the_authentication() -> None:
    """Otherwise, each connection could take 128 KB with five bytes."""
    for allowed, taken in ((512 * 1024, 4 * 1024), (100 * 1024 * 1024, FIRST_BUFFER_BYTES)):
        reader = FrameReader(Scratch(), allowed)
        reader.buffer()[:5] = struct.pack(">i", FIRST_BUFFER_BYTES) + b"x"
        assert reader.on_received(5) == []
        assert len(reader.buffer()) == taken - 1


def test_small_frames_need_a_lease_if_many_have_begun(monkeypatch: pytest.MonkeyPatch) -> None:
    """A hundred thousand clients that announce 128 KiB, and send a byte, must not take 12 GB."""
    monkeypatch.setattr(frames, "UNLEASED_BYTES_MAX", 3 * FIRST_BUFFER_BYTES)
    scratch = Scratch()
    readers = [FrameReader(scratch, LIMIT * 100) for _ in range(10)]
    for reader in readers:
        feed(reader, sized(bytes(FIRST_BUFFER_BYTES))[:5], [5])
    assert [reader.bytes_to_lease > 0 for reader in readers] == [False] * 3 + [True] * 7
    assert scratch.unleased_bytes == 3 * FIRST_BUFFER_BYTES + 7
    for reader in readers[:9]:
        reader.abandon()
    feed(readers[9], bytes(FIRST_BUFFER_BYTES - 1), [LIMIT])
    assert scratch.unleased_bytes == 0
