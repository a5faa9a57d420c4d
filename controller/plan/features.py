"""Decides changes to the cluster's finalized feature levels (KIP-584, KIP-778).

    request, image, what nodes support ──update──▶ a FeatureLevelRecord for each change, or an error

A request succeeds or fails as a whole. A level is finalized only if every voter and registered
broker supports it, because a node without support would have to stop.
"""

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from controller.plan.decision import Decision
from controller.plan.view import View
from klamm.common.data_format import FORMAT_KEY
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId
from klamm.metadata.features import (
    ALWAYS_ON,
    METADATA_VERSION,
    Supported,
    why_unsupported,
)
from klamm.metadata.records import FeatureLevelRecord


class UpgradeType(IntEnum):
    """Whether an update may lower a level. The values match Kafka's."""

    UPGRADE = 1
    SAFE_DOWNGRADE = 2
    UNSAFE_DOWNGRADE = 3


class FeatureUpdate(NamedTuple):
    feature: str
    level: int
    """The new level; 0 removes the feature."""
    upgrade_type: UpgradeType = UpgradeType.UPGRADE


class FeatureChange(NamedTuple):
    feature: str
    level_before: int
    level: int


class ControllerSupport(NamedTuple):
    """The feature levels that the controllers support. Brokers' levels are in the metadata."""

    own: Supported
    voters: Mapping[NodeId, Supported | None]
    """The feature levels that each other voter supports, or None if it did not respond in time."""


def update(
    view: View,
    updates: Sequence[FeatureUpdate],
    support: ControllerSupport,
    *,
    validate_only: bool = False,
) -> Decision[tuple[FeatureChange, ...]]:
    """Change feature levels. No record is written for a level that is already finalized.

    Raises:
        ApiError: INVALID_UPDATE_VERSION: a node does not support a level, or it may not be lowered;
            FEATURE_UPDATE_FAILED: it is unknown whether all nodes support it.
    """
    changes = []
    for request in updates:
        if request.feature in ALWAYS_ON:
            changes.append(_keep_on(request))
            continue
        before = view.image.features.get(request.feature, 0)
        changes.append(FeatureChange(request.feature, before, request.level))
        if request.level != before:
            _check_direction(request, before)
            _check_supported(view, request, support)
    records = tuple(
        FeatureLevelRecord(name=change.feature, level=change.level)
        for change in changes
        if change.level != change.level_before
    )
    return Decision(() if validate_only else records, tuple(changes))


def refuse_unsupported(view: View, broker_id: NodeId, features: Supported) -> None:
    """Reject the registration of a broker that does not support the finalized feature levels.

    Raises:
        ApiError: UNSUPPORTED_VERSION.
    """
    for name, level in sorted(view.image.features.items()):
        if why := why_unsupported(features, name, level):
            raise ApiError(
                ErrorCode.UNSUPPORTED_VERSION,
                f"{name} {level} is finalized, but broker {broker_id} {why}; run a version that "
                "supports it",
            )


def _keep_on(request: FeatureUpdate) -> FeatureChange:
    """Handle an update to an always-on feature, whose level never changes.

    Unlike in Kafka, an "upgrade" to a lower level succeeds, because scripts use it to make sure
    that the feature is enabled.
    """
    name, level, kind = request
    fixed_level = ALWAYS_ON[name]
    if level != fixed_level and not (kind is UpgradeType.UPGRADE and 0 < level < fixed_level):
        raise _invalid(f"{name} is always {fixed_level} in Klamm and cannot be set to {level}")
    return FeatureChange(name, fixed_level, fixed_level)


def _check_direction(request: FeatureUpdate, before: int) -> None:
    name, level, kind = request
    if level > before:
        if kind is not UpgradeType.UPGRADE:
            raise _invalid(f"{name} is at {before}: {level} would not be a downgrade")
        return
    if kind is UpgradeType.UPGRADE:
        raise _invalid(
            f"{name} is at {before}: {level} would be a downgrade, but an upgrade was requested"
        )
    if name in (METADATA_VERSION, FORMAT_KEY):
        raise _invalid(f"{name} remains at {before}: Klamm does not support downgrading it")


def _check_supported(view: View, request: FeatureUpdate, support: ControllerSupport) -> None:
    name, level, _ = request
    if level == 0 and name != METADATA_VERSION:
        return  # Removing a feature needs no support.
    if why := why_unsupported(support.own, name, level):
        raise _invalid(f"{name} {level}: this controller {why}")
    for voter, features in sorted(support.voters.items()):
        if features is None:
            raise ApiError(
                ErrorCode.FEATURE_UPDATE_FAILED,
                f"{name} {level}: controller {voter} is not responding, so its supported levels "
                "are unknown; start it",
            )
        _check_node(f"controller {voter}", features, name, level)
    for broker_id, broker in sorted(view.image.brokers.items()):
        _check_node(f"broker {broker_id}", broker.features, name, level)


def _check_node(node: str, features: Supported, name: str, level: int) -> None:
    if why := why_unsupported(features, name, level):
        raise _invalid(f"{name} {level}: {node} {why}")


def _invalid(why: str) -> ApiError:
    return ApiError(ErrorCode.INVALID_UPDATE_VERSION, why)
