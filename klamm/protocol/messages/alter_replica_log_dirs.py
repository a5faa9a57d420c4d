"""AlterReplicaLogDirs (key 34), versions 1-2: moves replicas between log directories (KIP-113)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, array, message


@message
class AlterReplicaLogDirTopic:
    name: String = ""
    partitions: list[Int32] = array()


@message
class AlterReplicaLogDir:
    path: String = ""
    topics: list[AlterReplicaLogDirTopic] = array()


@message
class AlterReplicaLogDirsRequest(Request["AlterReplicaLogDirsResponse"]):
    api_key = ApiKey.ALTER_REPLICA_LOG_DIRS

    dirs: list[AlterReplicaLogDir] = array()


@message
class AlterReplicaLogDirPartitionResult:
    partition_index: Int32 = 0
    error_code: Int16 = 0


@message
class AlterReplicaLogDirTopicResult:
    topic_name: String = ""
    partitions: list[AlterReplicaLogDirPartitionResult] = array()


@message
class AlterReplicaLogDirsResponse:
    throttle_time_ms: Int32 = 0
    results: list[AlterReplicaLogDirTopicResult] = array()
