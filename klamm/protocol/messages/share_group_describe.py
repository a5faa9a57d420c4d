"""ShareGroupDescribe (key 77), version 1: share groups with their members (KIP-932)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Bool,
    Int16,
    Int32,
    String,
    Uuid,
    array,
    message,
    struct,
)


@message
class ShareGroupDescribeRequest(Request["ShareGroupDescribeResponse"]):
    api_key = ApiKey.SHARE_GROUP_DESCRIBE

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
    rack_id: String | None = None
    member_epoch: Int32 = 0
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: list[String] = array()
    assignment: Assignment = struct(Assignment)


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
class ShareGroupDescribeResponse:
    throttle_time_ms: Int32 = 0
    groups: list[DescribedGroup] = array()
