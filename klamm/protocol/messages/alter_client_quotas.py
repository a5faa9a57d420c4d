"""AlterClientQuotas (key 49), versions 0-1: sets and removes quotas of clients."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.messages.describe_client_quotas import EntityData
from klamm.protocol.schema import Bool, Float64, Int16, Int32, String, array, message


@message
class OpData:
    key: String = ""
    value: Float64 = 0.0
    remove: Bool = False


@message
class RequestEntryData:
    entity: list[EntityData] = array()
    ops: list[OpData] = array()


@message
class AlterClientQuotasRequest(Request["AlterClientQuotasResponse"]):
    api_key = ApiKey.ALTER_CLIENT_QUOTAS

    entries: list[RequestEntryData] = array()
    validate_only: Bool = False


@message
class EntryData:
    error_code: Int16 = 0
    error_message: String | None = None
    entity: list[EntityData] = array()


@message
class AlterClientQuotasResponse:
    throttle_time_ms: Int32 = 0
    entries: list[EntryData] = array()
