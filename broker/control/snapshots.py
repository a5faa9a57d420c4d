"""Downloads a metadata snapshot from a controller, and decodes it as it arrives.

    FetchSnapshot(position) ─▶ chunk ─▶ complete batches ─▶ SnapshotReader     no file is written
             ▲                   │
             └── next chunk: twice as large after a fast one, half as large after a slow one

Two controllers may encode the same snapshot with different bytes, so an interrupted download
restarts from the beginning.
"""

import asyncio
from collections.abc import Callable

from klamm.common.clock import Clock, SystemClock
from klamm.common.errors import OverloadedError
from klamm.common.ids import Epoch, OffsetAndEpoch
from klamm.common.time_slices import TimeSlices
from klamm.controller_client.node_channel import Node
from klamm.metadata.snapshot_batches import SnapshotReader
from klamm.rpc.status import ConnectionLostError
from klamm.rpc.stream import MessageStream
from klamm.storage.record_batch import HEADER_BYTES, peek_header
from klamm.storage.records import CorruptBatchError
from klamm.storage.snapshot import CorruptSnapshotError, format_name
from klamm.v1 import quorum_pb2 as pb

CHUNK_BYTES_FIRST = 64 * 1024
CHUNK_BYTES = (4 * 1024, 4 * 1024 * 1024)
"""Smallest and largest chunk that is requested."""

CHUNK_MS = 500
"""The target time per chunk. The next chunk is smaller if one takes longer, and larger if one takes
less than a quarter of this."""

CHUNK_MS_MAX = 10_000
"""After this time without a chunk, the download fails."""

BATCH_BYTES_MAX = 8 * 1024 * 1024
"""Limit for a batch of a snapshot."""

SnapshotStream = MessageStream[pb.FetchSnapshotRequest, pb.FetchSnapshotResponse]


async def download(
    node: Node,
    caller: pb.Caller,
    epoch: Epoch,
    snapshot_id: OffsetAndEpoch,
    clock: Clock | None = None,
    *,
    on_chunk: Callable[[int], None],
) -> SnapshotReader:
    """Returns a reader that has read the whole snapshot.

    After each chunk, `on_chunk` is called with the number of bytes read so far.

    Raises:
        ConnectionLostError: The controller does not answer, or has deleted the snapshot.
        OverloadedError: It serves too many downloads.
        CorruptSnapshotError: The data is damaged.
        UnknownRecordError: The snapshot has a record that this version cannot read.
    """
    clock = clock or SystemClock()
    reader = SnapshotReader(snapshot_id)
    buffer = bytearray()
    position = 0
    chunk_bytes = CHUNK_BYTES_FIRST
    stream: SnapshotStream = MessageStream(node.quorum.FetchSnapshot(), node.address)
    try:
        while True:
            began_ms = clock.monotonic_ms()
            await stream.send(
                pb.FetchSnapshotRequest(
                    caller=caller,
                    epoch=epoch,
                    snapshot_id=pb.OffsetAndEpoch(
                        offset=snapshot_id.offset, epoch=snapshot_id.epoch
                    ),
                    position=position,
                    max_bytes=chunk_bytes,
                    observer=True,
                )
            )
            response = await _receive_chunk(stream, position)
            chunk_bytes = _next_chunk_size(chunk_bytes, clock.monotonic_ms() - began_ms)
            position += len(response.chunk)
            buffer += response.chunk
            await _read_complete_batches(reader, buffer, snapshot_id)
            on_chunk(position)
            if position >= response.size_bytes:
                break
    finally:
        stream.close()
    if buffer:
        raise CorruptSnapshotError(
            f"{format_name(snapshot_id)}: {len(buffer)} trailing bytes after the last batch"
        )
    return reader


def raise_if_refused(error: pb.QuorumError.ValueType, address: str) -> None:
    """Raise the error of a response from the controller at `address`, if it has one.

    Raises:
        OverloadedError: The controller has reached one of its limits; ask it again later.
        ConnectionLostError: Any other error. Another controller may be the active one.
    """
    if error == pb.QUORUM_ERROR_OVERLOADED:
        raise OverloadedError(f"{address} is overloaded")
    if error != pb.QUORUM_ERROR_UNSPECIFIED:
        # A newer controller may send a code without a name.
        enum_value = pb.QuorumError.DESCRIPTOR.values_by_number.get(error)
        raise ConnectionLostError(
            f"{address} rejected the request: {error if enum_value is None else enum_value.name}"
        )


async def _receive_chunk(stream: SnapshotStream, position: int) -> pb.FetchSnapshotResponse:
    try:
        async with asyncio.timeout(CHUNK_MS_MAX / 1_000):
            response = await stream.receive()
    except TimeoutError:
        raise ConnectionLostError(f"no chunk received within {CHUNK_MS_MAX} ms") from None
    raise_if_refused(response.error, stream.address)
    if response.position != position or not response.chunk:
        raise ConnectionLostError(f"sent no chunk at position {position}")
    return response


def _next_chunk_size(chunk_bytes: int, took_ms: int) -> int:
    """Choose the size of the next chunk, given the last one's size and duration."""
    min_bytes, max_bytes = CHUNK_BYTES
    if took_ms > CHUNK_MS:
        return max(min_bytes, chunk_bytes // 2)
    if took_ms < CHUNK_MS // 4:
        return min(max_bytes, chunk_bytes * 2)
    return chunk_bytes


async def _read_complete_batches(
    reader: SnapshotReader, buffer: bytearray, snapshot_id: OffsetAndEpoch
) -> None:
    """Read the complete batches at the start of `buffer`, and remove them."""
    data = bytes(buffer)
    position = 0
    time_slices = TimeSlices()
    while len(data) - position >= HEADER_BYTES:
        try:
            size = peek_header(data, position).size_bytes
        except CorruptBatchError as error:
            raise CorruptSnapshotError(f"{format_name(snapshot_id)}: {error}") from error
        if size > BATCH_BYTES_MAX:
            raise CorruptSnapshotError(
                f"{format_name(snapshot_id)}: invalid batch size of {size} bytes"
            )
        if len(data) - position < size:
            break
        reader.add_batch(memoryview(data)[position : position + size])
        position += size
        await time_slices.wait()
    del buffer[:position]
