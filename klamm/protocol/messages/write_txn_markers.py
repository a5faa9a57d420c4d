"""WriteTxnMarkers (key 27), versions 1-2: writes transaction markers (KIP-98, KIP-1228)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    String,
    array,
    message,
    wire,
)


@message
class WritableTxnMarkerTopic:
    name: String = ""
    partition_indexes: list[Int32] = array()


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
