"""ListPartitionReassignments (key 46), version 0: ongoing reassignments (KIP-455)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, array, message


@message
class ListPartitionReassignmentsTopics:
    name: String = ""
    partition_indexes: list[Int32] = array()


@message
class ListPartitionReassignmentsRequest(Request["ListPartitionReassignmentsResponse"]):
    api_key = ApiKey.LIST_PARTITION_REASSIGNMENTS

    timeout_ms: Int32 = 60000
    topics: list[ListPartitionReassignmentsTopics] | None = None


@message
class OngoingPartitionReassignment:
    partition_index: Int32 = 0
    replicas: list[Int32] = array()
    adding_replicas: list[Int32] = array()
    removing_replicas: list[Int32] = array()


@message
class OngoingTopicReassignment:
    name: String = ""
    partitions: list[OngoingPartitionReassignment] = array()


@message
class ListPartitionReassignmentsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    topics: list[OngoingTopicReassignment] = array()
