"""ListConfigResources (key 74), versions 0-1: resources with configs (KIP-1142).

Version 0 lists only client metrics.
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Int8, Int16, Int32, String, array, message, wire


@message
class ListConfigResourcesRequest(Request["ListConfigResourcesResponse"]):
    api_key = ApiKey.LIST_CONFIG_RESOURCES

    resource_types: list[Int8] = array("1+")


@message
class ConfigResource:
    resource_name: String = ""
    resource_type: Int8 = wire("1+", default=16)


@message
class ListConfigResourcesResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    config_resources: list[ConfigResource] = array()
