"""AddPartitionsToTxn (key 24), versions 0-5: adds partitions to a transaction (KIP-98).

From version 4 on, brokers send several transactions, and may only verify them (KIP-890). From
version 5 on, the error may be TRANSACTION_ABORTABLE.
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import (
    FIRST_OWN_TAG,
    ZERO_UUID,
    Bool,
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
class AddPartitionsToTxnTopic:
    name: String = ""
    partitions: list[Int32] = array()
    topic_id: Uuid = wire("4+", default=ZERO_UUID, tag=FIRST_OWN_TAG)
    """Klamm's own: the topic that a leader is about to write to."""


@message
class AddPartitionsToTxnTransaction:
    transactional_id: String = ""
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    verify_only: Bool = False
    topics: list[AddPartitionsToTxnTopic] = array()


@message
class AddPartitionsToTxnRequest(Request["AddPartitionsToTxnResponse"]):
    api_key = ApiKey.ADD_PARTITIONS_TO_TXN

    transactions: list[AddPartitionsToTxnTransaction] = array("4+")
    v3_and_below_transactional_id: String = wire("0-3", default="")
    v3_and_below_producer_id: Int64 = wire("0-3", default=0)
    v3_and_below_producer_epoch: Int16 = wire("0-3", default=0)
    v3_and_below_topics: list[AddPartitionsToTxnTopic] = array("0-3")


@message
class AddPartitionsToTxnPartitionResult:
    partition_index: Int32 = 0
    partition_error_code: Int16 = 0


@message
class AddPartitionsToTxnTopicResult:
    name: String = ""
    results_by_partition: list[AddPartitionsToTxnPartitionResult] = array()


@message
class AddPartitionsToTxnResult:
    transactional_id: String = ""
    topic_results: list[AddPartitionsToTxnTopicResult] = array()


@message
class AddPartitionsToTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = wire("4+", default=0)
    results_by_transaction: list[AddPartitionsToTxnResult] = array("4+")
    results_by_topic_v3_and_below: list[AddPartitionsToTxnTopicResult] = array("0-3")
