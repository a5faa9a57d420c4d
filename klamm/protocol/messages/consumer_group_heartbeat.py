"""ConsumerGroupHeartbeat (key 68), versions 0-1: joins, stays in or leaves a group (KIP-848).

A null field means that the value has not changed since the last heartbeat.
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import ZERO_UUID, Int16, Int32, String, Uuid, array, message, wire


@message
class TopicPartitions:
    topic_id: Uuid = ZERO_UUID
    partitions: list[Int32] = array()


@message
class ConsumerGroupHeartbeatRequest(Request["ConsumerGroupHeartbeatResponse"]):
    api_key = ApiKey.CONSUMER_GROUP_HEARTBEAT

    group_id: String = ""
    member_id: String = ""
    member_epoch: Int32 = 0
    instance_id: String | None = None
    rack_id: String | None = None
    rebalance_timeout_ms: Int32 = -1
    subscribed_topic_names: list[String] | None = None
    subscribed_topic_regex: String | None = wire("1+", default=None)
    server_assignor: String | None = None
    topic_partitions: list[TopicPartitions] | None = None


@message
class Assignment:
    topic_partitions: list[TopicPartitions] = array()


@message
class ConsumerGroupHeartbeatResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    member_id: String | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None
