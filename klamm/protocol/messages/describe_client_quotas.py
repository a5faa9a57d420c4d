"""DescribeClientQuotas (key 48), versions 0-1: the quotas of users, client ids and addresses."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Float64, Int8, Int16, Int32, String, array, message


@message
class ComponentData:
    entity_type: String = ""
    match_type: Int8 = 0
    match: String | None = None


@message
class DescribeClientQuotasRequest(Request["DescribeClientQuotasResponse"]):
    api_key = ApiKey.DESCRIBE_CLIENT_QUOTAS

    components: list[ComponentData] = array()
    strict: Bool = False


@message
class EntityData:
    entity_type: String = ""
    entity_name: String | None = None


@message
class ValueData:
    key: String = ""
    value: Float64 = 0.0


@message
class EntryData:
    entity: list[EntityData] = array()
    values: list[ValueData] = array()


@message
class DescribeClientQuotasResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    entries: list[EntryData] | None = array(nullable="0+")
