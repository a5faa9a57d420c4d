"""ConsumerGroupDescribe (key 69), versions 0-1: groups in the consumer protocol (KIP-848)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Bool,
    Int8,
    Int16,
    Int32,
    String,
    Uuid,
    array,
    message,
    struct,
    wire,
)


@message
class ConsumerGroupDescribeRequest(Request["ConsumerGroupDescribeResponse"]):
    api_key = ApiKey.CONSUMER_GROUP_DESCRIBE

    group_ids: list[String] = array()
    include_authorized_operations: Bool = False


@message
class TopicPartitions:
    topic_id: Uuid = ZERO_UUID
    topic_name: String = ""
    partitions: list[Int32] = array()


@message
class Assignment:
    topic_partitions: list[TopicPartitions] = array()


@message
class Member:
    member_id: String = ""
    instance_id: String | None = None
    rack_id: String | None = None
    member_epoch: Int32 = 0
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: list[String] = array()
    subscribed_topic_regex: String | None = None
    assignment: Assignment = struct(Assignment)
    target_assignment: Assignment = struct(Assignment)
    member_type: Int8 = wire("1+", default=-1)


@message
class DescribedGroup:
    error_code: Int16 = 0
    error_message: String | None = None
    group_id: String = ""
    group_state: String = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: String = ""
    members: list[Member] = array()
    authorized_operations: Int32 = -2147483648


@message
class ConsumerGroupDescribeResponse:
    throttle_time_ms: Int32 = 0
    groups: list[DescribedGroup] = array()
