"""DescribeLogDirs (key 35), versions 1-5: lists the partitions in each log directory (KIP-113)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int16, Int32, Int64, String, array, message, wire


@message
class DescribableLogDirTopic:
    topic: String = ""
    partitions: list[Int32] = array()


@message
class DescribeLogDirsRequest(Request["DescribeLogDirsResponse"]):
    api_key = ApiKey.DESCRIBE_LOG_DIRS

    topics: list[DescribableLogDirTopic] | None = None


@message
class DescribeLogDirsPartition:
    partition_index: Int32 = 0
    partition_size: Int64 = 0
    offset_lag: Int64 = 0
    is_future_key: Bool = False


@message
class DescribeLogDirsTopic:
    name: String = ""
    partitions: list[DescribeLogDirsPartition] = array()


@message
class DescribeLogDirsResult:
    error_code: Int16 = 0
    log_dir: String = ""
    topics: list[DescribeLogDirsTopic] = array()
    total_bytes: Int64 = wire("4+", default=-1)
    usable_bytes: Int64 = wire("4+", default=-1)
    is_cordoned: Bool = wire("5+", default=False)


@message
class DescribeLogDirsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = wire("3+", default=0)
    results: list[DescribeLogDirsResult] = array()
