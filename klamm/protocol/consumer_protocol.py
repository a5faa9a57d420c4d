"""The consumer protocol that is embedded as opaque bytes in JoinGroup and SyncGroup.

Brokers normally just forward these bytes. The coordinator decodes them to find out which topics a
group reads, and encodes them for the classic members of a KIP-848 group. Source: Kafka's
ConsumerProtocolSubscription and ConsumerProtocolAssignment.
"""

from collections.abc import Iterable

from klamm.protocol.embedded import VERSION_BYTES, Embedded
from klamm.protocol.errors import MalformedFrameError
from klamm.protocol.schema import Bytes, Int32, String, array, message, wire

PROTOCOL_TYPE = "consumer"
"""The protocol type of groups whose members use this protocol."""


@message
class TopicPartitions:
    topic: String = ""
    partitions: list[Int32] = array()


@message
class Subscription:
    topics: list[String] = array()
    user_data: Bytes | None = None
    owned_partitions: list[TopicPartitions] = array("1+")
    generation_id: Int32 = wire("2+", default=-1)
    rack_id: String | None = wire("3+", default=None)


@message
class Assignment:
    assigned_partitions: list[TopicPartitions] = array()
    user_data: Bytes | None = None


_LAST_VERSION = 3
_SUBSCRIPTION = Embedded(Subscription, _LAST_VERSION, from_client=True)
_FIRST_SUBSCRIPTION = Embedded(Subscription, 0, from_client=True)
_ASSIGNMENT = Embedded(Assignment, _LAST_VERSION, from_client=True)


def subscription(metadata: bytes) -> Subscription | None:
    """Decode the metadata that a member has joined with; None if it is not in this format."""
    try:
        return _SUBSCRIPTION.read(metadata)
    except MalformedFrameError:
        return None


def subscribed_topics(metadata: bytes) -> list[str] | None:
    """The topics in a member's metadata, or None if it is not in this format. As in Kafka, only the
    fields of version 0 are required, whichever version the metadata states."""
    try:
        return _FIRST_SUBSCRIPTION.read(metadata).topics
    except MalformedFrameError:
        return None


def assignment(data: bytes) -> list[TopicPartitions]:
    """Decode a member's assignment; empty if it is not in this format."""
    try:
        return _ASSIGNMENT.read(data).assigned_partitions
    except MalformedFrameError:
        return []


def has_user_data(data: bytes) -> bool:
    """Whether an assignment includes data from its assignor as well as the partitions."""
    try:
        return bool(_ASSIGNMENT.read(data).user_data)
    except MalformedFrameError:
        return False


def encode_assignment(partitions: Iterable[TopicPartitions], member_metadata: bytes = b"") -> bytes:
    """Encode an assignment in the version of the member's subscription; by default, version 0."""
    version = min(int.from_bytes(member_metadata[:VERSION_BYTES]), _LAST_VERSION)
    return _ASSIGNMENT.write(Assignment(assigned_partitions=list(partitions)), version)


def encode_subscription(value: Subscription) -> bytes:
    return _SUBSCRIPTION.write(value)
