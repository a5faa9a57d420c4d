"""The records that store a share group (KIP-932).

    key                      value; null: deleted
    10   group, member       its subscription and client              ShareGroupMemberMetadataValue
    11   group               its epoch                                ShareGroupMetadataValue
    100  group, partition    which records the group has finished     (specific to Klamm)

Kafka keeps the delivery state in a separate topic, `__share_group_state`, with its own coordinator.
Klamm stores it with the group as record type 100, so a group and its offsets are deleted together.
Kafka's record types 12 to 15 are not needed, because assignments are computed from the members.
"""

from uuid import UUID

from klamm.common.ids import TopicIdPartition
from klamm.protocol.embedded import Embedded
from klamm.protocol.messages.write_share_group_state import StateBatch
from klamm.protocol.schema import Int32, Int64, String, array, message

MEMBER = 10
GROUP = 11
SHARE_PARTITION_STATE = 100

NO_START_OFFSET = -1
"""The start offset of a partition that has not been read yet, which `share.auto.offset.reset` will
determine."""


@message
class ShareGroupValue:
    epoch: Int32 = 0
    metadata_hash: Int64 = 0
    """Hash of the subscribed topics with their numbers of partitions."""


@message
class ShareMemberValue:
    """The metadata that a member reports about itself."""

    rack_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: list[String] = array()


@message
class SharePartitionStateValue:
    """The group's progress in a partition."""

    state_epoch: Int32 = 0
    """Bumped when a leader reads this state or the offsets are altered, which invalidates earlier
    writes."""
    leader_epoch: Int32 = -1
    """The epoch of the latest leader to read this state. Earlier leaders may no longer write it."""
    start_offset: Int64 = NO_START_OFFSET
    """All earlier records are finished."""
    state_batches: list[StateBatch] = array()

    @property
    def has_start_offset(self) -> bool:
        """Whether there is a start offset. Clients can set any number, and partition leaders treat
        all negative ones as NO_START_OFFSET."""
        return self.start_offset >= 0


CODECS = {
    MEMBER: Embedded(ShareMemberValue, 0, is_flexible=True),
    GROUP: Embedded(ShareGroupValue, 0, is_flexible=True),
    SHARE_PARTITION_STATE: Embedded(SharePartitionStateValue, 0, is_flexible=True),
}
"""Keyed by the version of the record's key."""


def key_of(partition: TopicIdPartition) -> str:
    """The partition in the key of a record."""
    topic_id, index = partition
    return f"{topic_id}:{index}"


def partition_of(key: str) -> TopicIdPartition:
    """The reverse of `key_of`."""
    topic_id, _, index = key.partition(":")
    return UUID(topic_id), int(index)
