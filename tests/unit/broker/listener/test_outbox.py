"""The buffer for responses keeps their order, and gives the transport only as much as it can
send."""

import errno
import os
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from broker.listener.outbox import JOINED_BYTES_MAX, PIECE_BYTES_MAX, Outbox
from klamm.storage.files import SystemFiles


class Transport:
    """Accepts `room` bytes and then pauses, like a transport whose socket is full."""

    def __init__(self, outbox: Outbox, room: int) -> None:
        self.outbox = outbox
        self.room = room
        self.taken = 0
        self.writes: list[bytes] = []

    def write(self, data: bytes | bytearray | memoryview) -> None:
        assert not self.outbox.is_blocked
        self.writes.append(bytes(data))
        self.taken += len(data)
        self.outbox.is_blocked = self.taken >= self.room


@pytest.mark.slow
@given(
    buffers=st.lists(st.tuples(st.integers(0, 700_000), st.booleans()), max_size=12),
    room=st.integers(1, 1_000_000),
)
def test_data_is_sent_in_order(buffers: list[tuple[int, bool]], room: int) -> None:
    """Including parts of a file, which are read into memory as for a connection with TLS."""
    data = [bytes([index]) * size for index, (size, _) in enumerate(buffers)]
    outbox = Outbox()
    with TemporaryDirectory() as directory:
        file = SystemFiles().open(Path(directory, "log"))
        for chunk, (size, in_file) in zip(data, buffers, strict=True):
            file.append(chunk)
            outbox.put([file.slice(file.size - size, size) if in_file else chunk])
        file.close()
    transport = Transport(outbox, room)
    for _ in range(100):
        outbox.flush(transport)
        transport.taken = 0
        outbox.is_blocked = False
    assert b"".join(transport.writes) == b"".join(data)
    assert outbox.waiting_bytes == 0
    assert all(len(write) <= PIECE_BYTES_MAX for write in transport.writes)


def test_small_responses_are_sent_together() -> None:
    outbox = Outbox()
    outbox.put([b"a", b"b", memoryview(b"c")])
    transport = Transport(outbox, 1_000)
    outbox.flush(transport)
    assert transport.writes == [b"abc"]


def test_nothing_is_written_while_the_transport_is_paused() -> None:
    outbox = Outbox()
    transport = Transport(outbox, JOINED_BYTES_MAX)
    outbox.put([bytes(PIECE_BYTES_MAX * 3)])
    outbox.flush(transport)
    assert (len(transport.writes), outbox.waiting_bytes) == (1, PIECE_BYTES_MAX * 2)
    outbox.flush(transport)
    assert len(transport.writes) == 1


def test_a_client_that_is_gone_is_no_fault_of_the_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On macOS, sendfile then fails with ENOTCONN, which is no ConnectionError in Python."""

    def sendfile(*_: int) -> int:
        raise OSError(errno.ENOTCONN, os.strerror(errno.ENOTCONN))

    monkeypatch.setattr(os, "sendfile", sendfile)
    file = SystemFiles().open(tmp_path / "log")
    file.append(b"records")
    guard = Mock()
    records = file.slice(0, 7, guard)
    with pytest.raises(ConnectionError):
        records.send(0)
    guard.on_unreadable.assert_not_called()
    file.close()


@pytest.mark.parametrize("number", [errno.EINVAL, errno.ENOSYS])
def test_a_file_system_without_sendfile_is_read_instead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    monkeypatch.setattr(os, "sendfile", Mock(side_effect=OSError(number, os.strerror(number))))
    data = os.urandom(2 * PIECE_BYTES_MAX)
    file = SystemFiles().open(tmp_path / "log")
    file.append(data)
    outbox = Outbox()
    outbox.socket = 0
    outbox.put([file.slice(0, len(data))])
    transport = Transport(outbox, 2 * len(data))
    outbox.flush(transport)
    assert transport.writes == [data[:PIECE_BYTES_MAX], data[PIECE_BYTES_MAX:]]
    file.close()
