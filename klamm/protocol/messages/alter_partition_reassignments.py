"""AlterPartitionReassignments (key 45), versions 0-1: move partitions (KIP-455, KIP-860)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int16, Int32, String, array, message, wire


@message
class ReassignablePartition:
    partition_index: Int32 = 0
    replicas: list[Int32] | None = None
    """None cancels the reassignment."""


@message
class ReassignableTopic:
    name: String = ""
    partitions: list[ReassignablePartition] = array()


@message
class AlterPartitionReassignmentsRequest(Request["AlterPartitionReassignmentsResponse"]):
    api_key = ApiKey.ALTER_PARTITION_REASSIGNMENTS

    timeout_ms: Int32 = 60000
    allow_replication_factor_change: Bool = wire("1+", default=True)
    topics: list[ReassignableTopic] = array()


@message
class ReassignablePartitionResponse:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None


@message
class ReassignableTopicResponse:
    name: String = ""
    partitions: list[ReassignablePartitionResponse] = array()


@message
class AlterPartitionReassignmentsResponse:
    throttle_time_ms: Int32 = 0
    allow_replication_factor_change: Bool = wire("1+", default=True)
    error_code: Int16 = 0
    error_message: String | None = None
    responses: list[ReassignableTopicResponse] = array()
