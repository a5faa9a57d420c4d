"""Changes of feature levels: which nodes must support them, and in which direction (KIP-584)."""

import re
from collections.abc import Mapping

import pytest

from controller.plan import brokers, features
from controller.plan.brokers import Registration
from controller.plan.features import ControllerSupport, FeatureChange, FeatureUpdate, UpgradeType
from controller.plan.view import View
from klamm.common.data_format import FORMAT, FORMAT_KEY
from klamm.common.errors import ApiError, ErrorCode
from klamm.common.ids import NodeId, Offset
from klamm.metadata.features import (
    METADATA_VERSION,
    RELEASES,
    Supported,
    SupportedFeature,
    supported,
    why_unsupported,
)
from klamm.metadata.records import FeatureLevelRecord, RegisterBrokerRecord
from tests.unit.controller.plan.views import registered, replayed

OTHER = "other.version"
BOTH = (SupportedFeature(METADATA_VERSION, 22, 23), SupportedFeature(OTHER, 1, 2))
FORMER = (SupportedFeature(METADATA_VERSION, 22, 22), SupportedFeature(OTHER, 1, 2))
ALL = ControllerSupport(BOTH, {NodeId(2): BOTH, NodeId(3): BOTH})
UPGRADE, SAFE, UNSAFE = UpgradeType


def view_at(*levels: tuple[str, int], of: Mapping[int, Supported] | None = None) -> View:
    """A cluster with these finalized levels, whose brokers support the given ones."""
    records: list[RegisterBrokerRecord] = []
    for broker, said in (of or {1: BOTH, 2: BOTH}).items():
        record = registered(broker)
        assert isinstance(record, RegisterBrokerRecord)
        records.append(
            RegisterBrokerRecord(
                broker_id=record.broker_id,
                incarnation_id=record.incarnation_id,
                history_id=record.history_id,
                endpoints=record.endpoints,
                log_dirs=record.log_dirs,
                features=said,
            )
        )
    put = [FeatureLevelRecord(name=name, level=level) for name, level in levels]
    return replayed(View(), [*records, *put])


AT_22 = view_at((METADATA_VERSION, 22))
TO_23 = FeatureUpdate(METADATA_VERSION, 23)


def refused(
    view: View, *asked: FeatureUpdate, support: ControllerSupport = ALL
) -> tuple[ErrorCode, str]:
    with pytest.raises(ApiError) as raised:
        features.update(view, asked, support)
    return raised.value.code, raised.value.message


def test_a_level_that_all_nodes_support_is_finalized() -> None:
    decision = features.update(AT_22, (TO_23, FeatureUpdate(OTHER, 1)), ALL)
    assert decision.results == (
        FeatureChange(METADATA_VERSION, 22, 23),
        FeatureChange(OTHER, 0, 1),
    )
    view = replayed(AT_22, decision.records)
    assert dict(view.image.features) == {METADATA_VERSION: 23, OTHER: 1}


def test_a_dry_run_returns_the_same_and_writes_nothing() -> None:
    decision = features.update(AT_22, (TO_23,), ALL, validate_only=True)
    assert not decision.records
    assert decision.results == features.update(AT_22, (TO_23,), ALL).results
    with pytest.raises(ApiError):
        features.update(AT_22, (FeatureUpdate(METADATA_VERSION, 24),), ALL, validate_only=True)


@pytest.mark.parametrize("kind", UpgradeType)
def test_the_present_level_is_accepted_without_a_check(kind: UpgradeType) -> None:
    nobody = ControllerSupport((), {NodeId(2): None})
    decision = features.update(AT_22, (FeatureUpdate(METADATA_VERSION, 22, kind),), nobody)
    assert not decision.records
    assert decision.results == (FeatureChange(METADATA_VERSION, 22, 22),)


@pytest.mark.parametrize(
    ("view", "support", "code", "why"),
    [
        (AT_22, ControllerSupport(FORMER, ALL.voters), "INVALID", "this controller only supports"),
        (
            AT_22,
            ControllerSupport((), ALL.voters),
            "INVALID",
            "this controller does not support the feature",
        ),
        (
            AT_22,
            ControllerSupport(BOTH, {NodeId(3): FORMER}),
            "INVALID",
            "controller 3 only .* 22 to 22",
        ),
        (
            AT_22,
            ControllerSupport(BOTH, {NodeId(3): None}),
            "FAILED",
            "controller 3 is not responding",
        ),
        (
            view_at((METADATA_VERSION, 22), of={1: BOTH, 2: FORMER}),
            ALL,
            "INVALID",
            "broker 2 only supports metadata.version from 22 to 22",
        ),
    ],
)
def test_a_node_that_does_not_support_the_level_is_named(
    view: View, support: ControllerSupport, code: str, why: str
) -> None:
    """Also a fenced broker, because it may return (Kafka's testUnsupportedBy)."""
    found, message = refused(view, TO_23, support=support)
    assert found is getattr(
        ErrorCode, {"INVALID": "INVALID_UPDATE_VERSION", "FAILED": "FEATURE_UPDATE_FAILED"}[code]
    )
    assert re.search(why, message)
    assert message.startswith("metadata.version 23")


def test_one_refused_feature_refuses_all() -> None:
    assert refused(AT_22, TO_23, FeatureUpdate("nobody.knows", 1))[0] is (
        ErrorCode.INVALID_UPDATE_VERSION
    )
    assert refused(AT_22, FeatureUpdate(OTHER, 3), TO_23)[0] is ErrorCode.INVALID_UPDATE_VERSION


AT_23 = view_at((METADATA_VERSION, 23), (OTHER, 2))


@pytest.mark.parametrize(
    ("asked", "why"),
    [
        (FeatureUpdate(METADATA_VERSION, 22), "would be a downgrade, but an upgrade"),
        (FeatureUpdate(METADATA_VERSION, 22, SAFE), "remains at 23"),
        (FeatureUpdate(METADATA_VERSION, 22, UNSAFE), "remains at 23"),
        (FeatureUpdate(METADATA_VERSION, 0, SAFE), "remains at 23"),
        (FeatureUpdate(METADATA_VERSION, 24, SAFE), "24 would not be a downgrade"),
        (FeatureUpdate(OTHER, 1), "would be a downgrade, but an upgrade"),
    ],
)
def test_which_upgrade_types_allow_which_changes(asked: FeatureUpdate, why: str) -> None:
    """Kafka's testUpgrade, testSafeDowngrade and testUnsafeDowngrade."""
    code, message = refused(AT_23, asked)
    assert code is ErrorCode.INVALID_UPDATE_VERSION
    assert re.search(why, message)


@pytest.mark.parametrize("level", [0, 1])
def test_a_feature_without_records_can_be_downgraded(level: int) -> None:
    decision = features.update(AT_23, (FeatureUpdate(OTHER, level, SAFE),), ALL)
    image = replayed(AT_23, decision.records).image
    assert image.features.get(OTHER, 0) == level


def test_the_data_format_cannot_be_removed() -> None:
    """No node could read the next snapshot."""
    view = replayed(AT_23, [FeatureLevelRecord(name=FORMAT_KEY, level=FORMAT)])
    assert f"remains at {FORMAT}" in refused(view, FeatureUpdate(FORMAT_KEY, 0, SAFE))[1]


def test_levels_below_the_minimum_are_refused() -> None:
    """Also if no record needs the level (Kafka's testCreateFeatureLevelRecords)."""
    code, message = refused(AT_22, FeatureUpdate(METADATA_VERSION, 21, SAFE))
    assert code is ErrorCode.INVALID_UPDATE_VERSION
    assert "remains at 22" in message
    assert refused(AT_22, FeatureUpdate(METADATA_VERSION, 0, SAFE))[0] is code


def test_the_levels_that_this_version_supports() -> None:
    """Each level has a name in Kafka's tools."""
    (own,) = (feature for feature in supported() if feature.name == METADATA_VERSION)
    levels = range(own.min_level, own.max_level + 1)
    assert set(RELEASES) >= set(levels)
    assert why_unsupported(supported(), METADATA_VERSION, own.max_level) is None
    assert why_unsupported(supported(), METADATA_VERSION, own.max_level + 1) is not None
    assert why_unsupported(supported(), METADATA_VERSION, own.min_level - 1) is not None


def asks(said: Supported, broker: int = 9) -> Registration:
    record = registered(broker)
    assert isinstance(record, RegisterBrokerRecord)
    return Registration(
        broker_id=NodeId(broker),
        incarnation_id=record.incarnation_id,
        endpoints=record.endpoints,
        log_dirs=record.log_dirs,
        features=said,
    )


@pytest.mark.parametrize("said", [FORMER, BOTH[:1], ()])
def test_a_broker_must_support_the_finalized_levels(said: Supported) -> None:
    """Kafka's testRegistrationWithUnsupportedFeature."""
    with pytest.raises(ApiError, match="is finalized, but broker 9") as raised:
        brokers.register(AT_23, asks(said), Offset(50), brokers.ProcessState.LOST)
    assert raised.value.code is ErrorCode.UNSUPPORTED_VERSION


@pytest.mark.parametrize(("said", "level"), [(BOTH, 22), (BOTH, 23)])
def test_what_a_broker_supports_is_in_its_registration(said: Supported, level: int) -> None:
    view = view_at((METADATA_VERSION, level))
    (record,) = brokers.register(view, asks(said), Offset(50), brokers.ProcessState.LOST).records
    image = replayed(view, [record]).image
    assert image.brokers[NodeId(9)].features == said


@pytest.mark.parametrize("level", [1, 2])
def test_an_upgrade_of_a_feature_that_is_always_on_writes_nothing(level: int) -> None:
    decision = features.update(AT_22, (FeatureUpdate("share.version", level),), ALL)
    assert decision.results == (FeatureChange("share.version", 2, 2),)
    assert not decision.records


@pytest.mark.parametrize(("level", "kind"), [(3, UPGRADE), (0, UPGRADE), (1, SAFE), (0, UNSAFE)])
def test_a_feature_that_is_always_on_keeps_its_level(level: int, kind: UpgradeType) -> None:
    code, message = refused(AT_22, FeatureUpdate("share.version", level, kind))
    assert code is ErrorCode.INVALID_UPDATE_VERSION
    assert "share.version is always 2" in message
