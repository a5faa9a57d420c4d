"""UpdateFeatures, and the features in responses to ApiVersions (KIP-584)."""

from typing import Any

import pytest

from broker.api import api_versions
from broker.api.context import RequestContext
from klamm.common.errors import ApiError, ErrorCode, UnreachableError
from klamm.metadata.features import ALWAYS_ON, METADATA_VERSION, advertised
from klamm.metadata.records import FeatureLevelRecord
from klamm.protocol import codec
from klamm.protocol.api import ApiKey
from klamm.protocol.messages.api_versions import ApiVersionsRequest
from klamm.protocol.messages.update_features import FeatureUpdateKey, UpdateFeaturesRequest
from tests.unit.broker.api.asking import ask, versions
from tests.unit.broker.api.one_broker import OneBroker

UPDATE = ApiKey.UPDATE_FEATURES
TOLD = ApiKey.API_VERSIONS


def told(one: OneBroker, version: int, **meant: Any) -> Any:
    context = RequestContext(
        api_key=TOLD,
        api_version=version,
        client_id="test",
        principal="User:ANONYMOUS",
        listener="PLAINTEXT",
        client_host="127.0.0.1",
    )
    named = ApiVersionsRequest(client_software_name="a", client_software_version="1", **meant)
    answer = api_versions.handle(one.services, context, named)
    written = b"".join(map(bytes, codec.encode_response(TOLD, version, answer)))
    return codec.decode_response(TOLD, version, memoryview(written))


def update(level: int, *, upgrade_type: int = 1, down: bool = False) -> FeatureUpdateKey:
    return FeatureUpdateKey(
        feature=METADATA_VERSION,
        max_version_level=level,
        upgrade_type=upgrade_type,
        allow_downgrade=down,
    )


@pytest.mark.parametrize("version", versions(TOLD))
async def test_api_versions_returns_supported_and_finalized_features(
    one: OneBroker, version: int
) -> None:
    one.metadata.write(FeatureLevelRecord(name=METADATA_VERSION, level=22))
    answer = told(one, version)
    if version < 3:
        assert answer.supported_features == answer.finalized_features == []
        return
    rows = [
        (supported_feature.name, supported_feature.min_version, supported_feature.max_version)
        for supported_feature in answer.supported_features
    ]
    assert rows == list(advertised())
    assert all(low > 0 for _, low, _ in rows), (
        "version 3 cannot return features with a minimum of 0"
    )
    finalized = {row.name: row.max_version_level for row in answer.finalized_features}
    assert finalized == {METADATA_VERSION: 22, **ALWAYS_ON}
    assert all(row.min_version_level == row.max_version_level for row in answer.finalized_features)
    assert answer.finalized_features_epoch == one.metadata.image.provenance.offset


async def test_without_finalized_features_there_is_no_epoch(one: OneBroker) -> None:
    answer = told(one, 4)
    assert answer.finalized_features_epoch == -1
    assert not answer.finalized_features
    assert answer.supported_features


@pytest.mark.parametrize("version", versions(UPDATE))
async def test_feature_levels_are_updated(one: OneBroker, version: int) -> None:
    request = UpdateFeaturesRequest(timeout_ms=5_000, feature_updates=[update(23)])
    answer = await ask(one, UPDATE, request, version)
    assert (answer.error_code, answer.error_message) == (0, None)
    rows = [(result.feature, result.error_code) for result in answer.results]
    assert rows == ([(METADATA_VERSION, 0)] if version < 2 else [])
    assert one.metadata.image.features[METADATA_VERSION] == 23
    assert one.metadata.waited, "the response came before this broker had applied the change"
    (asked,) = one.controllers.asked
    assert asked.principal == "User:ANONYMOUS"
    assert asked.request_id == "test at 127.0.0.1"
    assert asked.updates[0].upgrade_type == 1
    assert not asked.validate_only


async def test_validate_only_changes_nothing(one: OneBroker) -> None:
    request = UpdateFeaturesRequest(feature_updates=[update(23)], validate_only=True)
    assert (await ask(one, UPDATE, request)).error_code == 0
    assert METADATA_VERSION not in one.metadata.image.features


@pytest.mark.parametrize(
    ("version", "asked", "kind"),
    [
        (0, update(22), 1),
        (0, update(22, down=True), 2),
        (1, update(22, upgrade_type=2), 2),
        (2, update(22, upgrade_type=3), 3),
    ],
)
async def test_the_upgrade_type_is_passed_on_in_each_version(
    one: OneBroker, version: int, asked: FeatureUpdateKey, kind: int
) -> None:
    await ask(one, UPDATE, UpdateFeaturesRequest(feature_updates=[asked]), version)
    assert one.controllers.asked[0].updates[0].upgrade_type == kind


@pytest.mark.parametrize(
    ("asked", "failure", "code"),
    [
        (update(23, upgrade_type=0), None, ErrorCode.INVALID_UPDATE_VERSION),
        (update(-1), None, ErrorCode.INVALID_UPDATE_VERSION),
        (
            update(23),
            ApiError(ErrorCode.INVALID_UPDATE_VERSION, "broker 2 does not"),
            ErrorCode.INVALID_UPDATE_VERSION,
        ),
        (update(23), UnreachableError("none"), ErrorCode.REQUEST_TIMED_OUT),
    ],
)
async def test_one_refused_feature_refuses_the_whole_request(
    one: OneBroker, asked: FeatureUpdateKey, failure: Any, code: ErrorCode
) -> None:
    """Up to version 1, each row has the error as well, because clients may check either."""
    one.controllers.failure = failure
    other = FeatureUpdateKey(feature="other.version", max_version_level=1)
    request = UpdateFeaturesRequest(feature_updates=[other, asked])
    for version in (1, 2):
        answer = await ask(one, UPDATE, request, version)
        assert answer.error_code == code
        assert answer.error_message
        rows = {(result.feature, result.error_code) for result in answer.results}
        expected = {("other.version", code), (METADATA_VERSION, code)}
        assert rows == (expected if version < 2 else set())
    assert not one.metadata.image.features


@pytest.mark.parametrize(
    ("cluster_id", "node_id", "code"),
    [
        (None, -1, ErrorCode.NONE),
        ("mine", 1, ErrorCode.NONE),
        ("mine", 2, ErrorCode.REBOOTSTRAP_REQUIRED),
        ("another", 1, ErrorCode.REBOOTSTRAP_REQUIRED),
        ("mine", -1, ErrorCode.INVALID_REQUEST),
        (None, 1, ErrorCode.INVALID_REQUEST),
    ],
)
def test_requests_for_another_cluster_or_broker_are_refused(
    one: OneBroker, cluster_id: str | None, node_id: int, code: ErrorCode
) -> None:
    """The codes are those of Kafka 4.4 (KIP-1242)."""
    meant = one.services.cluster_id if cluster_id == "mine" else cluster_id
    answer = told(one, 5, cluster_id=meant, node_id=node_id)
    assert answer.error_code == code
    assert bool(answer.api_keys) is (code is ErrorCode.NONE)


async def test_a_request_without_updates_succeeds(one: OneBroker) -> None:
    assert (await ask(one, UPDATE, UpdateFeaturesRequest())).error_code == ErrorCode.NONE
