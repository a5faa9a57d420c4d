"""DescribeTransactions (key 65), version 0: the state of transactional ids (KIP-664)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, Int64, String, array, message


@message
class DescribeTransactionsRequest(Request["DescribeTransactionsResponse"]):
    api_key = ApiKey.DESCRIBE_TRANSACTIONS

    transactional_ids: list[String] = array()


@message
class TopicData:
    topic: String = ""
    partitions: list[Int32] = array()


@message
class TransactionState:
    error_code: Int16 = 0
    transactional_id: String = ""
    transaction_state: String = ""
    transaction_timeout_ms: Int32 = 0
    transaction_start_time_ms: Int64 = 0
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    topics: list[TopicData] = array()


@message
class DescribeTransactionsResponse:
    throttle_time_ms: Int32 = 0
    transaction_states: list[TransactionState] = array()
