"""UnregisterBroker (key 64), version 0: removes a broker from the metadata (KIP-631)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int16, Int32, String, message


@message
class UnregisterBrokerRequest(Request["UnregisterBrokerResponse"]):
    api_key = ApiKey.UNREGISTER_BROKER

    broker_id: Int32 = 0


@message
class UnregisterBrokerResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
