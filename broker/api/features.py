"""UpdateFeatures (key 57), which is forwarded to the active controller.

The update is atomic. Versions 0 and 1 return a result per feature, so all of those results are the
same. Source: KIP-584, KIP-778.
"""

from broker.api.changes import forward_change, request_id
from broker.api.context import BrokerServices, RequestContext
from broker.api.declaration import ALTER, Api, Limit, Rule, on_cluster
from klamm.common.errors import ApiError, ErrorCode
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdatableFeatureResult,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from klamm.v1 import admin_pb2 as pb

TYPES_VERSION = 1
"""The first version with an upgrade type. Earlier ones only say whether a downgrade is allowed."""

UPDATES_MAX = 1_000
"""Limit for one request, including repeated updates of the same feature."""

_TYPES = {
    1: pb.FEATURE_UPGRADE_TYPE_UPGRADE,
    2: pb.FEATURE_UPGRADE_TYPE_SAFE_DOWNGRADE,
    3: pb.FEATURE_UPGRADE_TYPE_UNSAFE_DOWNGRADE,
}
"""Indexed by Kafka's numbers."""

_TIMEOUT_MS = 60_000
"""The timeout for requests that have none. Kafka accepts them, because it ignores the field."""


async def update(
    services: BrokerServices, context: RequestContext, request: UpdateFeaturesRequest
) -> UpdateFeaturesResponse:
    """Change feature levels, and wait until this broker's image includes them."""
    if not request.feature_updates:
        return UpdateFeaturesResponse()
    # As in Kafka, the last update of a feature counts.
    updates = {feature_update.feature: feature_update for feature_update in request.feature_updates}
    controller_request = pb.UpdateFeaturesRequest(
        updates=[_update(last_update, context.api_version) for last_update in updates.values()],
        validate_only=request.validate_only,
        principal=context.principal,
        request_id=request_id(context),
    )

    async def send(timeout_ms: int) -> pb.UpdateFeaturesResponse:
        controller_request.timeout_ms = timeout_ms
        return await services.controllers.update_features(controller_request, timeout_ms=timeout_ms)

    await forward_change(
        services, request.timeout_ms if request.timeout_ms > 0 else _TIMEOUT_MS, send
    )
    results = [UpdatableFeatureResult(feature=feature) for feature in updates]
    return UpdateFeaturesResponse(results=results)


def _update(requested: FeatureUpdateKey, version: int) -> pb.FeatureUpdate:
    name = requested.feature
    level = requested.max_version_level
    kind = requested.upgrade_type
    if version < TYPES_VERSION:
        kind = 2 if requested.allow_downgrade else 1
    if kind not in _TYPES:
        raise ApiError(ErrorCode.INVALID_UPDATE_VERSION, f"{name}: unknown upgrade type {kind}")
    if level < 0:
        raise ApiError(
            ErrorCode.INVALID_UPDATE_VERSION, f"{name}: the level must not be negative, got {level}"
        )
    return pb.FeatureUpdate(feature=name, level=level, upgrade_type=_TYPES[kind])


APIS = (
    Api(
        ApiKey.UPDATE_FEATURES,
        update,
        Rule(on_cluster(ALTER)),
        is_change=True,
        limits=[Limit(UPDATES_MAX, "updates", ["feature_updates"])],
    ),
)
