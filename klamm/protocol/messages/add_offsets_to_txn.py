"""AddOffsetsToTxn (key 25), versions 0-4: adds a group's offsets to a transaction (KIP-98)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, Int64, String, message


@message
class AddOffsetsToTxnRequest(Request["AddOffsetsToTxnResponse"]):
    api_key = ApiKey.ADD_OFFSETS_TO_TXN

    transactional_id: String = ""
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    group_id: String = ""


@message
class AddOffsetsToTxnResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
