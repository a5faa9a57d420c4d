"""AlterConfigs (key 33), versions 0-2: replaces all configs of a resource; superseded by key 44."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int8, Int16, Int32, String, array, message


@message
class AlterableConfig:
    name: String = ""
    value: String | None = None


@message
class AlterConfigsResource:
    resource_type: Int8 = 0
    resource_name: String = ""
    configs: list[AlterableConfig] = array()


@message
class AlterConfigsRequest(Request["AlterConfigsResponse"]):
    api_key = ApiKey.ALTER_CONFIGS

    resources: list[AlterConfigsResource] = array()
    validate_only: Bool = False


@message
class AlterConfigsResourceResponse:
    error_code: Int16 = 0
    error_message: String | None = None
    resource_type: Int8 = 0
    resource_name: String = ""


@message
class AlterConfigsResponse:
    throttle_time_ms: Int32 = 0
    responses: list[AlterConfigsResourceResponse] = array()
