"""UpdateFeatures (key 57), versions 0-2: changes the finalized feature levels (KIP-584, KIP-778).

Versions 0 and 1 return a result per feature. The update is atomic, so they are all the same.
"""

from klamm.protocol.api import ApiKey, Request
from klamm.protocol.schema import Bool, Int8, Int16, Int32, String, array, message, wire


@message
class FeatureUpdateKey:
    feature: String = ""
    max_version_level: Int16 = 0
    allow_downgrade: Bool = wire("0", default=False)
    upgrade_type: Int8 = wire("1+", default=1)


@message
class UpdateFeaturesRequest(Request["UpdateFeaturesResponse"]):
    api_key = ApiKey.UPDATE_FEATURES

    timeout_ms: Int32 = 60_000
    feature_updates: list[FeatureUpdateKey] = array()
    validate_only: Bool = wire("1+", default=False)


@message
class UpdatableFeatureResult:
    feature: String = ""
    error_code: Int16 = 0
    error_message: String | None = None


@message
class UpdateFeaturesResponse:
    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    results: list[UpdatableFeatureResult] = array("0-1")
