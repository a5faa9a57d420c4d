"""EndTxn (key 26), versions 0-5: commits or aborts a transaction (KIP-98).

From version 5 on, the response includes the epoch for the producer's next transaction (KIP-890).
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int16, Int32, Int64, String, message, wire


@message
class EndTxnRequest(Request["EndTxnResponse"]):
    api_key = ApiKey.END_TXN

    transactional_id: String = ""
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    committed: Bool = False


@message
class EndTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    producer_id: Int64 = wire("5+", default=-1)
    producer_epoch: Int16 = wire("5+", default=-1)
