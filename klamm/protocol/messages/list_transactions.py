"""ListTransactions (key 66), versions 0-2: transactional ids of one coordinator (KIP-664).

Version 1 adds a filter on a transaction's duration (KIP-994), and version 2 adds a pattern for the
transactional id (KIP-1152).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, Int64, String, array, message, wire


@message
class ListTransactionsRequest(Request["ListTransactionsResponse"]):
    api_key = ApiKey.LIST_TRANSACTIONS

    state_filters: list[String] = array()
    producer_id_filters: list[Int64] = array()
    duration_filter: Int64 = wire("1+", default=-1)
    transactional_id_pattern: String | None = wire("2+", default=None)


@message
class TransactionState:
    transactional_id: String = ""
    producer_id: Int64 = 0
    transaction_state: String = ""


@message
class ListTransactionsResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    unknown_state_filters: list[String] = array()
    transaction_states: list[TransactionState] = array()
