"""CreatePartitions (key 37), versions 0-3: adds partitions to existing topics (KIP-195)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int16, Int32, String, array, message


@message
class CreatePartitionsAssignment:
    broker_ids: list[Int32] = array()


@message
class CreatePartitionsTopic:
    name: String = ""
    count: Int32 = 0
    assignments: list[CreatePartitionsAssignment] | None = None


@message
class CreatePartitionsRequest(Request["CreatePartitionsResponse"]):
    api_key = ApiKey.CREATE_PARTITIONS

    topics: list[CreatePartitionsTopic] = array()
    timeout_ms: Int32 = 0
    validate_only: Bool = False


@message
class CreatePartitionsTopicResult:
    name: String = ""
    error_code: Int16 = 0
    error_message: String | None = None


@message
class CreatePartitionsResponse:
    throttle_time_ms: Int32 = 0
    results: list[CreatePartitionsTopicResult] = array()
