"""DescribeConfigs (key 32), versions 1-4: configs, and where they come from."""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int8, Int16, Int32, String, array, message, wire


@message
class DescribeConfigsResource:
    resource_type: Int8 = 0
    resource_name: String = ""
    configuration_keys: list[String] | None = None


@message
class DescribeConfigsRequest(Request["DescribeConfigsResponse"]):
    api_key = ApiKey.DESCRIBE_CONFIGS

    resources: list[DescribeConfigsResource] = array()
    include_synonyms: Bool = False
    include_documentation: Bool = wire("3+", default=False)


@message
class DescribeConfigsSynonym:
    name: String = ""
    value: String | None = None
    source: Int8 = 0


@message
class DescribeConfigsResourceResult:
    name: String = ""
    value: String | None = None
    read_only: Bool = False
    config_source: Int8 = -1
    is_sensitive: Bool = False
    synonyms: list[DescribeConfigsSynonym] = array()
    config_type: Int8 = wire("3+", default=0)
    documentation: String | None = wire("3+", default=None)


@message
class DescribeConfigsResult:
    error_code: Int16 = 0
    error_message: String | None = None
    resource_type: Int8 = 0
    resource_name: String = ""
    configs: list[DescribeConfigsResourceResult] = array()


@message
class DescribeConfigsResponse:
    throttle_time_ms: Int32 = 0
    results: list[DescribeConfigsResult] = array()
