"""Encodes the `flushed-logs` file, which describes every log as of its last flush.

At startup, even after a crash, the broker reads this one file instead of several files per
partition. An entry is valid as long as its log's files are unchanged (see `FlushedLog`).

    {"version":2,"logs":[
["orders-0","52a0…",false,1766534400000000000,[[0,69,1766534400000000000,null]],-1,[[0,0]],1,40],
    …
    null],"crc32c":"89ab01cd"}
"""

import json
from collections.abc import Iterable
from typing import Any, NamedTuple
from uuid import UUID

from klamm.common.ids import Epoch, Offset, TopicId
from klamm.storage.checksummed_text import add_checksum, decode_json
from klamm.storage.flushed import FlushedLog, FlushedSegment

_HEAD = b'{"version":2,"logs":[\n'
_TAIL = b"null]}"


class FlushedPartition(NamedTuple):
    topic_id: TopicId
    has_producers: bool
    """If false, the producer state snapshot need not be read."""
    log: FlushedLog


def encode_line(directory: str, partition: FlushedPartition) -> bytes:
    """The line about one log. `directory` is the name of its directory."""
    fields = (directory, partition.topic_id.hex, partition.has_producers, *partition.log)
    return json.dumps(fields, separators=(",", ":")).encode() + b",\n"


def encode(lines: Iterable[bytes]) -> bytes:
    return add_checksum(_HEAD + b"".join(lines) + _TAIL)


def decode(data: bytes) -> dict[str, tuple[FlushedPartition, bytes]]:
    """Returns the partitions by directory name, with their lines.

    Raises:
        ValueError: The file is damaged, or of another version.
    """
    document: dict[str, Any] = decode_json(data)
    if not data.startswith(_HEAD):
        raise ValueError("unsupported version")
    lines = data.splitlines(keepends=True)[1:-1]
    entries = zip(lines, document["logs"][:-1], strict=True)
    return {fields[0]: (_decode_partition(fields), line) for line, fields in entries}


def _decode_partition(fields: list[Any]) -> FlushedPartition:
    _, topic_id, has_producers, *log_fields = fields
    modified_ns, segments, epoch_before_start, epochs, end, checkpoint_bytes = log_fields
    log = FlushedLog(
        modified_ns,
        tuple(FlushedSegment(*segment) for segment in segments),
        Epoch(epoch_before_start),
        tuple((Epoch(epoch), Offset(start)) for epoch, start in epochs),
        Offset(end),
        checkpoint_bytes,
    )
    return FlushedPartition(TopicId(UUID(topic_id)), has_producers, log)
