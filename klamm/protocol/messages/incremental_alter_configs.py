"""IncrementalAlterConfigs (key 44), versions 0-1: changes individual config keys (KIP-339)."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int8, Int16, Int32, String, array, message


@message
class AlterableConfig:
    name: String = ""
    config_operation: Int8 = 0
    value: String | None = None


@message
class AlterConfigsResource:
    resource_type: Int8 = 0
    resource_name: String = ""
    configs: list[AlterableConfig] = array()


@message
class IncrementalAlterConfigsRequest(Request["IncrementalAlterConfigsResponse"]):
    api_key = ApiKey.INCREMENTAL_ALTER_CONFIGS

    resources: list[AlterConfigsResource] = array()
    validate_only: Bool = False


@message
class AlterConfigsResourceResponse:
    error_code: Int16 = 0
    error_message: String | None = None
    resource_type: Int8 = 0
    resource_name: String = ""


@message
class IncrementalAlterConfigsResponse:
    throttle_time_ms: Int32 = 0
    responses: list[AlterConfigsResourceResponse] = array()
