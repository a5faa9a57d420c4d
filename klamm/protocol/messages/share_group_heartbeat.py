"""ShareGroupHeartbeat (key 76), version 1: joins, stays in or leaves a share group (KIP-932).

The member chooses its own id. Null fields have not changed since the last heartbeat.
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import ZERO_UUID, Int16, Int32, String, Uuid, array, message


@message
class ShareGroupHeartbeatRequest(Request["ShareGroupHeartbeatResponse"]):
    api_key = ApiKey.SHARE_GROUP_HEARTBEAT

    group_id: String = ""
    member_id: String = ""
    member_epoch: Int32 = 0
    rack_id: String | None = None
    subscribed_topic_names: list[String] | None = None


@message
class TopicPartitions:
    topic_id: Uuid = ZERO_UUID
    partitions: list[Int32] = array()


@message
class Assignment:
    topic_partitions: list[TopicPartitions] = array()


@message
class ShareGroupHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    member_id: String | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None
