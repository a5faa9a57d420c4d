"""Fetch (key 1), versions 4-18: reads record batches, for a consumer or a follower.

A follower identifies itself in `replica_id` or, from version 15, in `replica_state` (KIP-903).
Other versions added:

     7  fetch sessions (KIP-227)
     9  leader epochs (KIP-320)
    11  the consumer's rack (KIP-392)
    12  flexible encoding, and detection of diverging logs (KIP-595)
    13  topic ids instead of names (KIP-516)
    16  the endpoints of new leaders (KIP-951)
    17  directory ids (KIP-853)
    18  the follower's high watermark (KIP-1166)
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    ZERO_UUID,
    Int8,
    Int16,
    Int32,
    Int64,
    RecordsOut,
    String,
    Uuid,
    array,
    message,
    wire,
)


@message
class ReplicaState:
    replica_id: Int32 = -1
    replica_epoch: Int64 = -1


@message
class FetchPartition:
    partition: Int32 = 0
    current_leader_epoch: Int32 = wire("9+", default=-1)
    fetch_offset: Int64 = 0
    last_fetched_epoch: Int32 = wire("12+", default=-1)
    log_start_offset: Int64 = wire("5+", default=-1)
    partition_max_bytes: Int32 = 0
    replica_directory_id: Uuid = wire("17+", default=ZERO_UUID, tag=0)
    high_watermark: Int64 = wire("18+", default=2**63 - 1, tag=1)
    # Followers of commit 6beb3b15 send tag 100 here, so it must not get another meaning.


@message
class FetchTopic:
    topic: String = wire("0-12", default="")
    topic_id: Uuid = wire("13+", default=ZERO_UUID)
    partitions: list[FetchPartition] = array()


@message
class ForgottenTopic:
    topic: String = wire("7-12", default="")
    topic_id: Uuid = wire("13+", default=ZERO_UUID)
    partitions: list[Int32] = array()


@message
class FetchRequest(Request["FetchResponse"]):
    api_key = ApiKey.FETCH

    cluster_id: String | None = wire("12+", default=None, tag=0)
    replica_id: Int32 = wire("0-14", default=-1)
    replica_state: ReplicaState | None = wire("15+", default=None, tag=1)
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 0x7FFFFFFF
    isolation_level: Int8 = 0
    session_id: Int32 = wire("7+", default=0)
    session_epoch: Int32 = wire("7+", default=-1)
    topics: list[FetchTopic] = array()
    forgotten_topics_data: list[ForgottenTopic] = array("7+")
    rack_id: String = wire("11+", default="")


@message
class EpochEndOffset:
    epoch: Int32 = -1
    end_offset: Int64 = -1


@message
class LeaderIdAndEpoch:
    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


@message
class SnapshotId:
    end_offset: Int64 = -1
    epoch: Int32 = -1


@message
class AbortedTransaction:
    producer_id: Int64 = 0
    first_offset: Int64 = 0


@message
class PartitionData:
    partition_index: Int32 = 0
    error_code: Int16 = 0
    high_watermark: Int64 = 0
    last_stable_offset: Int64 = -1
    log_start_offset: Int64 = wire("5+", default=-1)
    diverging_epoch: EpochEndOffset | None = wire("12+", default=None, tag=0)
    current_leader: LeaderIdAndEpoch | None = wire("12+", default=None, tag=1)
    snapshot_id: SnapshotId | None = wire("12+", default=None, tag=2)
    aborted_transactions: list[AbortedTransaction] | None = None
    preferred_read_replica: Int32 = wire("11+", default=-1)
    records: RecordsOut | None = b""

    @property
    def received_records(self) -> memoryview | bytes:
        """The records of a decoded response, which are always in a single buffer."""
        records = self.records or b""
        assert isinstance(records, memoryview | bytes)
        return records


@message
class FetchableTopicResponse:
    topic: String = wire("0-12", default="")
    topic_id: Uuid = wire("13+", default=ZERO_UUID)
    partitions: list[PartitionData] = array()


@message
class NodeEndpoint:
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


@message
class FetchResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = wire("7+", default=0)
    session_id: Int32 = wire("7+", default=0)
    responses: list[FetchableTopicResponse] = array()
    node_endpoints: list[NodeEndpoint] = array("16+", tag=0)
