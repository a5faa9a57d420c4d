"""WriteTxnMarkers (key 27), versions 1-2: writes transaction markers (KIP-98, KIP-1228)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    FIRST_OWN_TAG,
    ZERO_UUID,
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    String,
    Uuid,
    array,
    message,
    wire,
)


@message
class WritableTxnMarkerTopic:
    name: String = ""
    partition_indexes: list[Int32] = array()
    topic_id: Uuid = wire("1+", default=ZERO_UUID, tag=FIRST_OWN_TAG)
    leader_epochs: list[Int32] = array("1+", tag=FIRST_OWN_TAG + 1)
    """Klamm's own: the topic and the leader epochs that the marker is meant for."""


@message
class WritableTxnMarker:
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    transaction_result: Bool = False
    topics: list[WritableTxnMarkerTopic] = array()
    coordinator_epoch: Int32 = 0
    transaction_version: Int8 = wire("2+", default=0)


@message
class WriteTxnMarkersRequest(Request["WriteTxnMarkersResponse"]):
    api_key = ApiKey.WRITE_TXN_MARKERS

    markers: list[WritableTxnMarker] = array()
    sender_id: Uuid = wire("1+", default=ZERO_UUID, tag=FIRST_OWN_TAG)
    request_number: Int64 = wire("1+", default=0, tag=FIRST_OWN_TAG + 1)
    """Klamm's own: identifies the sending process, and counts its requests."""


@message
class WritableTxnMarkerPartitionResult:
    partition_index: Int32 = 0
    error_code: Int16 = 0


@message
class WritableTxnMarkerTopicResult:
    name: String = ""
    partitions: list[WritableTxnMarkerPartitionResult] = array()


@message
class WritableTxnMarkerResult:
    producer_id: Int64 = 0
    topics: list[WritableTxnMarkerTopicResult] = array()


@message
class WriteTxnMarkersResponse:
    markers: list[WritableTxnMarkerResult] = array()
