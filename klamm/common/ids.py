"""Types for ids, epochs and offsets, and the values that stand for "none" and "never".

Each id is a `NewType`, so that mypy finds mixed-up arguments, without a cost at run time.
"""

import base64
from dataclasses import dataclass
from secrets import randbits
from typing import NamedTuple, NewType
from uuid import UUID

NodeId = NewType("NodeId", int)
"""A controller's or a broker's `node.id`. Non-negative."""

Epoch = NewType("Epoch", int)
"""A leader epoch, of the quorum or of a partition. Raft calls it a term."""

Offset = NewType("Offset", int)
"""A record's position in a log. An `end_offset` is exclusive: the offset of the next record."""

TopicId = NewType("TopicId", UUID)
"""Identifies a topic. If a topic is deleted and created again, its id changes."""

DirectoryId = NewType("DirectoryId", UUID)
"""Identifies a formatted data directory. The quorum recognises a new disk by it (KIP-853)."""

NO_NODE = NodeId(-1)
"""Kafka's value for "no leader" or "unknown" in messages and records."""

NO_EPOCH = Epoch(-1)
EPOCH_JUMP = 1_000_000
"""The minimum by which a restore or recovery advances the epoch. Lost controllers may have started
later epochs that nobody knows about, but not this many."""

EPOCH_MAX = Epoch(2**31 - 2)
"""The highest epoch that is accepted from other nodes or from disk, so that the next one still fits
in an int32."""

LOG_START = Offset(0)
NO_OFFSET = Offset(-1)

END_UNKNOWN = NO_OFFSET
"""The end offset of a follower that has not yet fetched in this leader epoch."""

NO_BROKER_EPOCH = Offset(-1)
"""The broker epoch of a broker, or of a log directory, that has not been registered. A real broker
epoch is the offset of the registration's record."""

NEVER_MS = 1 << 62
"""A deadline that never passes."""

PartitionKey = tuple[str, int]
"""A topic's name and a partition. A plain tuple is faster to create than a `TopicPartition`."""

TopicIdPartition = tuple[UUID, int]
"""A topic's id and a partition."""


@dataclass(frozen=True, slots=True, order=True)
class OffsetAndEpoch:
    """The end of a log, or a snapshot's id. Ordered by epoch first, as in Raft (section 5.4.1)."""

    epoch: Epoch
    offset: Offset


class TopicPartition(NamedTuple):
    """A partition, identified by the name of its topic.

    It is a NamedTuple because a broker keeps thousands in dicts, and a dataclass is slow to hash.
    """

    topic: str
    partition: int

    def __str__(self) -> str:
        """The form that Kafka uses, also for the partition's directory."""
        return f"{self.topic}-{self.partition}"


def format_uuid(value: UUID) -> str:
    """Kafka's string form of a UUID: 22 characters of URL-safe base64 without padding."""
    return base64.urlsafe_b64encode(value.bytes).decode().rstrip("=")


def uuid_from(bits: int) -> UUID:
    """Make a version 4 UUID from 128 random bits. As in Kafka, its string form never starts with a
    dash, which commands would mistake for an option."""
    value = UUID(int=bits, version=4)
    return UUID(int=bits >> 1, version=4) if format_uuid(value).startswith("-") else value


def random_uuid() -> UUID:
    return uuid_from(randbits(128))


def random_cluster_id() -> str:
    return format_uuid(random_uuid())


def parse_uuid(text: str) -> UUID:
    """Parse the result of `format_uuid`.

    Raises:
        ValueError: `text` is not 22 characters of URL-safe base64.
    """
    if len(text) != 22:
        raise ValueError(f"{text!r} is not a Kafka UUID (22 characters of URL-safe base64)")
    try:
        return UUID(bytes=base64.b64decode(text + "==", altchars=b"-_", validate=True))
    except ValueError as error:
        raise ValueError(f"{text!r} is not URL-safe base64") from error
