"""ElectLeaders (key 43), versions 0-2: elect preferred, or unclean, leaders (KIP-183, KIP-460)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message, wire


@message
class TopicPartitions:
    topic: String = ""
    partitions: list[Int32] = array()


@message
class ElectLeadersRequest(Request["ElectLeadersResponse"]):
    api_key = ApiKey.ELECT_LEADERS

    election_type: Int8 = wire("1+", default=0)
    topic_partitions: list[TopicPartitions] | None = None
    timeout_ms: Int32 = 60000


@message
class PartitionResult:
    partition_id: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None


@message
class ReplicaElectionResult:
    topic: String = ""
    partition_result: list[PartitionResult] = array()


@message
class ElectLeadersResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = wire("1+", default=0)
    replica_election_results: list[ReplicaElectionResult] = array()
